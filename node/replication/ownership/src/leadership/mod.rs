//! The decisions of a leader in one term: whose leases it renews, and when a gateway is assigned or
//! handed over.
//!
//! The caller commits assignments, passes handovers on, and reports the outcomes.

mod contests;
mod flapping;
#[cfg(test)]
mod tests;

use crate::{
    lease::{BootTime, Denied, Grant, Grantor, RenewalRequest},
    placement::{
        Candidate, GatewayPlacement, Holding, PlacementAction, UplinkHealth, plan, spread_siblings,
    },
    survey::Verdicts,
};
use contests::Contests;
use evergate_model::{GatewayId, wire::Added};
use evergate_state::{Command, Owner, State, Tenure};
use flapping::Flapping;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Interval between decisions while changes are in progress.
pub const PERIOD: Duration = Duration::from_millis(5);

/// Interval while placement is stable and the state changes, unless a lease could expire sooner.
const CALM_PERIOD: Duration = Duration::from_millis(50);

/// The same while the state does not change either. The end of a hold-down sends no notification.
const IDLE_PERIOD: Duration = Duration::from_secs(1);

/// Timer granularity, added so that a deadline has passed when the timer fires.
const GRAIN: Duration = Duration::from_millis(1);

evergate_catalog::limits! {
    /// Time that a new leader waits for members before it first assigns gateways. Members start at
    /// about the same time.
    const GATHER: Duration = Duration::from_secs(2);
}

/// While members are missing, the time the live set must be stable before gateways are rebalanced.
const SETTLED: Duration = Duration::from_secs(2);

evergate_catalog::limits! {
    /// Time that the leader waits for owners in holdover to reconnect after the majority has
    /// returned. A takeover would cost packets.
    pub(crate) const RECONNECT: Duration = Duration::from_secs(3);

    /// Timeout before handovers are replanned. The member that was asked may have died.
    const HANDOVER: Duration = Duration::from_secs(5);
}

/// A gateway that should go to another process.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HandOver {
    /// The gateway to hand over.
    pub gateway: GatewayId,
    /// The epoch that ends.
    pub epoch: u32,
    /// The new owner.
    pub to: Owner,
}

/// The leader's reply to a request for leases.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Renewal {
    /// The granted leases.
    pub grant: Grant,
    /// The gateways to hand over.
    pub hand_over: Vec<HandOver>,
    /// The gateways to [survey](crate::survey).
    pub contested: Added<BTreeSet<GatewayId>>,
}

/// The reason why a gateway is not moved to the member that an operator has named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveRefusal {
    /// The member has no lease.
    Down,
    /// The member's uplink health is worse than another member's, so the gateway would move on at
    /// once; or its survey says that it cannot serve the gateway.
    Unfit,
}

/// The inputs of a leader's decisions, apart from the replicated state.
#[derive(Clone, Copy, Debug, Hash)]
pub struct LeaderSettings {
    /// The time in which every live member has asked a new leader for leases.
    pub contact: Duration,
    /// Whether gateways move to even out the members' shares.
    pub rebalance: bool,
    /// The time for which an owner goes on without a lease.
    pub holdover: Duration,
}

/// The leader's state for one term.
#[derive(Clone, Debug, Hash)]
pub struct Leadership {
    settings: LeaderSettings,
    /// The time from which requests were granted.
    since: BootTime,
    grantor: Grantor,
    /// The time until which unresponsive owners keep their gateways, unless they are known to be
    /// dead.
    awaited_until: BootTime,
    /// The members that keep their gateways because a voter has promised it.
    promised: BTreeSet<String>,
    /// Requested handovers, with the times of the requests.
    moving: BTreeMap<GatewayId, (HandOver, BootTime)>,
    /// Assignments that are being committed.
    assigning: BTreeSet<GatewayId>,
    /// Processes that announced their shutdown.
    leaving: BTreeSet<Owner>,
    /// Each process's last report on its links.
    uplink_health: BTreeMap<Owner, UplinkHealth>,
    contests: Contests,
    flapping: Flapping,
    rebalancing: Rebalancing,
    /// Whether placement was stable at the last decision.
    calm: bool,
    /// The time of the last decision.
    decided: BootTime,
}

