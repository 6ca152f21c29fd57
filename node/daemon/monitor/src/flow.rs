//! Matches inner packets with Child SAs.

use evergate_host::packet_path::Packet;
use evergate_ike::record::ChildRecord;
use evergate_model::{InterfaceId, selector::TrafficSelector};
use std::{
    cmp::Reverse,
    net::{IpAddr, SocketAddr},
};

/// An inner packet, seen from a tunnel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flow {
    pub(crate) packet: Packet,
    /// Whether the packet comes out of the tunnel.
    pub(crate) is_inbound: bool,
    /// The tunnel interface, for a route-based tunnel.
    pub(crate) interface: Option<InterfaceId>,
}

impl Flow {
    /// The end on the peer's side.
    pub(crate) fn remote(&self) -> SocketAddr {
        if self.is_inbound {
            self.packet.source
        } else {
            self.packet.destination
        }
    }

    /// The end on this side.
    pub(crate) fn local(&self) -> SocketAddr {
        if self.is_inbound {
            self.packet.destination
        } else {
            self.packet.source
        }
    }

    /// How closely a Child SA's peer has the remote end, if it has it. Greater is closer.
    pub(crate) fn closeness(&self, child: &ChildRecord) -> Option<(IpAddr, Reverse<IpAddr>)> {
        let all = child.remote_ts.iter().filter(|selector| {
            child.interface == self.interface && self.is_within(self.remote(), selector)
        });
        all.map(|selector| (selector.start, Reverse(selector.end)))
            .max()
    }

    /// Whether both ends are within a Child SA's selectors.
    pub(crate) fn fits(&self, child: &ChildRecord) -> bool {
        self.closeness(child).is_some()
            && child
                .local_ts
                .iter()
                .any(|selector| self.is_within(self.local(), selector))
    }

    fn is_within(&self, end: SocketAddr, selector: &TrafficSelector) -> bool {
        // The type of an ICMP message stands for its port (RFC 4301 §4.4.1.1).
        let port = if self.packet.is_icmp() {
            u16::from(self.packet.flags) << 8
        } else {
            end.port()
        };
        selector.matches(end.ip(), self.packet.protocol, Some(port))
    }
}
