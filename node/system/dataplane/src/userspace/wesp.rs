//! Wrapped ESP (RFC 5840): selects the plane's packets that use it, and their carrier.

use crate::{
    DatagramKind, DropReason, Encapsulation, OuterEndpoints, userspace::child::UserspaceChild,
};
use evergate_esp::{
    mtu::OuterFamily,
    wesp::{self, Carrier},
};
use std::net::IpAddr;

/// Returns the carrier for the packets of a Child SA on this path, if they are wrapped.
pub(crate) fn outbound(child: &UserspaceChild, outer: &OuterEndpoints) -> Option<Carrier> {
    child.wesp.then(|| {
        let family = OuterFamily::of(outer.remote.ip());
        match outer.encapsulation {
            Encapsulation::None => Carrier::Ip(family),
            Encapsulation::Udp | Encapsulation::Tcp(_) => Carrier::Udp(family),
        }
    })
}

/// The wrapper of a received packet, not yet checked.
#[derive(Clone, Copy)]
pub(crate) struct Wrapper {
    carrier: Carrier,
    /// The wrapper's length in bytes. If the packet is too short for a wrapper, this is the whole
    /// packet.
    pub(crate) len: usize,
}

impl Wrapper {
    /// The wrapper of a packet, or `None` if it is bare ESP.
    pub(crate) fn of(kind: DatagramKind, from: IpAddr, packet: &[u8]) -> Option<Self> {
        let carrier = match kind {
            DatagramKind::Esp => return None,
            DatagramKind::Wesp => Carrier::Ip(OuterFamily::of(from)),
            _ if wesp::is_in(packet) => Carrier::Udp(OuterFamily::of(from)),
            _ => return None,
        };
        let len = wesp::wrapper_len(carrier, packet);
        let len = len.map_or(packet.len(), |len| len.min(packet.len()));
        Some(Self { carrier, len })
    }
}

/// Returns the ESP packet within a received packet. An SA that uses WESP rejects bare ESP, which
/// would bypass the devices that inspect WESP.
pub(crate) fn unwrapped<'p>(
    child: &UserspaceChild,
    wrapper: Option<Wrapper>,
    packet: &'p mut [u8],
) -> Result<&'p mut [u8], DropReason> {
    match (child.wesp, wrapper) {
        (false, None) => Ok(packet),
        (true, Some(Wrapper { carrier, len }))
            if wesp::is_right(carrier, child.inbound.key().cipher(), packet) =>
        {
            Ok(&mut packet[len..])
        }
        _ => Err(DropReason::WespMismatch),
    }
}
