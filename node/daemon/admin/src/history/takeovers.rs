//! The latest changes of gateways' owners.
//!
//! The old owner, the leader and the successor each measure a part. The event log adds the changes
//! that no running process has measured. A record is the union of these parts.

use super::micros;
use evergate_member::cluster::{MemberContext, TakeoverCause, TakeoverPhase, TimelineEntry};
use evergate_model::UnixMillis;
use evergate_proto::{
    admin::{self, Takeover},
    forward::{TakeoverRecord, TimedPhase},
};
use evergate_state::{EventKind, State};
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Assignments of gateways that members keep in the history of takeovers. The oldest are
    /// dropped.
    const MAX_TAKEOVERS: usize = 128;
}

/// The error of the difference between two readings of the cluster's clock.
const CLOCK_RESOLUTION: Duration = Duration::from_millis(2);

/// The reasons of the event `gateway-assigned` for a gateway that had an owner.
const TAKEOVER: &str = "takeover";
const HANDOVER: &str = "handover";

/// The records by gateway and epoch, each with the number of its last change.
#[derive(Default)]
pub(super) struct Takeovers(BTreeMap<(u32, u32), (u64, TakeoverRecord)>);

impl Takeovers {
    /// Adds parts of records.
    pub(super) fn merge(&mut self, parts: Vec<TakeoverRecord>, change: u64) {
        for part in parts {
            let known = self.0.entry((part.gateway, part.epoch)).or_default();
            let joined = union(known.1.clone(), part);
            if joined != known.1 {
                *known = (change, joined);
            }
        }
        if self.0.len() > MAX_TAKEOVERS {
            let dropped = self.newest_first().split_off(MAX_TAKEOVERS);
            let dropped: Vec<_> = dropped.iter().map(|r| (r.gateway, r.epoch)).collect();
            for key in dropped {
                self.0.remove(&key);
            }
        }
    }

    pub(super) fn changed_after(&self, change: u64) -> Vec<TakeoverRecord> {
        let changed = self.0.values().filter(|(changed, _)| *changed > change);
        changed.map(|(_, record)| record.clone()).collect()
    }

    /// The takeovers, newest first, each with the ID of its gateway instead of the name. `date`
    /// converts a time on the cluster's clock, for those that no member has measured.
    pub(super) fn list(&self, date: impl Fn(u64) -> u64) -> Vec<(u32, Takeover)> {
        let all = self.newest_first().into_iter();
        let known = all.filter(|r| r.epoch > 1 && !r.reason.is_empty());
        known
            .map(|r| (r.gateway, self.describe(r, &date)))
            .collect()
    }

    fn newest_first(&self) -> Vec<&TakeoverRecord> {
        let mut all: Vec<_> = self.0.values().map(|(_, record)| record).collect();
        all.sort_by_cached_key(|r| Reverse((began_us(r), r.epoch)));
        all
    }

    fn describe(&self, record: &TakeoverRecord, date: impl Fn(u64) -> u64) -> Takeover {
        let before = self.0.get(&(record.gateway, record.epoch - 1));
        let from = match before {
            Some((_, before)) if record.from.is_empty() => &before.to,
            _ => &record.from,
        };
        let start_us = began_us(record);
        let phase = |(name, timed): (&String, &TimedPhase)| admin::TakeoverPhase {
            name: match record.fenced && name == TakeoverPhase::LeaseExpiry.label() {
                true => "detection".to_owned(),
                false => name.clone(),
            },
            offset_us: timed.start_us - start_us,
            duration_us: timed.duration_us,
        };
        let mut phases: Vec<_> = record.phases.iter().map(phase).collect();
        phases.sort_by_cached_key(|p| (p.offset_us, p.duration_us, p.name.clone()));
        Takeover {
            gateway: String::new(),
            epoch: record.epoch,
            from: from.clone(),
            to: record.to.clone(),
            reason: record.reason.clone(),
            text: sentence(record, from),
            planned: record.reason != TAKEOVER,
            began_ms: match record.date_ms {
                0 => date(start_us / 1000),
                measured => measured,
            },
            phases,
            gap_us: gap_us(record),
            finished: record.served,
            ike_sas: record.ike_sas,
        }
    }
}

