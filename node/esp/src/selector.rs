//! Traffic selectors, as the data plane uses them (RFC 4301 §4.4.1).

use crate::packet::PacketSelectors;
use evergate_model::selector::TrafficSelector;
use std::net::IpAddr;

/// The selectors of an SA or a policy. Any local selector combines with any remote one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Selectors {
    /// Our side: the outbound source and the inbound destination.
    pub local: Vec<TrafficSelector>,
    /// The peer's side.
    pub remote: Vec<TrafficSelector>,
}

impl Selectors {
    /// Whether an outbound packet matches.
    pub fn match_outbound(&self, packet: &PacketSelectors) -> bool {
        let (source_port, destination_port) = packet.ports.unzip();
        any(&self.local, packet.source, packet.protocol, source_port)
            && any(
                &self.remote,
                packet.destination,
                packet.protocol,
                destination_port,
            )
    }

    /// Whether an inbound packet matches.
    pub fn match_inbound(&self, packet: &PacketSelectors) -> bool {
        let (source_port, destination_port) = packet.ports.unzip();
        any(&self.remote, packet.source, packet.protocol, source_port)
            && any(
                &self.local,
                packet.destination,
                packet.protocol,
                destination_port,
            )
    }
}

/// The first pair of [`Selectors`], stored inline to avoid following a pointer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FirstSelectorPair {
    local: TrafficSelector,
    remote: TrafficSelector,
}

impl FirstSelectorPair {
    pub(crate) fn of(selectors: &Selectors) -> Option<Self> {
        Some(Self {
            local: *selectors.local.first()?,
            remote: *selectors.remote.first()?,
        })
    }

    pub(crate) fn match_inbound(&self, packet: &PacketSelectors) -> bool {
        let (source_port, destination_port) = packet.ports.unzip();
        self.remote
            .matches(packet.source, packet.protocol, source_port)
            && self
                .local
                .matches(packet.destination, packet.protocol, destination_port)
    }
}

fn any(side: &[TrafficSelector], address: IpAddr, protocol: u8, port: Option<u16>) -> bool {
    side.iter()
        .any(|selector| selector.matches(address, protocol, port))
}

#[cfg(test)]
mod tests;
