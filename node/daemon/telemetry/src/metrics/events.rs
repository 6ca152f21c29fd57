//! Counts what the event stream reports: handshakes, rekeys and closed SAs.

use super::writer::{MetricWriter, NO_LABELS};
use evergate_gateway::events::{GatewayEvent, SaEvent, StreamItem, Subscription, reason_name};
use evergate_ike::{
    record::{AnyPhase, Role},
    sa::IkeEvent,
};
use evergate_store::Histogram;
use evergate_sync::{Mutex, MutexGuard};
use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

/// Time for which events gather, so that a busy gateway does not wake this thread for each. The
/// stream holds far more than arrive meanwhile.
const GATHER: Duration = Duration::from_millis(100);

/// Counts of events since the process started.
#[derive(Default)]
pub(super) struct EventCounts {
    counts: Mutex<Counts>,
    handshake_durations: Histogram,
}

#[derive(Default)]
struct Counts {
    /// By whether we initiated, then by whether a session was resumed.
    handshakes: [[u64; 2]; 2],
    children: u64,
    ike_rekeys: u64,
    child_rekeys: u64,
    /// By kind of SA and reason.
    closed: BTreeMap<(&'static str, &'static str), u64>,
    missed: u64,
}

impl EventCounts {
    /// Counts events until the stream ends.
    pub(super) async fn follow(self: Arc<Self>, mut stream: Subscription) {
        while let Some(first) = stream.next().await {
            let gathered = std::iter::from_fn(|| stream.try_next());
            for item in std::iter::once(first).chain(gathered) {
                match item {
                    StreamItem::Missed(missed) => self.counts().missed += missed,
                    StreamItem::Event(event) => {
                        if let GatewayEvent::Sa(event) = &*event {
                            self.count(event);
                        }
                    }
                }
            }
            tokio::time::sleep(GATHER).await;
        }
    }

    fn count(&self, SaEvent { record, what, .. }: &SaEvent) {
        let mut counts = self.counts();
        let mut closed =
            |sa, reason| *counts.closed.entry((sa, reason_name(reason))).or_default() += 1;
        match what {
            IkeEvent::IkeClosed { reason } => closed("ike", *reason),
            IkeEvent::ChildClosed { reason, .. } => closed("child", *reason),
            IkeEvent::IkeRekeyed { .. } => counts.ike_rekeys += 1,
            IkeEvent::ChildEstablished { replaces: None, .. } => counts.children += 1,
            IkeEvent::ChildEstablished { .. } => counts.child_rekeys += 1,
            IkeEvent::IkeEstablished { .. } => {
                let Some(established) = record.phase.established() else {
                    return;
                };
                let initiated = usize::from(record.role == Role::Initiator);
                counts.handshakes[initiated][usize::from(established.resumed.is_some())] += 1;
                // A resumed session keeps the time of its first authentication.
                if established.resumed.is_none() {
                    let took = established.authenticated.since(record.created);
                    self.handshake_durations.count(took);
                }
            }
            _ => {}
        }
    }

    pub(super) fn write(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let counts = self.counts();
        let roles = ["responder", "initiator"]
            .into_iter()
            .zip(counts.handshakes);
        let handshakes = roles.flat_map(|(role, counts)| {
            let kinds = ["full", "resumed"].into_iter().zip(counts);
            kinds.map(move |(kind, n)| ([("role", role), ("kind", kind)], n))
        });
        writer.counters(
            "handshakes",
            "IKE SAs that this member established.",
            handshakes,
        )?;
        writer.histograms(
            "handshake_duration_seconds",
            "Time from the key exchange of a full handshake until both ends are authenticated.",
            [(NO_LABELS, self.handshake_durations.read())],
        )?;
        let help = "Child SAs that this member established, without rekeys.";
        writer.counter("child_sas_established", help, counts.children)?;
        let rekeys = [("ike", counts.ike_rekeys), ("child", counts.child_rekeys)];
        let rekeys = rekeys.map(|(sa, n)| ([("sa", sa)], n));
        writer.counters("rekeys", "SAs that were replaced by a rekey.", rekeys)?;
        let closed = counts.closed.iter();
        let closed = closed.map(|((sa, reason), n)| ([("sa", *sa), ("reason", *reason)], *n));
        writer.counters("sas_closed", "SAs that were closed, by reason.", closed)?;
        let help = "Events that came too fast to be counted in the other metrics.";
        writer.counter("events_missed", help, counts.missed)
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock()
    }
}