/// The parts of records in the events after the one with this number.
pub(super) fn logged(state: &State, after: u64) -> Vec<TakeoverRecord> {
    let kinds = [EventKind::GatewayAssigned, EventKind::GatewayServed];
    let events = state.events_after(after).map(|(_, event)| event);
    let events = events.filter(|event| kinds.contains(&event.kind()));
    let parts = events.filter_map(|event| {
        let event = event.unpack();
        let (gateway, epoch) = event.gateway?;
        let served = event.kind == EventKind::GatewayServed;
        Some(TakeoverRecord {
            gateway: gateway.0,
            epoch,
            to: event.member,
            reason: event.reason,
            assigned_ms: if served { 0 } else { event.at.0 },
            served,
            ..TakeoverRecord::default()
        })
    });
    parts.collect()
}

/// The parts of records that this process has measured since the last call.
pub(super) fn measured(node: &MemberContext) -> Vec<TakeoverRecord> {
    let entries = node.coordinator.timeline.take_entries();
    let now = Instant::now();
    let clock = node.clock.now();
    let time_us = |at: Instant| {
        let ago = micros(now.duration_since(at));
        clock.0.saturating_mul(1000).saturating_sub(ago)
    };
    let mut parts = Vec::new();
    for ((gateway, epoch), entry) in entries {
        let mut part = TakeoverRecord {
            gateway: gateway.0,
            epoch,
            ..TakeoverRecord::default()
        };
        match entry {
            TimelineEntry::Phase(phase, took) => {
                let timed = TimedPhase {
                    start_us: time_us(took.start),
                    duration_us: micros(took.end.duration_since(took.start)),
                };
                part.date_ms = node.clock.shown(UnixMillis(timed.start_us / 1000));
                part.phases.insert(phase.label().to_owned(), timed);
                if phase == TakeoverPhase::Announce {
                    (part.served, part.served_us) = (true, time_us(took.end));
                    // A member's clock follows the entries that the member applies.
                    part.clock_error_us = micros(node.replica.cluster().measured().commit());
                }
            }
            TimelineEntry::Assigned {
                from,
                to,
                cause,
                carried_until,
            } => {
                let is_planned = cause == TakeoverCause::Handover;
                part.reason = String::from(if is_planned { HANDOVER } else { TAKEOVER });
                (part.from, part.to, part.fenced) = (from, to, cause == TakeoverCause::Fenced);
                part.carried_until_us = carried_until.map_or(0, time_us);
                part.observer.clone_from(&node.name);
            }
            TimelineEntry::Acquired { ike_sas } => {
                part.to.clone_from(&node.name);
                part.ike_sas = ike_sas;
            }
        }
        parts.push(part);
    }
    parts
}

/// Joins two parts of a record. A field that is not known has its least value.
fn union(mut a: TakeoverRecord, b: TakeoverRecord) -> TakeoverRecord {
    for (name, timed) in b.phases {
        a.phases.entry(name).or_insert(timed);
    }
    TakeoverRecord {
        gateway: b.gateway,
        epoch: b.epoch,
        from: a.from.max(b.from),
        to: a.to.max(b.to),
        reason: a.reason.max(b.reason),
        assigned_ms: a.assigned_ms.max(b.assigned_ms),
        fenced: a.fenced || b.fenced,
        carried_until_us: a.carried_until_us.max(b.carried_until_us),
        observer: a.observer.max(b.observer),
        served: a.served || b.served,
        served_us: a.served_us.max(b.served_us),
        clock_error_us: a.clock_error_us.max(b.clock_error_us),
        ike_sas: a.ike_sas.max(b.ike_sas),
        date_ms: [a.date_ms, b.date_ms]
            .into_iter()
            .filter(|known| *known > 0)
            .min()
            .unwrap_or(0),
        phases: a.phases,
    }
}

/// The start of the first phase, or else the time of the assignment.
fn began_us(record: &TakeoverRecord) -> u64 {
    let first = record.phases.values().map(|phase| phase.start_us).min();
    first.unwrap_or(record.assigned_ms.saturating_mul(1000))
}

