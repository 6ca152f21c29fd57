//! Findings on relaying: packets that cannot be relayed, and many that take the extra hop for long.

use super::Doctor;
use crate::history::SAMPLING_PERIOD;
use evergate_dataplane::Totals;
use evergate_member::{relay::RelayedPackets, running::RunningMember, streamed::Kind};
use evergate_proto::admin::Severity;
use evergate_sync::Mutex;
use std::time::Duration;

/// Time for which many packets must be relayed. After it, SAs and the network should have followed
/// a change.
const LONG: Duration = Duration::from_secs(60);

/// The share of relayed packets, in percent, that is worth reporting.
const LARGE_SHARE: u64 = 20;

/// Minimum number of relayed packets in a sampling period that is worth reporting.
const MANY: u64 = 50;

/// Returns this member's findings.
pub(super) fn findings(node: &RunningMember, doctor: &Doctor) -> Vec<(Severity, String)> {
    let problems = node.gateways.relay_problems().into_iter();
    let mut found: Vec<_> = problems.map(|text| (Severity::Warning, text)).collect();
    let mut streams = node.streams.status().into_iter();
    let tracks_flows =
        streams.any(|(kind, status)| kind == Kind::Flows && status.owned + status.copies > 0);
    found.extend(doctor.relayed.lately(tracks_flows));
    found
}

/// The shares of this member's packets that other members have relayed: those from peers, and those
/// from the protected network.
#[derive(Debug, Default)]
pub(crate) struct Relayed(Mutex<[Share; 2]>);

impl Relayed {
    /// Takes a sample. It is called once in each [`SAMPLING_PERIOD`].
    pub(super) fn note(&self, received: RelayedPackets, totals: &Totals) {
        let mut shares = self.0.lock();
        shares[0].note(received.esp, totals.packets_in);
        shares[1].note(received.protected, totals.packets_out);
    }

    /// Describes the shares that have been large for long. `tracks_flows` is whether the members
    /// have a stateful firewall or NAT.
    fn lately(&self, tracks_flows: bool) -> Vec<(Severity, String)> {
        let [esp, protected] = *self.0.lock();
        let of_peers = esp.lasting().map(|percent| {
            let text = format!(
                "{percent} % of the packets from this member's peers are relayed by other \
                 members: the network must send a gateway's address to its owner; for a shared \
                 address, it must hash by the peer's address, and each member must own a \
                 gateway; SAs with a gateway's own pool or with NAT stay until they reconnect"
            );
            (Severity::Warning, text)
        });
        let of_network = protected.lasting().map(|percent| {
            let (severity, effect) = match tracks_flows {
                true => (
                    Severity::Warning,
                    "can break connections through the members' stateful firewall or NAT",
                ),
                false => (Severity::Info, "costs CPU time and delay"),
            };
            let text = format!(
                "{percent} % of the packets to this member's peers are relayed by other members, \
                 which {effect}: route each gateway's pool to the gateway's inner address"
            );
            (severity, text)
        });
        of_peers.into_iter().chain(of_network).collect()
    }
}

/// The share of relayed packets in one direction.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    /// The counters at the last sample.
    relayed: u64,
    total: u64,
    /// The share in the last period.
    percent: u64,
    /// For how long the share has been large in every period.
    large_for: Duration,
}

impl Share {
    fn note(&mut self, relayed: u64, total: u64) {
        let more = relayed.saturating_sub(self.relayed);
        // Relayed packets that are dropped are not in the total.
        let percent = more * 100 / total.saturating_sub(self.total).max(more).max(1);
        let large_for = match more >= MANY && percent >= LARGE_SHARE {
            true => self.large_for + SAMPLING_PERIOD,
            false => Duration::ZERO,
        };
        *self = Self {
            relayed,
            total,
            percent,
            large_for,
        };
    }

    /// The share in percent, if it has been large for long.
    fn lasting(self) -> Option<u64> {
        (self.large_for >= LONG).then_some(self.percent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counters after periods of 1000 packets in each direction, of which so many were relayed.
    fn after(periods: &[(u64, u64)]) -> Relayed {
        let relayed = Relayed::default();
        let mut received = RelayedPackets::default();
        let mut totals = Totals::default();
        for (esp, protected) in periods {
            received.esp += esp;
            received.protected += protected;
            totals.packets_in += 1000;
            totals.packets_out += 1000;
            relayed.note(received, &totals);
        }
        relayed
    }

    #[test]
    fn only_a_large_share_that_lasts_is_reported() {
        let found = after(&[(600, 0); 12]).lately(false);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].1.starts_with("60 % of the packets from"));
        assert_eq!(after(&[(600, 600); 11]).lately(false), []);
        assert_eq!(after(&[(190, 190); 20]).lately(false), []);
        let mut interrupted = [(600, 600); 20];
        interrupted[10] = (0, 0);
        assert_eq!(after(&interrupted).lately(false), []);
    }

    #[test]
    fn relayed_protected_packets_are_a_risk_only_with_connection_tracking() {
        let relayed = after(&[(0, 660); 12]);
        assert_eq!(relayed.lately(false)[0].0, Severity::Info);
        assert_eq!(relayed.lately(true)[0].0, Severity::Warning);
    }
}
