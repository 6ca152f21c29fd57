//! What must hold in every state.

use crate::{
    host::Links,
    member::Member,
    setup::{MEMBERS, MemberId, Setup, others},
    time::{TIMING, Tick},
    world::World,
};
use evergate_ike::record::DELETE_TIMEOUT;
use evergate_ownership::{lease::Permission, survey::Role};
use std::ops::Range;

pub(crate) const NO_IV_TWICE: &str = "1: no IV twice";
pub(crate) const ONE_LEASE: &str = "2: one member with a lease or promises";
pub(crate) const HOLDOVER_YIELDS: &str = "2: an owner in holdover yields to its successor";
pub(crate) const GONE: &str = "11: no packet after the deadline";
pub(crate) const AVAILABLE: &str = "12: never less available than one box";

pub(crate) const ABLE_SUCCESSOR: &str = "12: only a successor that can serve silences an owner";
pub(crate) const RESUMES: &str = "12: an owner resumes if nobody else serves";

/// The ticks in which a successor that is cut off must withdraw, and its former owner resume.
const RECOVERY: u8 = 24;

/// What invariant 12 demands of a member that runs and has its links.
#[derive(Clone, Copy, Default, PartialEq, Hash)]
enum Duty {
    /// Nothing: it has had no lease in this epoch, or has lost the voters that could promise.
    #[default]
    None,
    /// Traffic flows at the end of every tick.
    Forward,
    /// Traffic flows again within [`RECOVERY`]: the owner was suspended, lost a link, or has heard
    /// another host use the address.
    Resume,
}

/// The history that the invariants need. No member reads it.
#[derive(Clone, Default, Hash)]
pub(crate) struct Observer {
    /// The sequence numbers that each member could send in each epoch.
    used: Vec<((MemberId, u32), Range<u64>)>,
    /// The ticks in a row that have ended without traffic, although an owner could have carried it.
    pub(crate) outage: u8,
    duties: [Duty; 3],
    /// The time of each owner's last renewal.
    renewed: [Tick; 3],
    pub(crate) broken: Option<&'static str>,
}

/// Whether a member has applied a termination whose deadline has passed.
pub(crate) fn is_overdue(member: &Member, now: Tick) -> bool {
    let terminated = member.applied.terminated;
    terminated.is_some_and(|at| at.unix() + DELETE_TIMEOUT <= now.unix())
}

impl World {
    /// Checks the state after an event.
    pub(crate) fn observe(&mut self, setup: Setup) {
        let now = self.now;
        for id in MEMBERS {
            self.update_duty(setup, id);
            if let Some(range) = self.member(id).sends(now) {
                self.note_sender(id, range);
                self.require(GONE, !is_overdue(self.member(id), now));
                self.require(HOLDOVER_YIELDS, !self.ignores_successor(id));
            }
        }
        let exclusive = self
            .members()
            .filter(|m| now.boot() < m.host.switch.exclusive_until)
            .count();
        self.require(ONE_LEASE, exclusive <= 1);
    }

    /// Checks the state at the end of a tick.
    pub(crate) fn observe_traffic(&mut self) {
        let is_due = !self
            .members()
            .any(|m| m.carries_traffic(self.now) || m.applied.terminated.is_some());
        let owes = |duty| {
            is_due
                && self
                    .members()
                    .zip(self.observer.duties)
                    .any(|(m, own)| own == duty && m.is_whole(self.now))
        };
        let [forward, resume] = [Duty::Forward, Duty::Resume].map(owes);
        self.observer.outage = if resume { self.observer.outage + 1 } else { 0 };
        self.require(AVAILABLE, !forward);
        // A further fault may hit the next successor, so the time counts from the last.
        let waited = self.observer.outage.min(self.now.since(self.disturbed));
        self.require(RESUMES, waited <= RECOVERY);
    }

    fn update_duty(&mut self, setup: Setup, id: MemberId) {
        let owner = self.member(id);
        let Some(service) = owner.service.as_ref().filter(|s| s.heir.is_none()) else {
            self.observer.duties[id] = Duty::None;
            return;
        };
        let before = self.observer.duties[id];
        let is_whole = owner.is_whole(self.now);
        let rival = others(id)
            .map(|other| &self.member(other).host)
            .find(|other| owner.host.hears(other, self.now));
        let has_yielded = rival.is_some() && owner.role() == Some(Role::FormerOwner);
        // A survey can miss only a fault that is younger than the owner's last renewal.
        let fault = rival.and_then(|host| host.link_changes.last());
        let was_unable = fault.is_some_and(|(at, links)| {
            *links != Links::Working && *at <= self.observer.renewed[id]
        });
        let is_renewed = owner.answered == self.now
            && matches!(service.permission, Permission::Lease(left) if left > TIMING.grant / 2);
        if is_renewed {
            self.observer.renewed[id] = self.now;
        }
        self.observer.duties[id] = match before {
            _ if setup.is_routed && !(is_whole && self.has_backing(id)) => Duty::None,
            Duty::Forward if !is_whole || has_yielded => Duty::Resume,
            _ if is_whole && is_renewed => Duty::Forward,
            _ => before,
        };
        let is_harmed = before == Duty::Forward && is_whole && has_yielded && was_unable;
        self.require(ABLE_SUCCESSOR, !is_harmed);
    }

    /// Whether an owner reaches a voter that follows no leader from which the owner is cut off.
    fn has_backing(&self, owner: MemberId) -> bool {
        let reaches = |from, to| !self.is_cut(from, to) && self.member(to).host.runs(self.now);
        others(owner).any(|voter| {
            let third = 3 - owner - voter;
            let follows = self.member(third).leading.is_some() && reaches(voter, third);
            reaches(owner, voter) && (!follows || reaches(owner, third))
        })
    }

    fn require(&mut self, invariant: &'static str, holds: bool) {
        if !holds {
            self.observer.broken = Some(invariant);
        }
    }

    fn note_sender(&mut self, id: MemberId, range: Range<u64>) {
        let sender = (id, self.member(id).host.switch.epoch);
        let used = &mut self.observer.used;
        if !used.contains(&(sender, range.clone())) {
            let mut foreign = used.iter().filter(|(other, _)| *other != sender);
            let is_fresh = foreign.all(|(_, r)| r.end <= range.start || range.end <= r.start);
            used.push((sender, range));
            self.require(NO_IV_TWICE, is_fresh);
        }
    }

    /// Whether a sender's process runs, and a host on its link uses the address in a later epoch.
    fn ignores_successor(&self, id: MemberId) -> bool {
        let own = &self.member(id).host;
        let mut hosts = others(id).map(|other| &self.member(other).host);
        own.runs(self.now)
            && hosts.any(|h| own.hears(h, self.now) && h.switch.epoch > own.switch.epoch)
    }
}

impl Member {
    /// Whether the process runs, and both links work.
    fn is_whole(&self, now: Tick) -> bool {
        self.host.runs(now) && self.host.links() == Links::Working
    }

    pub(crate) fn carries_traffic(&self, now: Tick) -> bool {
        self.is_whole(now) && self.sends(now).is_some()
    }
}