/// Decides when gateways are rebalanced: once after each change among the candidates, so that
/// rebalancing does not undo an operator's move.
#[derive(Clone, Debug, Default, Hash)]
struct Rebalancing {
    /// The candidates at the last decision, without their uplink health, and the time of their last
    /// change.
    candidates: Vec<Candidate>,
    changed: BootTime,
    pending: bool,
    /// Whether gateways were placed while members differed in uplink health. The gateways are
    /// rebalanced once the difference has ended.
    displaced: bool,
    /// The number of shared gateways at the last decision.
    siblings: usize,
}

impl Rebalancing {
    /// Makes rebalancing pending if there are new siblings: such a gateway is first assigned to a
    /// member that has run for long, and may be its second. Returns whether all siblings have
    /// owners. Until then, that member would give its busy sibling away.
    fn note_siblings(&mut self, placements: &[GatewayPlacement]) -> bool {
        let mut shared = placements.iter().filter(|p| p.siblings.is_some());
        let count = shared.clone().count();
        self.pending |= std::mem::replace(&mut self.siblings, count) != count;
        shared.all(|p| matches!(p.holding, Holding::Held(_)))
    }

    fn is_due(&mut self, live: &[Candidate], complete: bool, now: BootTime) -> bool {
        let bare = |c: &Candidate| Candidate {
            uplink_health: UplinkHealth::default(),
            ..c.clone()
        };
        let members: Vec<Candidate> = live.iter().map(bare).collect();
        if self.candidates != members || (self.displaced && are_equally_fit(live)) {
            self.candidates = members;
            (self.pending, self.displaced, self.changed) = (true, false, now);
        }
        self.pending && (complete || now >= self.changed.after(SETTLED))
    }
}

fn are_equally_fit(live: &[Candidate]) -> bool {
    let mut pairs = live.iter().zip(live.iter().skip(1));
    pairs.all(|(a, b)| a.uplink_health.gateways == b.uplink_health.gateways)
}

/// Whether a gateway is better off with `member` than with `other`. A fault that has ended keeps a
/// member from getting a gateway, but is no reason to take one from it.
fn serves_better(state: &State, member: &Candidate, other: &Candidate, gateway: GatewayId) -> bool {
    let own = &member.uplink_health;
    let theirs = &other.uplink_health;
    let is_owner = state.epoch_of(gateway, &member.owner).is_some();
    own.relieves(theirs, gateway)
        || (is_owner && own.of(gateway).lasting < theirs.of(gateway).lasting)
}

/// Whether a member would serve some gateway better than all `others`.
fn is_needed(state: &State, member: &Candidate, others: &[Candidate]) -> bool {
    let mut impaired = others.iter().flat_map(|c| c.uplink_health.gateways.keys());
    impaired.any(|gateway| {
        let is_worse = |other| serves_better(state, member, other, *gateway);
        others.iter().all(is_worse)
    })
}

impl Leadership {
    /// Creates the state of a leader that has applied all entries of earlier terms, and grants from
    /// `now` on.
    pub fn new(grantor: Grantor, settings: LeaderSettings, now: BootTime) -> Self {
        Self {
            settings,
            since: now,
            grantor,
            awaited_until: BootTime::default(),
            promised: BTreeSet::new(),
            moving: BTreeMap::new(),
            assigning: BTreeSet::new(),
            leaving: BTreeSet::new(),
            uplink_health: BTreeMap::new(),
            contests: Contests::default(),
            flapping: Flapping::default(),
            rebalancing: Rebalancing {
                changed: now,
                ..Rebalancing::default()
            },
            calm: false,
            decided: now,
        }
    }

    /// Whether a process holds a valid lease from this term.
    pub fn is_live(&self, owner: &Owner, now: BootTime) -> bool {
        self.grantor.is_live(owner, now)
    }

    /// Whether this is the last report of a process on its links. Another report needs a decision.
    pub fn has_report(&self, owner: &Owner, uplink_health: &UplinkHealth) -> bool {
        self.uplink_health.get(owner) == Some(uplink_health)
    }

