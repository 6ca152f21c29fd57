//! Inbound fragments on Child SAs whose selectors name ports (RFC 4301 §7.3).
//!
//! A first fragment is checked and delivered like any packet. Later fragments have no ports, and
//! are delivered once they have completed a packet whose first fragment came on the same SA.

use crate::{
    DropReason,
    userspace::{
        child::UserspaceChild,
        context::{BatchTime, PlaneContext},
    },
};
use evergate_esp::{
    fragment,
    packet::{Fragment, InnerPacket},
    protocol,
    reassembly::{Origin, ReassemblyOutcome},
};

/// The MTU of Ethernet, and the least one of IPv6 (RFC 8200 §5).
const USUAL_MTU: usize = 1500;
const MIN_MTU_V6: usize = 1280;

/// Whether a fragment that the selectors do not admit may belong to a packet that they do admit.
pub(super) fn may_follow(child: &UserspaceChild, inner: &InnerPacket) -> bool {
    child.has_ports
        && inner.fragment == Fragment::Later
        && child
            .inbound
            .selectors()
            .match_inbound_hosts(&inner.selectors)
}

/// Returns the fragments to deliver for a packet with this sequence number, or `None` if it is
/// delivered as it is.
pub(super) fn due(
    shared: &PlaneContext,
    child: &UserspaceChild,
    (packet, inner, is_admitted): (&[u8], &InnerPacket, bool),
    seq: u64,
    clock: &BatchTime,
) -> Option<Vec<Vec<u8>>> {
    let mut due = match inner.fragment {
        Fragment::No => return cut_again(shared, child, packet, inner, seq),
        Fragment::Later if is_admitted => return None,
        Fragment::Later => Vec::new(),
        Fragment::First => vec![packet.to_vec()],
    };
    let origin = Origin::Sa(child.spi_in);
    let (outcome, given_up) = shared
        .fragments_in
        .lock()
        .add(origin, packet, inner, clock.ms);
    shared
        .traffic
        .dropped_many(DropReason::Reassembly, given_up);
    match outcome {
        ReassemblyOutcome::Waits => {}
        ReassemblyOutcome::Lost => child.dropped(DropReason::Reassembly, &shared.traffic),
        ReassemblyOutcome::Whole(fragments) => due.extend(fragments.into_packets().skip(1)),
    }
    Some(due)
}

/// Fragments again an IPv6 datagram that the peer has reassembled in order to match its ports. No
/// router on the way to the destination would fragment it, and its source had already done so.
fn cut_again(
    shared: &PlaneContext,
    child: &UserspaceChild,
    packet: &[u8],
    inner: &InnerPacket,
    seq: u64,
) -> Option<Vec<Vec<u8>>> {
    if packet.len() <= USUAL_MTU
        || packet.len() <= shared.device_mtu(child)
        || inner.selectors.protocol == protocol::TCP
    {
        return None;
    }
    let low = u32::try_from(seq & u64::from(u32::MAX)).ok()?;
    fragment::ipv6(packet, MIN_MTU_V6, low ^ child.spi_in)
}