/// An upper bound of the time without service, if both of its ends were measured.
fn gap_us(record: &TakeoverRecord) -> Option<u64> {
    let is_measured = record.carried_until_us > 0 && record.served_us > 0;
    let lag_us = match record.observer == record.to {
        true => 0,
        false => record.clock_error_us,
    };
    let gap_us = record.served_us.saturating_sub(record.carried_until_us);
    is_measured.then(|| gap_us + lag_us + micros(CLOCK_RESOLUTION))
}

fn sentence(record: &TakeoverRecord, from: &str) -> String {
    let to = &record.to;
    let former = if from.is_empty() { "the owner" } else { from };
    match record.reason.as_str() {
        HANDOVER => format!("{former} handed the gateway over to {to}"),
        TAKEOVER if from == to => format!("a new process of {to} succeeded one that had failed"),
        TAKEOVER if record.fenced => {
            format!("the process of {former} died and was fenced, so {to} took over")
        }
        TAKEOVER if !record.observer.is_empty() => {
            format!("the lease of {former} expired, so {to} took over")
        }
        TAKEOVER => format!("{former} failed, so {to} took over"),
        _ => format!("{to} got the gateway while it had no owner"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assigned(epoch: u32, to: &str) -> TakeoverRecord {
        TakeoverRecord {
            epoch,
            to: to.into(),
            reason: TAKEOVER.into(),
            assigned_ms: u64::from(epoch) * 1000,
            ..TakeoverRecord::default()
        }
    }

    fn with_phase(name: &str, start_us: u64, duration_us: u64) -> TakeoverRecord {
        let timed = TimedPhase {
            start_us,
            duration_us,
        };
        TakeoverRecord {
            epoch: 2,
            phases: [(name.to_owned(), timed)].into(),
            ..TakeoverRecord::default()
        }
    }

    fn listed(parts: Vec<TakeoverRecord>) -> Vec<Takeover> {
        let mut all = Takeovers::default();
        all.merge(parts, 1);
        all.list(|at| at).into_iter().map(|(_, one)| one).collect()
    }

    #[test]
    fn the_parts_of_leader_and_successor_make_one_takeover_in_any_order() {
        let leader = TakeoverRecord {
            from: "m1".into(),
            fenced: true,
            carried_until_us: 1_980_000,
            observer: "m3".into(),
            ..with_phase("lease_expiry", 1_980_000, 15_000)
        };
        let successor = TakeoverRecord {
            served: true,
            served_us: 2_010_000,
            clock_error_us: 500,
            ..with_phase("announce", 2_009_000, 1_000)
        };
        let mut parts = vec![assigned(2, "m2"), leader];
        let begun = listed(parts.clone()).remove(0);
        assert_eq!((begun.finished, begun.gap_us), (false, None));
        parts.push(successor);
        let done = listed(parts.clone()).remove(0);
        assert_eq!((done.finished, done.gap_us), (true, Some(32_500)));
        let phases: Vec<_> = done
            .phases
            .iter()
            .map(|p| (&*p.name, p.offset_us))
            .collect();
        assert_eq!(phases, [("detection", 0), ("announce", 29_000)]);
        parts.reverse();
        assert_eq!(listed(parts), [done]);
    }

    #[test]
    fn events_alone_give_the_owners_but_no_gap_and_the_first_epoch_is_no_takeover() {
        let all = listed(vec![assigned(1, "m1"), assigned(2, "m2")]);
        let told: Vec<_> = all.iter().map(|t| (&*t.from, &*t.to, t.gap_us)).collect();
        assert_eq!(told, [("m1", "m2", None)]);
    }

    #[test]
    fn the_newest_are_kept_and_a_known_part_is_no_change() {
        let mut all = Takeovers::default();
        all.merge((1..=200).map(|epoch| assigned(epoch, "m1")).collect(), 1);
        all.merge(vec![assigned(200, "m1"), assigned(3, "m1")], 2);
        assert!(all.changed_after(1).is_empty());
        assert_eq!(
            (all.list(|at| at).len(), all.list(|at| at)[0].1.epoch),
            (MAX_TAKEOVERS, 200)
        );
    }
}
