//! Dead peer detection (DPD) for peers to which we send packets but which send none back (RFC 7296
//! §2.4), even without `dpd_delay`.
//!
//! A responder-only peer that lost its state sends nothing. Such a peer is checked only if
//! detection would help: the tunnel would be initiated again, or the peer has another tunnel by
//! now. Otherwise a path outage of a few minutes would close SAs that could have survived it.

use crate::{
    children::counters::ChildCounters,
    service::{GatewayService, mailbox::WorkerMessage},
};
use evergate_dataplane::LastPackets;
use evergate_ike::{
    policy::{Connection, StartAction},
    record::{Phase, Record},
    sa::SILENCE,
};
use evergate_model::SaId;
use evergate_state::State;
use std::time::{Duration, SystemTime};

/// Time for which traffic may be outbound only.
const OUTBOUND_ONLY: Duration = SILENCE;

/// Finds the IKE SAs that need a liveness check.
#[derive(Default)]
pub(crate) struct DpdCheck {
    /// The IKE SAs that this round has found.
    silent: Vec<SaId>,
}

impl DpdCheck {
    /// Reads the times of an IKE SA's last packets if a liveness check could help, and returns
    /// whether a check could help. `connection` may be left out unless it
    /// [has an action](has_action).
    pub(crate) fn visit(
        &mut self,
        service: &GatewayService,
        connection: Option<&Connection>,
        record: &Record,
        counters: &mut ChildCounters<'_>,
    ) -> bool {
        if !service
            .parts
            .log
            .read(|state| has_remedy(state, connection, record))
        {
            return false;
        }
        let children = record.children().iter();
        let last = children.filter_map(|child| counters.last_packets(child.spi_in));
        if is_outbound_only(last, SystemTime::now()) {
            self.silent.push(record.id);
        }
        true
    }

    /// Starts the liveness checks that this round has found necessary.
    pub(crate) async fn finish(&mut self, service: &GatewayService) {
        for sa in std::mem::take(&mut self.silent) {
            if let Some(worker) = service.workers.of(sa) {
                let _ = worker.send(WorkerMessage::CheckLiveness(sa)).await;
            }
        }
    }
}

/// Whether a child of the connection has a `dpd_action`.
pub(crate) fn has_action(connection: &Connection) -> bool {
    connection
        .children
        .iter()
        .any(|child| child.dpd_action != StartAction::None)
}

/// Whether these packet times show recent outbound traffic but no recent inbound traffic.
fn is_outbound_only(times: impl Iterator<Item = LastPackets>, now: SystemTime) -> bool {
    let last = times.fold(LastPackets::default(), |last, child| LastPackets {
        inbound: last.inbound.max(child.inbound),
        outbound: last.outbound.max(child.outbound),
    });
    // Draw no conclusions from a clock that was set back.
    let ago = |at: SystemTime| now.duration_since(at).unwrap_or_default();
    let sends = last.outbound.is_some_and(|at| ago(at) < OUTBOUND_ONLY);
    sends && last.inbound.is_none_or(|at| ago(at) >= OUTBOUND_ONLY)
}

/// Whether detecting a dead peer would help: a Child SA would be initiated again, or another IKE SA
/// with the peer would take over.
fn has_remedy(state: &State, connection: Option<&Connection>, record: &Record) -> bool {
    let Phase::Established(established) = &record.phase else {
        return false;
    };
    let acts = |name: &str| {
        let child = connection.and_then(|c| c.child(name));
        child.is_some_and(|c| c.dpd_action != StartAction::None)
    };
    established.children.iter().any(|child| acts(&child.name))
        || state
            .between(&established.local_id, &established.remote_id)
            .any(|id| id != record.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_traffic_without_an_answer_is_outbound_only() {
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
            let is = is_outbound_only(times, now);
            assert_eq!(is, expected, "{children:?}");
        }
    }
}
