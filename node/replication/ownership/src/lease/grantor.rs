//! The leader's side of leases.

use super::{BootTime, Grant, LeaseTiming, RenewalRequest};
use evergate_model::GatewayId;
use evergate_state::{LeaseTerms, Owner};
use std::collections::{BTreeMap, BTreeSet};

/// The reason why nothing was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The leader has not heard from a quorum for too long: there may be another leader.
    #[error("the leader may have lost its leadership")]
    NoQuorum,
    /// The leader is about to transfer its leadership.
    #[error("leadership is being transferred")]
    Stopped,
}

/// The lease state of one term's leader.
///
/// Created once the leader has applied an entry of its own term, so that its state includes all
/// assignments by its predecessors. Dropped when it loses leadership.
#[derive(Clone, Debug, Hash)]
pub struct Grantor {
    timing: LeaseTiming,
    term: u64,
    me: Owner,
    /// Latest possible expiry of leases from earlier leaders.
    inherited: BootTime,
    /// The previous leader, and the known bound on its own leases.
    former: Option<(Owner, BootTime)>,
    /// Lease expiry of each process that asked in this term.
    until: BTreeMap<Owner, BootTime>,
    /// Gateways that are being assigned to another process, with the epoch that ends.
    ending: BTreeSet<(GatewayId, u32)>,
    /// Processes that are proven dead and fenced.
    fenced: BTreeSet<Owner>,
    stopped: bool,
}

impl Grantor {
    /// A leader that was elected before `now`. `former` comes from
    /// [`Holder::former_leader`](super::Holder::former_leader), and `owners` from
    /// [`State::longest_lease_terms`](evergate_state::State::longest_lease_terms).
    pub fn new(
        timing: LeaseTiming,
        term: u64,
        me: Owner,
        former: Option<Owner>,
        owners: LeaseTerms,
        now: BootTime,
    ) -> Self {
        Self {
            inherited: now.after(timing.with_drift(owners.grant)),
            former: former
                .filter(|f| *f != me)
                .map(|f| (f, now.after(timing.with_drift(owners.overlap)))),
            timing,
            term,
            me,
            until: BTreeMap::new(),
            ending: BTreeSet::new(),
            fenced: BTreeSet::new(),
            stopped: false,
        }
    }

    /// Answers a request that was received before `now`. `quorum_until` is the end of the leader's
    /// own lease ([`LeaseTiming::quorum_until`]); `epoch_of` says in which epoch the asking process
    /// has a gateway in the leader's state ([`State::epoch_of`](evergate_state::State::epoch_of)).
    ///
    /// # Errors
    /// If nothing may be granted at the moment. The process may ask again.
    pub fn grant(
        &mut self,
        request: &RenewalRequest,
        now: BootTime,
        quorum_until: BootTime,
        epoch_of: impl Fn(GatewayId) -> Option<u32>,
    ) -> Result<Grant, Denied> {
        if self.stopped {
            return Err(Denied::Stopped);
        }
        if now >= quorum_until {
            return Err(Denied::NoQuorum);
        }
        let answer = |gateways| Grant {
            id: request.id,
            term: self.term,
            leader: self.me.clone(),
            gateways,
        };
        if request.is_deaf() {
            // The process can send but not receive, so it holds no lease and its gateways should
            // move. If this response does arrive, its next request will show that.
            return Ok(answer(Vec::new()));
        }
        let mut gateways = request.gateways.clone();
        gateways.retain(|(gateway, epoch)| {
            epoch_of(*gateway) == Some(*epoch) && !self.ending.contains(&(*gateway, *epoch))
        });
        let until = now.after(self.timing.with_drift(request.lease));
        let known = self.until.entry(request.owner.clone()).or_insert(until);
        *known = until.max(*known);
        debug_assert!(
            self.fenced.contains(&request.owner)
                || self.silent_from(&request.owner) >= now.after(request.lease),
            "the leader would reassign before the lease ends (invariant 2)"
        );
        Ok(answer(gateways))
    }

    /// Stops granting before a leadership transfer, whose votes do not wait for the leader's lease.
    /// The leader hands over its own gateways first.
    pub fn stop(&mut self) {
        self.stopped = true;
    }

    /// Names the processes that are proven dead and fenced. Their leases have ended, whichever
    /// leader granted them, and their requests that are still in flight do not renew the leases.
    pub fn set_fenced(&mut self, fenced: BTreeSet<Owner>) {
        self.fenced = fenced;
    }

    /// The processes that are proven dead and fenced.
    pub fn fenced(&self) -> impl Iterator<Item = &Owner> {
        self.fenced.iter()
    }

    /// The time a process's lease expires unless renewed. Its gateways may be reassigned from then
    /// on.
    pub fn silent_from(&self, owner: &Owner) -> BootTime {
        if self.fenced.contains(owner) {
            return BootTime::default();
        }
        match self.until.get(owner) {
            // A grant from this term outlasts all earlier ones.
            Some(until) => *until,
            None => match &self.former {
                Some((former, until)) if former == owner => self.inherited.min(*until),
                _ => self.inherited,
            },
        }
    }

    /// Whether a process holds a valid lease from this term.
    pub fn is_live(&self, owner: &Owner, now: BootTime) -> bool {
        self.until.contains_key(owner) && now < self.silent_from(owner)
    }

    /// Processes with valid leases, ordered by name.
    pub fn live(&self, now: BootTime) -> impl Iterator<Item = &Owner> {
        let known = self.until.keys();
        known.filter(move |owner| self.is_live(owner, now))
    }

    /// The next lease expiry, assuming no renewals.
    pub fn next_end(&self, now: BootTime) -> Option<BootTime> {
        let running = self.until.values().filter(|until| now < **until);
        running.min().copied()
    }

    /// Starts reassigning a gateway from an unresponsive owner (`None`: unowned). The owner gets no
    /// further lease for this epoch, even if it asks before the assignment commits. Returns false
    /// and does nothing while its lease may still be valid.
    ///
    /// Call [`Grantor::settled`] once the assignment is committed or refused. If the outcome is
    /// unknown (a timeout), it is not settled and may be proposed again.
    #[must_use]
    pub fn reassign(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        owner: Option<&Owner>,
        now: BootTime,
    ) -> bool {
        let free = !self.stopped && owner.is_none_or(|o| now >= self.silent_from(o));
        if free {
            debug_assert!(
                owner.is_none_or(|owner| !self.is_live(owner, now)),
                "a gateway is reassigned while its owner has a lease (invariant 2)"
            );
            self.ending.insert((gateway, epoch));
        }
        free
    }

    /// The assignment that would end this epoch was applied or refused.
    pub fn settled(&mut self, gateway: GatewayId, epoch: u32) {
        self.ending.remove(&(gateway, epoch));
    }

    /// Forgets processes with expired leases and no gateways, so that restarts do not accumulate.
    pub fn forget(&mut self, now: BootTime, keep: impl Fn(&Owner) -> bool) {
        let inherited = now < self.inherited;
        self.until
            .retain(|owner, until| inherited || now < *until || keep(owner));
    }
}
