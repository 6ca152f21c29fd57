//! Liveness checks for peers that are sent packets but send none (RFC 7296 §2.4), even without
//! `dpd_delay`.
//!
//! A responder-only peer that lost its state stays silent. It is checked only if there is a remedy:
//! the tunnel would be initiated again, or the peer has another one by now. Otherwise a path outage
//! of a few minutes would close SAs that could have survived it.

use crate::{
    service::{GatewayService, mailbox::WorkerMessage},
    walk,
};
use evergate_dataplane::LastPackets;
use evergate_ike::{
    policy::{Policy, StartAction},
    record::{Phase, Record},
    sa::SILENCE,
};
use evergate_model::SaId;
use evergate_state::State;
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::{
    task::coop::consume_budget,
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;

/// Interval between scans, each of which covers one shard of the IKE SAs.
const PERIOD: Duration = Duration::from_secs(1);
/// Number of shards. A few seconds' delay in scanning an SA matters little.
const PARTS: u64 = 5;
/// Time for which traffic may be outbound only.
const ONE_SIDED: Duration = SILENCE;

/// Scans until the member stops.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let mut period = interval(PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for part in (0..PARTS).cycle() {
        tokio::select! {
            () = stop.cancelled() => return,
            () = service.passive.cancelled() => return,
            _ = period.tick() => {}
        }
        for sa in silent(&service, part).await {
            if let Some(worker) = service.workers.of(sa) {
                let _ = worker.send(WorkerMessage::OneSided(sa)).await;
            }
        }
    }
}

/// Returns the IKE SAs in a shard that need a liveness check.
async fn silent(service: &GatewayService, part: u64) -> Vec<SaId> {
    let mut records = Vec::new();
    let ids = walk::part(part, PARTS);
    walk::each_sa(service, ids, |_, record| records.push(Arc::clone(record))).await;
    let (now, policy) = (SystemTime::now(), service.parts.policy.load_full());
    let mut silent = Vec::new();
    for record in records {
        let children = record.children().iter();
        let last = children.filter_map(|child| service.parts.plane.last_packets(child.spi_in));
        let has_remedy = |state: &State| has_remedy(state, &policy, &record);
        if is_one_sided(last, now) && service.parts.log.read(has_remedy) {
            silent.push(record.id);
        }
        consume_budget().await;
    }
    silent
}

/// Whether these packet times show recent outbound traffic but no recent inbound traffic.
fn is_one_sided(times: impl Iterator<Item = LastPackets>, now: SystemTime) -> bool {
    let last = times.fold(LastPackets::default(), |last, child| LastPackets {
        inbound: last.inbound.max(child.inbound),
        outbound: last.outbound.max(child.outbound),
    });
    // Draw no conclusions from a clock that was set back.
    let ago = |at: SystemTime| now.duration_since(at).unwrap_or_default();
    let sends = last.outbound.is_some_and(|at| ago(at) < ONE_SIDED);
    sends && last.inbound.is_none_or(|at| ago(at) >= ONE_SIDED)
}

/// Whether detecting a dead peer would help: a Child SA would be initiated again, or another IKE SA
/// with the peer would take over.
fn has_remedy(state: &State, policy: &Policy, record: &Record) -> bool {
    let Phase::Established(established) = &record.phase else {
        return false;
    };
    let connection = policy.connection(&record.connection);
    let acts = |name: &str| {
        let child = connection.and_then(|c| c.child(name));
        child.is_some_and(|c| c.dpd_action != StartAction::None)
    };
    established.children.iter().any(|child| acts(&child.name))
        || (state.between(&established.local_id, &established.remote_id)).any(|id| id != record.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_traffic_that_goes_on_and_is_not_answered_is_one_sided() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1000);
        let ago = |secs: u64| Some(now - Duration::from_secs(secs));
        for (children, expected) in [
            (vec![], false),
            (vec![(None, None)], false),
            (vec![(ago(21), ago(1))], true),
            (vec![(None, ago(1))], true),
            (vec![(ago(19), ago(1))], false),
            (vec![(ago(40), ago(30))], false),
            // Traffic received on another Child SA also proves liveness.
            (vec![(None, ago(1)), (ago(2), None)], false),
            (vec![(ago(30), None), (None, ago(1))], true),
        ] {
            let times = children.iter();
            let times = times.map(|&(inbound, outbound)| LastPackets { inbound, outbound });
            let is = is_one_sided(times, now);
            assert_eq!(is, expected, "{children:?}");
        }
    }
}