    /// Answers a request for leases, as [`Grantor::grant`] does, and notes the state of the links
    /// of its sender.
    ///
    /// # Errors
    /// If nothing may be granted at the moment.
    pub fn renew(
        &mut self,
        (request, uplink_health): (&RenewalRequest, UplinkHealth),
        now: BootTime,
        quorum_until: BootTime,
        epoch_of: impl Fn(GatewayId) -> Option<u32>,
    ) -> Result<Renewal, Denied> {
        let owner = &request.owner;
        let was_live = self.is_live(owner, now);
        let grant = self.grantor.grant(request, now, quorum_until, epoch_of)?;
        if !was_live && self.is_live(owner, now) {
            self.flapping.appeared(owner, now);
        }
        self.uplink_health.insert(owner.clone(), uplink_health);
        let is_theirs =
            |h: &&HandOver| request.gateways.contains(&(h.gateway, h.epoch)) && h.to != *owner;
        let moving = self.moving.values().map(|(hand_over, _)| hand_over);
        let hand_over = moving.filter(is_theirs).cloned().collect();
        self.contests
            .renewed(request, self.grantor.silent_from(owner));
        let contested = Added(Some(self.contests.contested(owner, now)));
        Ok(Renewal {
            grant,
            hand_over,
            contested,
        })
    }

    /// Notes the results of a process's surveys, and returns whether they need a decision. A
    /// process that has not reported counts as able to serve.
    pub fn report(&mut self, owner: &Owner, verdicts: Verdicts) -> bool {
        self.contests.report(owner, verdicts)
    }

    /// Notes that there was no majority until `returned`. Owners that have gone on forwarding then
    /// get the time to ask for leases, because a takeover would cost their peers packets.
    pub fn await_owners(&mut self, returned: BootTime) {
        self.awaited_until = returned.after(RECONNECT);
    }

    /// Names the members that have a [promise](crate::Promises) at the time of the next decision.
    pub fn set_promised(&mut self, members: BTreeSet<String>) {
        self.promised = members;
    }

    /// Grants nothing more, before the leadership is transferred.
    pub fn stop(&mut self) {
        self.grantor.stop();
    }

    /// Notes that a process is about to stop, and should have no gateways.
    pub fn leave(&mut self, owner: Owner) {
        self.moving
            .retain(|_, (hand_over, _)| hand_over.to != owner);
        self.leaving.insert(owner);
    }

    /// Moves a gateway at an operator's request, and returns the epoch that ends.
    ///
    /// # Errors
    /// If the member could not keep the gateway.
    pub fn move_to(
        &mut self,
        state: &State,
        gateway: GatewayId,
        member: &str,
        now: BootTime,
    ) -> Result<u32, MoveRefusal> {
        let live = self.candidates(state, now);
        let target = live.iter().find(|c| c.owner.member == member);
        let target = target.ok_or(MoveRefusal::Down)?;
        let is_better = |c: &Candidate| !c.draining && serves_better(state, c, target, gateway);
        if live.iter().any(is_better) || self.contests.abstains(&target.owner, gateway) {
            return Err(MoveRefusal::Unfit);
        }
        let epoch = state.epoch(gateway);
        let to = target.owner.clone();
        let hand_over = HandOver { gateway, epoch, to };
        self.moving.insert(gateway, (hand_over, now));
        Ok(epoch)
    }

