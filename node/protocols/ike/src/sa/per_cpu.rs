//! Child SAs for each CPU (RFC 9611).
//!
//! Child SAs with the same selectors that were negotiated with SA_RESOURCE_INFO form a *group*. Its
//! first SA is the fallback; each further one gets the lowest CPU number that is free. The numbers
//! are each end's own, and a rekey keeps them.
//!
//! An end asks for as many SAs as it has CPUs, at once rather than when a CPU first sends, so that
//! no flow changes its SA later. The missing SAs are derived from the record, so a successor with
//! more CPUs asks for the rest, and one with fewer only receives on them.

use super::{
    Failure,
    child::{ChildParams, ChildRequest, MAX_CHILDREN},
    context::{EstablishedContext, Refused, find_notify, notify},
    runtime::SaRuntime,
};
use crate::{
    policy::{ChildConfig, Connection},
    record::{AgreedChild, ChildOffer, ChildRecord, ChildState, Established},
    wire::{Notify, NotifyType, Payload},
};
use evergate_model::{
    PerCpu, UnixMillis,
    selector::{TrafficSelector, covers},
};
use std::time::Duration;

/// Number of Child SAs in an IKE SA at which groups stop growing, to leave room for other children.
const CROWDED: usize = MAX_CHILDREN / 2;

/// Time for which the original responder leaves a group to the initiator after it last grew. Each
/// SA serves a CPU at both ends, so two ends that asked at once would make too many.
const INITIATOR_FIRST: Duration = Duration::from_secs(2);

/// The local and remote selectors of a group.
type Sides<'a> = (&'a [TrafficSelector], &'a [TrafficSelector]);

/// The serving process's state for per-CPU Child SAs.
#[derive(Debug, Default)]
pub(super) struct PerCpuState {
    /// The number of CPUs that can send on an SA of their own.
    pub(super) cpus: u16,
    /// Groups for which we ask no more, because an SA was refused or deleted.
    declined: super::sparse::Sparse<Vec<u64>>,
}

/// The notify that offers or accepts per-CPU SAs. Its optional data would only be for debugging.
pub(super) fn payload() -> Payload {
    notify(NotifyType::SA_RESOURCE_INFO, Vec::new())
}

/// Whether the policy wants per-CPU SAs, and the peer's message does too.
pub(super) fn is_agreed(config: &ChildConfig, payloads: &[Payload]) -> bool {
    config.per_cpu_sas && find_notify(payloads, NotifyType::SA_RESOURCE_INFO).is_some()
}

/// The Child SAs of a group, with their CPUs.
fn members(e: &Established, group: u64) -> impl Iterator<Item = (&ChildRecord, Option<u16>)> {
    let places = e.children.iter().filter_map(|c| Some((c, c.per_cpu?)));
    places.filter_map(move |(c, place)| (place.group == group).then_some((c, place.cpu)))
}

/// The group of a child that has these selectors, in any order.
fn group_of(e: &Established, name: &str, (local, remote): Sides<'_>) -> Option<u64> {
    let same = |a: &[TrafficSelector], b: &[TrafficSelector]| covers(a, b) && covers(b, a);
    let groups = e
        .children
        .iter()
        .filter_map(|c| Some((c, c.per_cpu?.group)));
    let mut groups = groups.filter(|(c, _)| c.name == name);
    let found = groups.find(|(c, _)| same(&c.local_ts, local) && same(&c.remote_ts, remote));
    found.map(|(_, group)| group)
}

/// The CPU of a group's next SA; `None` if it is to be the fallback.
fn next_cpu(e: &Established, group: u64) -> Option<u16> {
    let taken: Vec<Option<u16>> = members(e, group).map(|(_, cpu)| cpu).collect();
    let free = (0..u16::MAX).find(|cpu| !taken.contains(&Some(*cpu)));
    free.filter(|_| taken.contains(&None))
}

/// The group that an offer would enlarge, if any.
pub(super) fn enlarged_by(e: &Established, offer: &ChildOffer) -> Option<u64> {
    let sides = (&offer.local_ts[..], &offer.remote_ts[..]);
    group_of(e, &offer.name, sides).filter(|_| offer.replaces.is_none())
}

/// The group that an SA will join once its additional key exchanges are done, if any.
pub(super) fn joined_by(e: &Established, goal: &AgreedChild) -> Option<u64> {
    let sides = (&goal.local_ts[..], &goal.remote_ts[..]);
    group_of(e, &goal.name, sides).filter(|_| goal.per_cpu)
}

/// The fallback SAs of groups that lack an SA for one of our CPUs, and when to ask for it.
pub(super) fn wanted<'e>(
    e: &'e Established,
    runtime: &SaRuntime,
    connection: Option<&Connection>,
) -> Vec<(UnixMillis, &'e ChildRecord)> {
    let state = &runtime.per_cpu;
    let is_settled = e.successor.is_none() && runtime.coverage.due().next().is_none();
    if state.cpus < 2 || e.children.len() >= CROWDED || !is_settled {
        return Vec::new();
    }
    let time_to_ask = |child: &ChildRecord| {
        let is_open = |p: &PerCpu| p.cpu.is_none() && !state.declined.contains(&p.group);
        let group = child.per_cpu.filter(is_open)?.group;
        let config = connection?.child(&child.name).filter(|c| c.per_cpu_sas)?;
        next_cpu(e, group).filter(|cpu| *cpu < state.cpus.min(config.max_per_cpu_sas))?;
        match e.initiated {
            true => Some(UnixMillis(0)),
            false => members(e, group)
                .map(|(c, _)| c.created + INITIATOR_FIRST)
                .max(),
        }
    };
    let live = e.children.iter().filter(|c| c.state == ChildState::Live);
    live.filter_map(|c| Some((time_to_ask(c)?, c))).collect()
}

