//! Traffic selectors, as the data plane uses them (RFC 4301 §4.4.1).

use crate::packet::PacketSelectors;
use evergate_model::{ShortList, selector::TrafficSelector};

/// The selectors of an SA or a policy. Any local selector combines with any remote one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Selectors {
    /// Our side: the outbound source and the inbound destination.
    pub local: ShortList<TrafficSelector>,
    /// The peer's side.
    pub remote: ShortList<TrafficSelector>,
}

impl Selectors {
    /// Whether any selector is limited to certain ports or ICMP types.
    pub fn have_ports(&self) -> bool {
        let mut all = self.local.iter().chain(&self.remote);
        all.any(TrafficSelector::has_ports)
    }

    /// Whether the addresses of an inbound packet match, whatever it carries.
    pub fn match_inbound_hosts(&self, packet: &PacketSelectors) -> bool {
        let has = |side: &[TrafficSelector], host| side.iter().any(|s| s.range().contains(host));
        has(&self.remote, &packet.source) && has(&self.local, &packet.destination)
    }

    /// Whether an outbound packet matches.
    pub fn match_outbound(&self, packet: &PacketSelectors) -> bool {
        any_pair(&self.local, &self.remote, packet)
    }

    /// Whether an inbound packet matches.
    pub fn match_inbound(&self, packet: &PacketSelectors) -> bool {
        any_pair(&self.remote, &self.local, packet)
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
        packet.goes(&self.remote, &self.local)
    }
}

impl PacketSelectors {
    /// Whether the packet matches these selectors of its source's and its destination's side.
    #[inline]
    pub(crate) fn goes(&self, from: &TrafficSelector, to: &TrafficSelector) -> bool {
        let (source_port, destination_port) = self.ports.unzip();
        from.matches(self.source, self.protocol, source_port)
            && to.receives(from, self.destination, self.protocol, destination_port)
    }
}

/// Whether a packet matches any pair of selectors. It takes one pass over each side, because a
/// source that names message types is accepted wherever another is.
fn any_pair(from: &[TrafficSelector], to: &[TrafficSelector], packet: &PacketSelectors) -> bool {
    let (source_port, _) = packet.ports.unzip();
    let is_source = |s: &&TrafficSelector| s.matches(packet.source, packet.protocol, source_port);
    let mut sources = from.iter().filter(is_source);
    let is_received = |from: &TrafficSelector| to.iter().any(|to| packet.goes(from, to));
    sources.next().is_some_and(is_received)
        || sources.find(|s| s.has_ports()).is_some_and(is_received)
}

#[cfg(test)]
mod tests;