    /// Starts and returns the actions that are due in a cluster of this many members. `fenced` are
    /// the processes that are proven dead. The caller must commit each assignment and then call
    /// [`Self::assigned`]; owners learn of handovers from [`Self::renew`].
    pub fn decide(
        &mut self,
        state: &State,
        members: usize,
        fenced: BTreeSet<Owner>,
        now: BootTime,
    ) -> Vec<PlacementAction> {
        self.decided = now;
        self.grantor.set_fenced(fenced);
        self.contests
            .update(state, &self.grantor, self.settings.holdover, now);
        let live = self.candidates(state, now);
        let complete = live.len() >= members;
        self.forget(state, &live, now);
        let unassigned = state.policy().gateway_ids().into_iter();
        let unassigned = unassigned.filter(|id| !self.assigning.contains(id));
        let placements: Vec<_> = unassigned
            .map(|id| self.placement_of(state, id, now))
            .collect();
        let mut actions = self.plan(state, &placements, (&live, complete), now);
        // Live members contact a new leader at once; first assignments wait longer. While a member
        // that has not made contact may still serve gateways, the least loaded one is unknown.
        let unheard = placements.iter().any(|s| s.holding == Holding::Uncertain);
        // The leader does not wait for a member that is proven dead.
        let dead = self.grantor.fenced().filter(|dead| state.is_current(dead));
        let all_known = live.len() + dead.count() >= members;
        let has_waited = |wait| now >= self.since.after(wait);
        let may_begin = complete || has_waited(GATHER);
        let may_succeed = all_known || (has_waited(self.settings.contact) && !unheard);
        actions.retain(|action| match action {
            PlacementAction::Assign { gateway, epoch, to } => {
                let owner = state.gateway(*gateway).and_then(|g| g.owner.as_ref());
                let is_due = if *epoch == 0 { may_begin } else { may_succeed };
                is_due
                    && self.contests.admits(to, *gateway, now)
                    && self.grantor.reassign(*gateway, *epoch, owner, now)
                    && self.assigning.insert(*gateway)
            }
            // A process that is leaving still has a lease, which outlasts the process.
            PlacementAction::Move { to, .. } if self.leaving.contains(to) => false,
            PlacementAction::Move {
                gateway, epoch, to, ..
            } => {
                let gateway = *gateway;
                let epoch = *epoch;
                let to = to.clone();
                let hand_over = HandOver { gateway, epoch, to };
                self.moving.insert(gateway, (hand_over, now));
                true
            }
        });
        actions
    }

    /// The command that must follow an assignment of the last decision in the same entry, if the
    /// gateway's owner may go on in holdover. `epoch` is the epoch that ends.
    pub fn former_owner(&self, gateway: GatewayId, epoch: u32) -> Option<Command> {
        let owner = self.contests.rival(gateway)?.clone();
        let tenure = Tenure {
            gateway,
            epoch,
            owner,
        };
        Some(Command::NoteFormerOwner(tenure, self.settings.holdover))
    }

    /// Notes the end of an assignment's proposal. If its outcome is not `decided`, it may be
    /// proposed again, but nothing is granted under the old epoch.
    pub fn assigned(&mut self, gateway: GatewayId, epoch: u32, decided: bool) {
        self.assigning.remove(&gateway);
        if decided {
            self.grantor.settled(gateway, epoch);
        }
    }

    /// Returns the time until the next decision is due, unless something is reported earlier.
    pub fn pause(&self, now: BootTime) -> Duration {
        match self.grantor.next_end(now) {
            Some(end) if self.calm => CALM_PERIOD.min(now.until(end)) + GRAIN,
            _ => PERIOD,
        }
    }

    /// Like [`Self::pause`], for as long as the state does not change. `None` unless a decision has
    /// found placement stable at `since` or later.
    pub fn idle_pause(&self, since: BootTime, now: BootTime) -> Option<Duration> {
        let end = self.grantor.next_end(self.decided)?;
        (self.calm && self.decided >= since).then(|| IDLE_PERIOD.min(now.until(end)) + GRAIN)
    }