/// The SAs to delete along with this one: for a fallback SA in use, its whole group.
pub(super) fn with_dependants(e: &Established, spi_in: u32) -> Vec<u32> {
    let is_it = |c: &&ChildRecord| c.spi_in == spi_in && c.state == ChildState::Live;
    match e.children.iter().find(is_it).and_then(|c| c.per_cpu) {
        Some(PerCpu { group, cpu: None }) => members(e, group).map(|(c, _)| c.spi_in).collect(),
        _ => vec![spi_in],
    }
}

impl EstablishedContext<'_, '_> {
    // ---- as responder ----

    /// Whether the requested Child SA is to be one of a group. Refuses one too many.
    pub(super) fn grants_per_cpu(
        &self,
        config: &ChildConfig,
        request: &ChildRequest<'_>,
        sides: Sides<'_>,
    ) -> Result<bool, Refused> {
        let e = &self.record.phase;
        if request.replaces.is_some() || !is_agreed(config, request.payloads) {
            return Ok(false);
        }
        let cpu = group_of(e, &config.name, sides).and_then(|group| next_cpu(e, group));
        if cpu.is_some_and(|cpu| cpu >= config.max_per_cpu_sas || e.children.len() >= CROWDED) {
            let failure = Failure::Invalid("the peer asks for too many per-CPU Child SAs");
            return Err(Refused::new(NotifyType::TS_MAX_QUEUE, failure));
        }
        Ok(true)
    }

    // ---- as initiator ----

    /// Asks for another SA like this fallback SA.
    pub(super) fn ask_for_cpu(&mut self, fallback: u32) {
        let policy = self.env.policy;
        let found = self.record.children().iter().find(|c| c.spi_in == fallback);
        let Some((child, place)) = found.and_then(|c| Some((c.clone(), c.per_cpu?))) else {
            return;
        };
        let connection = policy.connection(&self.record.connection);
        let config = connection.and_then(|c| c.child(&child.name));
        let allowed = config.map(|config| self.allowed_in_place_of(config, Some(fallback)));
        // The policy may have changed since the group began.
        if allowed.is_some_and(|(l, r)| covers(&l, &child.local_ts) && covers(&r, &child.remote_ts))
        {
            let sides = (child.local_ts.to_vec(), child.remote_ts.to_vec());
            self.offer_child(&child.name, None, Some(sides));
        } else {
            self.decline(place.group);
        }
    }

    /// Handles the refusal of a further SA for a group, whose traffic the fallback SA continues to
    /// carry. Unless the group is declined, the agenda asks again.
    pub(super) fn cpu_refused(&mut self, group: u64, offer: &ChildOffer, error: &Notify) {
        let may_retry = self.may_retry();
        if may_retry && error.kind == NotifyType::TEMPORARY_FAILURE {
            self.runtime.pacing.not_before = Some(self.env.now + self.child_backoff());
        } else if let Some(other) = self.fallback_group(offer, error).filter(|_| may_retry) {
            self.runtime.rekey.group_hint = Some(other);
            let sides = (offer.local_ts.clone(), offer.remote_ts.clone());
            self.offer_child(&offer.name, None, Some(sides));
        } else {
            self.decline(group);
            self.fail(Failure::refusal(error));
        }
    }

    /// Checks that the peer's answer fits the group that the offer is for, if there is one.
    pub(super) fn check_joins(
        &self,
        offer: &ChildOffer,
        per_cpu: bool,
        sides: Sides<'_>,
    ) -> Result<(), Failure> {
        let e = &self.record.phase;
        let joined = group_of(e, &offer.name, sides).filter(|_| per_cpu);
        match enlarged_by(e, offer) {
            Some(group) if joined != Some(group) => Err(Failure::Invalid(
                "an additional per-CPU Child SA differs from the first",
            )),
            _ => Ok(()),
        }
    }

    /// Stops asking for SAs of a group, until a takeover or the next rekey of the IKE SA.
    pub(super) fn decline(&mut self, group: u64) {
        let e = &self.record.phase;
        let declined = &mut self.runtime.per_cpu.declined;
        declined.retain(|other| *other != group && members(e, *other).next().is_some());
        declined.push(group);
    }

    // ---- both ends ----

    /// The group and CPU of a new Child SA.
    pub(super) fn place_per_cpu(
        &mut self,
        name: &str,
        terms: &ChildParams,
        replaces: Option<u32>,
    ) -> Option<PerCpu> {
        let e = &self.record.phase;
        if let Some(old) = e.children.iter().find(|c| Some(c.spi_in) == replaces) {
            return old.per_cpu;
        }
        if !terms.per_cpu {
            return None;
        }
        let group = group_of(e, name, (&terms.local_ts, &terms.remote_ts));
        let cpu = group.and_then(|group| next_cpu(e, group));
        let group = group.unwrap_or_else(|| self.env.rng.next_u64());
        Some(PerCpu { group, cpu })
    }

    /// Notes the end of a Child SA. A Child SA without a replacement is not requested again: the
    /// peer may be deleting the whole group, one SA after the other.
    pub(super) fn left_group(&mut self, place: Option<PerCpu>) {
        let is_vacant = |_: &PerCpu| self.record.children().iter().all(|c| c.per_cpu != place);
        if let Some(place) = place.filter(is_vacant) {
            self.decline(place.group);
        }
    }
}
