//! Watches the links, routes and next hops that each virtual gateway would use on this member,
//! whether or not this member serves the gateway. The leader compares the members' results
//! ([`UplinkHealth`](evergate_ownership::placement::UplinkHealth)), which include the progress of
//! their workers.
//!
//! The same thread makes the [surveys](evergate_ownership::survey) of contested gateways.

mod checker;
mod inquiry;
mod member_paths;
mod rounds;
mod sensor;
mod status;
mod surveys;

pub(crate) use checker::Checker;
pub use member_paths::MemberPaths;
pub use sensor::{LinkReport, LinkSensor, Surveyor};
pub use status::{UplinkFault, Uplinks};
pub use surveys::Surveys;

use self::{rounds::Rounds, status::Checked};
use crate::{
    cluster::MemberContext,
    progress::{Progress, ProgressWatch},
    streamed::Streams,
};
use evergate_catalog::log;
use evergate_host::boot_time;
use evergate_model::GatewayId;
use evergate_ownership::placement::{Impairment, UplinkHealthTracker};
use evergate_tasks::Task;
use std::{
    collections::{BTreeMap, BTreeSet},
    io, thread,
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

/// Interval between checks. The kernel does not report that a next hop has become silent unless it
/// is probed, and a stall of the workers is the absence of events.
const PERIOD: Duration = Duration::from_millis(250);

/// Starts the thread that checks until the member stops.
pub(crate) fn watch(
    context: &MemberContext,
    streams: &Streams,
    sensor: io::Result<Box<dyn LinkSensor>>,
    stop: CancellationToken,
) {
    let started = sensor.and_then(|sensor| {
        let watch = UplinkWatch {
            context: context.clone(),
            streams: streams.clone(),
            sensor,
            tracker: UplinkHealthTracker::default(),
            impairments: BTreeMap::new(),
            latest_faults: BTreeMap::new(),
        };
        let workers = ProgressWatch::new();
        Task::essential("evergate-uplink").spawn_thread(move || watch.run(workers, &stop))
    });
    match started {
        Ok(handle) => context.coordinator.surveys.run_on(handle.thread().clone()),
        Err(error) => log!(NetworkWatchFailed, "cannot check links and routes: {error}"),
    }
}

struct UplinkWatch {
    context: MemberContext,
    streams: Streams,
    sensor: Box<dyn LinkSensor>,
    tracker: UplinkHealthTracker,
    /// The results of the last check.
    impairments: BTreeMap<GatewayId, Impairment>,
    /// The faults that were found last for each gateway, even if they have ended.
    latest_faults: BTreeMap<GatewayId, Vec<UplinkFault>>,
}

impl UplinkWatch {
    fn run(mut self, mut workers: ProgressWatch, stop: &CancellationToken) {
        let mut rounds = Rounds::default();
        let mut due = Instant::now();
        while !stop.is_cancelled() {
            if Instant::now() >= due {
                self.check(workers.check(&self.context.gateways, due.elapsed()));
                due = Instant::now() + PERIOD;
            }
            let next = rounds.advance(&self.context, &mut *self.sensor);
            let next = next.map_or(due, |round| round.min(due));
            thread::park_timeout(next.saturating_duration_since(Instant::now()));
        }
    }

    fn check(&mut self, progress: Progress) {
        let MemberContext {
            coordinator,
            gateways,
            ..
        } = &self.context;
        let members = MemberPaths::new(coordinator.cluster.paths().into_values());
        let policy = gateways.parts.policy.load_full();
        let reports = self.sensor.check(policy, &members);
        for service in gateways.all() {
            let Some(report) = reports.get(&service.gateway) else {
                continue;
            };
            service.set_deaf(report.is_deaf);
            // Neighbours have missed any announcement that was made during a fault.
            let before = self.impairments.get(&service.gateway);
            if before > Some(&report.impairment) && !coordinator.is_in_holdover(&service) {
                coordinator.announce(service.gateway);
            }
        }
        self.impairments = reports.iter().map(|(id, r)| (*id, r.impairment)).collect();
        let is_stalled = progress.is_stalled;
        let seen = reports.iter().map(|(id, report)| {
            (
                *id,
                Impairment {
                    is_stalled,
                    ..report.impairment
                },
            )
        });
        let mut uplink_health = self.tracker.observe(boot_time(), seen.collect());
        uplink_health.is_observed &= !self.streams.is_catching_up();
        self.latest_faults.retain(|id, _| reports.contains_key(id));
        let mut faults = BTreeSet::new();
        for (id, report) in reports {
            // A flapping link also causes lesser faults while it is up.
            let is_worst = report.impairment.links == uplink_health.of(id).recent.links;
            if is_worst && !report.faults.is_empty() {
                self.latest_faults.insert(id, report.faults.clone());
            }
            if self.tracker.flaps(id) {
                let latest = self.latest_faults.get(&id).into_iter().flatten();
                faults.extend(latest.map(|fault| UplinkFault::Flapping(Box::new(fault.clone()))));
            } else if uplink_health.of(id).lasting != Impairment::default() {
                faults.extend(report.faults);
            }
        }
        let uplinks = &coordinator.uplinks;
        log_changes(&uplinks.faults(), &faults);
        let has_changed = uplinks.lock().uplink_health != uplink_health;
        *uplinks.lock() = Checked {
            uplink_health,
            faults,
            progress,
        };
        if has_changed {
            coordinator.look_at_fitness();
        }
    }
}

fn log_changes(before: &BTreeSet<UplinkFault>, now: &BTreeSet<UplinkFault>) {
    for fault in now.difference(before) {
        log!(
            UplinkFailed,
            "{fault}: gateways move to members without this fault"
        );
    }
    for fault in before.difference(now) {
        log!(UplinkRecovered, "this fault has ended: {fault}");
    }
}