    /// Computes the placement, given the candidates and whether all members are among them.
    fn plan(
        &mut self,
        state: &State,
        placements: &[GatewayPlacement],
        (live, complete): (&[Candidate], bool),
        now: BootTime,
    ) -> Vec<PlacementAction> {
        let targets = self.moving.iter().map(|(id, (h, _))| (*id, h.to.clone()));
        let moving: BTreeMap<GatewayId, Owner> = targets.collect();
        let are_held = self.rebalancing.note_siblings(placements);
        let is_due = self.rebalancing.is_due(live, complete, now) && moving.is_empty() && are_held;
        // A forwarded gateway works at another member only once its load balancer has been updated,
        // which may be impossible just now. The gateway moves only if it must, unless it is shared.
        let is_pinned =
            |s: &GatewayPlacement| s.siblings.is_none() && state.policy().is_forwarded(s.gateway);
        let forwarded = placements.iter().any(is_pinned);
        let balance = is_due && self.settings.rebalance && !forwarded;
        let mut actions = plan(placements, live, &moving, balance);
        if is_due && actions.is_empty() {
            actions = spread_siblings(placements, live);
        }
        self.rebalancing.displaced |= (is_due || !actions.is_empty()) && !are_equally_fit(live);
        self.rebalancing.pending &= !(is_due && actions.is_empty());
        let at_rest = moving.is_empty() && self.assigning.is_empty() && self.leaving.is_empty();
        let all_held = placements
            .iter()
            .all(|s| matches!(s.holding, Holding::Held(_)));
        self.calm = at_rest && all_held && actions.is_empty() && !self.rebalancing.pending;
        actions
    }

    /// Discards stale entries.
    fn forget(&mut self, state: &State, live: &[Candidate], now: BootTime) {
        self.leaving.retain(|owner| state.is_current(owner));
        self.uplink_health
            .retain(|owner, _| state.is_current(owner));
        self.flapping.retain(|owner| state.is_current(owner));
        self.moving.retain(|gateway, (hand_over, asked)| {
            state.epoch(*gateway) == hand_over.epoch
                && live.iter().any(|c| c.owner == hand_over.to)
                && !self.contests.abstains(&hand_over.to, *gateway)
                && now < asked.after(HANDOVER)
        });
        self.grantor.forget(now, |owner| {
            let mut gateways = state.gateways();
            gateways.any(|(_, g)| g.owner.as_ref() == Some(owner))
        });
    }

    /// Returns the live processes. A process that flaps gets no gateway while another process can
    /// take it, but keeps the gateways that it has. Neither that nor a drain keeps a gateway from
    /// the only member that can serve it.
    fn candidates(&self, state: &State, now: BootTime) -> Vec<Candidate> {
        let live = self.grantor.live(now).filter(|o| state.is_current(o));
        let reported = |owner: &Owner| self.uplink_health.get(owner).cloned().unwrap_or_default();
        let candidate = |owner: &Owner| Candidate {
            owner: owner.clone(),
            placement: state.placement(&owner.member),
            uplink_health: self.contests.impair(owner, reported(owner)),
            draining: self.leaving.contains(owner)
                || state.member(&owner.member).is_some_and(|m| m.draining),
        };
        let mut live: Vec<Candidate> = live.map(candidate).collect();
        let flaps = |c: &Candidate| {
            self.flapping.is_held_down(&c.owner, now) && state.gateways_of(&c.owner.member) == 0
        };
        if live.iter().any(|c| !c.draining && !flaps(c)) {
            for candidate in &mut live {
                candidate.draining |= flaps(candidate);
            }
        }
        let willing: Vec<Candidate> = live.iter().filter(|c| !c.draining).cloned().collect();
        for candidate in &mut live {
            candidate.draining &=
                self.leaving.contains(&candidate.owner) || !is_needed(state, candidate, &willing);
        }
        live
    }

    fn placement_of(&self, state: &State, gateway: GatewayId, now: BootTime) -> GatewayPlacement {
        let owner = state.gateway(gateway).and_then(|g| g.owner.as_ref());
        let is_awaited = |o: &Owner| {
            let may_return = now < self.awaited_until && state.is_current(o);
            (may_return || self.promised.contains(&o.member))
                && self.grantor.fenced().all(|f| f != o)
        };
        let holding = match owner {
            None => Holding::Free,
            Some(owner) if self.is_live(owner, now) => Holding::Held(owner.clone()),
            Some(owner) if is_awaited(owner) => Holding::Uncertain,
            Some(owner) if now >= self.grantor.silent_from(owner) => Holding::Free,
            Some(_) => Holding::Uncertain,
        };
        GatewayPlacement {
            gateway,
            epoch: state.epoch(gateway),
            holding,
            siblings: state.policy().first_sibling(gateway),
            sas: state.established(gateway),
        }
    }
}
