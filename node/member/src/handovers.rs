//! Holds packets for virtual gateways that are being taken or handed over.

use evergate_dataplane::{DatagramKind, HeldPacket, Hold, OuterDatagram};
use evergate_model::{Endpoints, GatewayId, Transport};
use evergate_sync::{Mutex, MutexGuard};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

/// The hold queues of this process's gateways, from assignment until packets stop arriving.
#[derive(Debug, Default)]
pub(crate) struct Handovers {
    entries: Mutex<BTreeMap<GatewayId, HandoverEntry>>,
    changed: watch::Sender<()>,
}

/// A gateway in an epoch of this process.
#[derive(Debug)]
struct HandoverEntry {
    epoch: u32,
    /// The queue for packets that arrive before or after the gateway is served.
    hold: Option<Arc<Hold>>,
}

/// The outcome of delivering relayed packets.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RelayOutcome {
    /// The packets were processed or queued.
    Taken,
    /// This process does not know yet that it has the gateway in that epoch.
    Early(Vec<HeldPacket>),
    /// This process already has the gateway in a later epoch.
    Late(Vec<HeldPacket>),
}

impl Handovers {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<GatewayId, HandoverEntry>> {
        self.entries.lock()
    }

    /// Starts holding a gateway's packets in this queue.
    pub(crate) fn hold(&self, gateway: GatewayId, epoch: u32, hold: &Arc<Hold>) {
        let hold = Some(Arc::clone(hold));
        self.entries()
            .insert(gateway, HandoverEntry { epoch, hold });
        self.changed.send_replace(());
    }

    /// Marks the gateway as served, passing the held packets to `resume` ahead of any later ones.
    pub(crate) fn open(&self, gateway: GatewayId, epoch: u32, resume: impl FnOnce(&Arc<Hold>)) {
        let mut entries = self.entries();
        let entry = entries.get_mut(&gateway).filter(|e| e.epoch == epoch);
        if let Some(hold) = entry.and_then(|e| e.hold.take()) {
            resume(&hold);
        }
    }

    /// Stops tracking the gateway in this epoch.
    pub(crate) fn end(&self, gateway: GatewayId, epoch: u32) {
        let mut entries = self.entries();
        if entries.get(&gateway).is_some_and(|e| e.epoch == epoch) {
            entries.remove(&gateway);
        }
    }

    /// Holds an IKE message, or returns it if the gateway is served or is not ours.
    pub(crate) fn hold_back(
        &self,
        gateway: GatewayId,
        ends: Endpoints,
        bytes: Vec<u8>,
    ) -> Option<Vec<u8>> {
        let entries = self.entries();
        let Some(hold) = entries.get(&gateway).and_then(|e| e.hold.as_ref()) else {
            return Some(bytes);
        };
        hold.push(HeldPacket::Outer(OuterDatagram {
            kind: match ends.transport {
                Transport::Udp => DatagramKind::Ike,
                Transport::Tcp(end) => DatagramKind::IkeInTcp(end),
            },
            local: ends.local,
            remote: ends.remote,
            traffic_class: 0,
            bytes,
        }));
        None
    }

    /// Whether this process has a gateway in a later epoch than the given one.
    pub(crate) fn is_past(&self, gateway: GatewayId, epoch: u32) -> bool {
        self.entries()
            .get(&gateway)
            .is_some_and(|e| e.epoch > epoch)
    }

    /// Accepts packets that another member held for this process's epoch of a gateway. If the
    /// gateway is served, they go straight to `feed`.
    pub(crate) fn relayed(
        &self,
        gateway: GatewayId,
        epoch: u32,
        packets: Vec<HeldPacket>,
        feed: impl FnOnce(Vec<HeldPacket>),
    ) -> RelayOutcome {
        let entries = self.entries();
        match entries.get(&gateway) {
            Some(entry) if entry.epoch > epoch => RelayOutcome::Late(packets),
            Some(HandoverEntry { epoch: own, hold }) if *own == epoch => {
                match hold {
                    Some(hold) => packets.into_iter().for_each(|p| hold.push(p)),
                    None => feed(packets),
                }
                RelayOutcome::Taken
            }
            _ => RelayOutcome::Early(packets),
        }
    }

    /// Returns a receiver that is notified when this process gets a gateway.
    pub(crate) fn changed(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const G: GatewayId = GatewayId(7);

    fn packet() -> Vec<HeldPacket> {
        vec![HeldPacket::Clear(vec![1])]
    }

    fn never(_: Vec<HeldPacket>) {
        panic!("nothing may go through")
    }

    #[test]
    fn relayed_packets_wait_until_the_gateway_is_served_in_their_epoch() {
        let all = Handovers::default();
        let early = || RelayOutcome::Early(packet());
        assert_eq!(all.relayed(G, 5, packet(), never), early());
        let hold = Arc::<Hold>::default();
        all.hold(G, 5, &hold);
        assert_eq!(all.relayed(G, 6, packet(), never), early());
        assert_eq!(
            all.relayed(G, 4, packet(), never),
            RelayOutcome::Late(packet()),
            "of an epoch that is over"
        );
        assert_eq!(all.relayed(G, 5, packet(), never), RelayOutcome::Taken);
        all.open(G, 4, |_| panic!("another epoch"));
        let mut waited = Vec::new();
        all.open(G, 5, |hold| waited = hold.take(usize::MAX));
        assert_eq!(waited, packet());
        let mut fed = Vec::new();
        let relayed = all.relayed(G, 5, packet(), |packets| fed = packets);
        assert_eq!((relayed, fed), (RelayOutcome::Taken, packet()));
        all.end(G, 4);
        assert!(all.is_past(G, 4) && !all.is_past(G, 5));
        all.end(G, 5);
        assert_eq!(all.relayed(G, 5, packet(), never), early());
    }

    #[test]
    fn ike_waits_only_while_a_gateway_comes_or_goes() {
        let all = Handovers::default();
        let at = |text: &str| text.parse().unwrap();
        let ends = Endpoints::udp(at("192.0.2.2:500"), at("192.0.2.1:500"));
        let message = |n| all.hold_back(G, ends, vec![n]);
        assert_eq!(message(1), Some(vec![1]));
        let hold = Arc::<Hold>::default();
        all.hold(G, 5, &hold);
        assert_eq!(message(2), None);
        all.open(G, 5, |_| {});
        assert_eq!(message(3), Some(vec![3]));
        // It is handed over.
        all.hold(G, 5, &hold);
        assert_eq!(message(4), None);
        all.end(G, 5);
        assert_eq!(message(5), Some(vec![5]));
        let held = hold.take(usize::MAX).into_iter().map(|p| match p {
            HeldPacket::Outer(datagram) => datagram.bytes[0],
            HeldPacket::Clear(_) | HeldPacket::InLane(..) => 0,
        });
        assert_eq!(held.collect::<Vec<_>>(), [2, 4]);
    }
}
