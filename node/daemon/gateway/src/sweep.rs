//! The periodic pass over a gateway's SAs, for everything that depends on their traffic: volume
//! limits, `inactivity`, on-demand dead peer detection (DPD) and accounting.
//!
//! Each of these checks visits the IKE SAs, shares one reading of their counters with the other
//! checks, and acts when the round is over. While no check has an SA to watch, the sweep sleeps
//! until the replicated state changes.

use crate::{
    accounting::supervision::SessionCheck,
    children::counters::ChildCounters,
    lifetimes::{
        dpd_on_demand::{self, DpdCheck},
        inactivity::{self, InactivityCheck},
        volume::{
            child::{self, ChildLimiter},
            ike::{self, IkeLimiter},
            users::{self, VolumeReporter},
        },
    },
    service::GatewayService,
};
use evergate_ike::{
    policy::{Connection, Policy},
    record::Record,
};
use evergate_model::SaId;
use evergate_state::State;
use std::{
    ops::RangeInclusive,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    task::yield_now,
    time::{Instant, MissedTickBehavior, interval_at},
};
use tokio_util::sync::CancellationToken;

evergate_catalog::limits! {
    /// Interval between two readings of the traffic counters of SAs. About 100 MB at full speed.
    const PERIOD: Duration = Duration::from_secs(1);
}

/// Number of rounds in which DPD visits every SA once. A few seconds' delay matters little to it.
const SHARDS: u64 = 5;

/// Records read at a time. Nothing is applied while the state is read, and the sweep shares its
/// runtime with the IKE workers, so a round must not block either for longer.
const PIECE: usize = 256;

/// Sweeps until the service stops.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let until_passive = service
        .passive
        .run_until_cancelled(sweep_every(&service, PERIOD));
    stop.run_until_cancelled(until_passive).await;
}

/// Runs a round in each period while the sweep is needed. Never returns.
pub(crate) async fn sweep_every(service: &GatewayService, period: Duration) {
    // After a takeover, traffic needs a moment to arrive. Until then every session looks idle.
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut sweep = Sweep::default();
    loop {
        let before = service.parts.log.read(version);
        let mut is_needed = false;
        for index in 0..SHARDS {
            ticks.tick().await;
            is_needed |= sweep.round(service, shard(index, SHARDS)).await;
        }
        if !is_needed {
            service
                .wait_for(None, |state| version(state) != before)
                .await;
        }
    }
}

/// A value that changes whenever a check may have a new SA to watch.
fn version(state: &State) -> impl PartialEq + Send + Sync + use<> {
    (
        state.changes(),
        state.policy_version(),
        state.session_changes(),
    )
}

/// The checks, with what they remember from one round to the next.
#[derive(Default)]
pub(crate) struct Sweep {
    /// The policy of the last round.
    policy: Weak<Policy>,
    /// Whether a connection of that policy [has a limit](has_limit).
    has_limits: bool,
    child_volume: ChildLimiter,
    ike_volume: IkeLimiter,
    user_volume: VolumeReporter,
    inactivity: InactivityCheck,
    dpd: DpdCheck,
    sessions: SessionCheck,
}

impl Sweep {
    /// Visits the SAs and acts on the results. DPD visits only the IDs in `dpd_shard`. Returns
    /// whether any check has an SA to watch.
    pub(crate) async fn round(
        &mut self,
        service: &GatewayService,
        dpd_shard: RangeInclusive<u64>,
    ) -> bool {
        let policy = service.parts.log.read(|state| Arc::clone(state.policy()));
        if self.policy.as_ptr() != Arc::as_ptr(&policy) {
            self.policy = Arc::downgrade(&policy);
            self.has_limits = policy.connections.representatives().any(has_limit);
        }
        let has_sessions = self.sessions.begin(service);
        let ids = match has_sessions || self.has_limits {
            true => 0..=u64::MAX,
            false => dpd_shard.clone(),
        };
        let mut is_needed = false;
        each_sa(service, ids, |record| {
            let counters = &mut ChildCounters::new(&*service.parts.plane);
            let connection = policy.connection(&record.connection);
            let is_metered = connection.is_some_and(|c| c.access_rules);
            let connection = connection.filter(|c| has_limit(c) || dpd_on_demand::has_action(c));
            if let Some(connection) = connection {
                is_needed |= self
                    .child_volume
                    .visit(service, connection, record, counters);
                is_needed |= self.ike_volume.visit(service, connection, record, counters);
                is_needed |= self.inactivity.visit(connection, record, counters);
            }
            if dpd_shard.contains(&record.id.0) {
                is_needed |= self.dpd.visit(service, connection, record, counters);
                if is_metered {
                    users::adopt(service, record, counters);
                }
            }
            if has_sessions {
                is_needed |= self.sessions.visit(service, record, counters);
            }
        })
        .await;
        // Concurrently, so that no check waits for the commit of another's report.
        let (has_users, ..) = futures::join!(
            self.user_volume.finish(service),
            self.child_volume.finish(service),
            self.ike_volume.finish(service),
            self.inactivity.finish(service),
            self.dpd.finish(service),
            self.sessions.finish(service),
        );
        is_needed || has_users
    }
}

/// Whether a connection has a limit that needs the counters of its SAs in every round.
fn has_limit(connection: &Connection) -> bool {
    let mut children = connection.children.iter();
    ike::is_limited(connection) || children.any(|c| child::has_limit(c) || inactivity::has_limit(c))
}

/// One of `shards` equal ranges of IKE SA IDs. IDs are random, so each range has about the same
/// number of records.
fn shard(index: u64, shards: u64) -> RangeInclusive<u64> {
    let width = u64::MAX / shards;
    match index + 1 == shards {
        true => index * width..=u64::MAX,
        false => index * width..=(index + 1) * width - 1,
    }
}

/// Visits the gateway's records with an ID in the range, without holding the state. Records that
/// come or go meanwhile may be missed.
async fn each_sa(
    service: &GatewayService,
    ids: RangeInclusive<u64>,
    mut visit: impl FnMut(&Record) + Send,
) {
    let mut after = ids.start().checked_sub(1).map(SaId);
    loop {
        let piece: Vec<Arc<Record>> = service.parts.log.read(|state| {
            let rest = state.sas_after(after).take_while(|r| ids.contains(&r.id.0));
            rest.take(PIECE).cloned().collect()
        });
        for record in piece.iter().filter(|r| r.gateway == service.gateway) {
            evergate_tasks::contain("sweep", || visit(record));
        }
        let Some(last) = piece.get(PIECE - 1) else {
            return;
        };
        after = Some(last.id);
        yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_cover_every_id_once() {
        for shards in 1..8 {
            let mut next = Some(0);
            for range in (0..shards).map(|n| shard(n, shards)) {
                assert_eq!(Some(*range.start()), next);
                next = range.end().checked_add(1);
            }
            assert_eq!(
                next, None,
                "the last of {shards} shards ends with the last ID"
            );
        }
    }
}
