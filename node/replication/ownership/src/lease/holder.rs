//! The holder's side of leases, run by every process including the leader.

use super::{BootTime, Grant, LeaseTiming, RenewalRequest};
use crate::Promise;
use evergate_model::GatewayId;
use evergate_state::Owner;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::Duration,
};

/// Maximum outstanding requests: more than are sent during one lease.
const OUTSTANDING: usize = 16;

/// The leases held by a process.
#[derive(Clone, Debug, Hash)]
pub struct Holder {
    timing: LeaseTiming,
    me: Owner,
    next: u64,
    /// The ID of each request, and the time from its sending to the end of its lease; oldest first.
    sent: VecDeque<(u64, Range<BootTime>)>,
    /// The end of the last lease that was requested.
    requested_until: BootTime,
    /// Send time of the latest answered request; initially that of the first request.
    heard: Option<BootTime>,
    leases: BTreeMap<GatewayId, HeldLease>,
    /// The latest term in which something was granted, and its leader.
    grantor: Option<(u64, Owner)>,
    /// While leading, the upper bound on this process's own leases.
    leading: Option<BootTime>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct HeldLease {
    epoch: u32,
    until: BootTime,
    /// The end of the voters' promises that have followed the lease.
    promised: BootTime,
}

impl Holder {
    /// A process that has no lease.
    pub fn new(timing: LeaseTiming, me: Owner) -> Self {
        Self {
            timing,
            me,
            next: 1,
            sent: VecDeque::new(),
            requested_until: BootTime::default(),
            heard: None,
            leases: BTreeMap::new(),
            grantor: None,
            leading: None,
        }
    }

    /// A request that is sent *after* `now`, for the gateways that this process owns according to
    /// the applied state.
    pub fn request(&mut self, now: BootTime, gateways: Vec<(GatewayId, u32)>) -> RenewalRequest {
        let id = self.next;
        self.next += 1;
        if self.sent.len() >= OUTSTANDING {
            self.sent.pop_front();
        }
        // A new leader assumes that its first grant outlasts all earlier grants.
        let lease = self.timing.grant.max(now.until(self.requested_until));
        debug_assert!(
            now.after(lease) >= self.requested_until,
            "a lease would end before an earlier one"
        );
        self.requested_until = now.after(lease);
        self.sent.push_back((id, now..self.requested_until));
        RenewalRequest {
            id,
            owner: self.me.clone(),
            gateways,
            unheard: self.heard.get_or_insert(now).until(now),
            lease,
        }
    }

    /// Sets the duration of the leases that are requested from now on. The replicated state must
    /// have terms that are at least as long, for as long as such a lease may run.
    pub fn set_duration(&mut self, lease: Duration) {
        self.timing.grant = lease;
    }

    /// Records a grant. It counts from its request's send time, so late, duplicate or reordered
    /// grants are harmless.
    pub fn granted(&mut self, grant: &Grant) {
        let Some((_, asked)) = self.sent.iter().find(|(id, _)| *id == grant.id) else {
            return;
        };
        self.heard = self.heard.max(Some(asked.start));
        if self.grantor.as_ref().is_none_or(|(t, _)| *t <= grant.term) {
            self.grantor = Some((grant.term, grant.leader.clone()));
        }
        let mut until = asked.end;
        if let Some(end) = self.leading {
            until = until.min(end);
        }
        for &(gateway, epoch) in &grant.gateways {
            let promised = BootTime::default();
            let new = HeldLease {
                epoch,
                until,
                promised,
            };
            let held = self.leases.entry(gateway).or_insert(new);
            if held.epoch < epoch {
                *held = new;
            } else if held.epoch == epoch {
                held.until = held.until.max(until);
            }
            debug_assert!(
                held.until <= self.requested_until,
                "a lease lasts longer than was requested (invariant 2)"
            );
            debug_assert!(
                self.leading.is_none_or(|end| held.until <= end),
                "a leader's own lease lasts longer than its successor waits (invariant 2)"
            );
        }
    }

    /// Whether the process may act for a gateway in an epoch.
    pub fn may_act(&self, gateway: GatewayId, epoch: u32, now: BootTime) -> bool {
        !self.remaining(gateway, epoch, now).is_zero()
    }

    /// Remaining lease time, or zero. Passed to the dead-man switch.
    pub fn remaining(&self, gateway: GatewayId, epoch: u32, now: BootTime) -> Duration {
        let held = self.leases.get(&gateway).filter(|h| h.epoch == epoch);
        held.map_or(Duration::ZERO, |h| now.until(h.until))
    }

    /// Records what enough voters have promised, in answer to a request that was sent after
    /// `asked`. The promise applies only to gateways that no leader can have reassigned on the
    /// basis of an earlier vote hold.
    pub fn promised(&mut self, promise: Promise, asked: BootTime, now: BootTime) {
        let at_least = |span: Duration| span.saturating_sub(self.timing.drift(span));
        let vote_held_until = now.after(self.timing.with_drift(promise.vote_held_for));
        let vote_held_until = vote_held_until
            .0
            .saturating_sub(at_least(promise.free_since));
        for held in self.leases.values_mut() {
            if BootTime(vote_held_until) <= held.until.max(held.promised) {
                held.promised = held.promised.max(asked.after(at_least(promise.lasts)));
            }
        }
    }

    /// The time for which promises rule out a successor, or zero.
    pub fn promised_for(&self, gateway: GatewayId, epoch: u32, now: BootTime) -> Duration {
        let held = self.leases.get(&gateway).filter(|h| h.epoch == epoch);
        held.map_or(Duration::ZERO, |h| now.until(h.promised))
    }

    /// Drops the lease for a gateway that was released or lost. Grants in flight do not restore it.
    pub fn drop_gateway(&mut self, gateway: GatewayId) {
        self.leases.remove(&gateway);
        self.sent.clear();
    }

    /// Records that this process leads with a quorum lease ending at `quorum_until`. Its current
    /// and future leases end at most [`LeaseTiming::overlap`] later, so its successor need not wait
    /// longer. Call this before granting anything to others, and on every extension. The leader's
    /// own requests go through its [`Grantor`](super::Grantor) like all others.
    pub fn lead(&mut self, quorum_until: BootTime) {
        let end = self.timing.own_until(quorum_until);
        self.leading = Some(end);
        for held in self.leases.values_mut() {
            held.until = held.until.min(end);
        }
    }

    /// Records the loss of leadership. Leases obtained as leader keep their expiry.
    pub fn follow(&mut self) {
        if self.leading.take().is_some() {
            // An in-flight grant to itself would otherwise escape the bound.
            self.sent.clear();
        }
    }

    /// The leader of `term`, if it is known to have bounded its own leases, which any grant from it
    /// proves. `term` is that of the last log entry before this process's own term; no later leader
    /// can have granted anything.
    pub fn former_leader(&self, term: u64) -> Option<Owner> {
        let (granted, leader) = self.grantor.as_ref()?;
        (*granted == term).then(|| leader.clone())
    }
}
