//! The offload header before each TUN packet (`struct virtio_net_hdr`), which describes the work
//! left to the device.

use evergate_esp::segment::{Coalescer, GsoKind};

/// The header's length in bytes.
pub(crate) const LEN: usize = 10;

const NEEDS_CSUM: u8 = 1;
const GSO_NONE: u8 = 0;
const GSO_TCPV4: u8 = 1;
const GSO_TCPV6: u8 = 4;
const GSO_UDP_L4: u8 = 5;
/// A flag on the GSO type: segments after the first are marked differently. We do not advertise
/// support for it.
const GSO_ECN: u8 = 0x80;

/// The work that the kernel offloaded to us for a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TunOffload {
    /// Nothing.
    Nothing,
    /// Compute the checksum from `start` on, and store it `offset` bytes after `start`.
    Checksum {
        /// Start of the checksummed bytes.
        start: usize,
        /// Position of the checksum field, relative to `start`.
        offset: usize,
    },
    /// Split the packet into segments with this payload size.
    Segments(GsoKind, usize),
}

/// Parses a header, which is in host byte order. `None` if it requests an offload that we did not
/// advertise.
pub(crate) fn parse(header: &[u8; LEN]) -> Option<TunOffload> {
    let number = |at: usize| usize::from(u16::from_ne_bytes([header[at], header[at + 1]]));
    let checksum = header[0] & NEEDS_CSUM != 0;
    match header[1] & !GSO_ECN {
        GSO_NONE if checksum => Some(TunOffload::Checksum {
            start: number(6),
            offset: number(8),
        }),
        GSO_NONE => Some(TunOffload::Nothing),
        GSO_TCPV4 | GSO_TCPV6 if checksum => Some(TunOffload::Segments(GsoKind::Tcp, number(4))),
        GSO_UDP_L4 if checksum => Some(TunOffload::Segments(GsoKind::Udp, number(4))),
        _ => None,
    }
}

/// Builds the header for a coalesced packet that we write.
pub(crate) fn gso_header(large: &Coalescer, ipv4: bool) -> [u8; LEN] {
    let mut header = [0; LEN];
    let mut put = |at: usize, value: usize| {
        let value = u16::try_from(value).unwrap_or(u16::MAX);
        header[at..at + 2].copy_from_slice(&value.to_ne_bytes());
    };
    put(2, large.header_len());
    put(4, large.size());
    put(6, large.upper_offset());
    put(8, large.kind().checksum_offset());
    header[0] = NEEDS_CSUM;
    header[1] = match (large.kind(), ipv4) {
        (GsoKind::Tcp, true) => GSO_TCPV4,
        (GsoKind::Tcp, false) => GSO_TCPV6,
        (GsoKind::Udp, _) => GSO_UDP_L4,
    };
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(flags: u8, gso: u8, rest: [u16; 4]) -> [u8; LEN] {
        let mut header = [0; LEN];
        (header[0], header[1]) = (flags, gso);
        for (to, value) in header[2..].as_chunks_mut().0.iter_mut().zip(rest) {
            *to = value.to_ne_bytes();
        }
        header
    }

    #[test]
    fn what_was_left_to_us_is_understood() {
        let parse = |flags, gso| parse(&header(flags, gso, [52, 1348, 20, 16]));
        assert_eq!(parse(0, 0), Some(TunOffload::Nothing));
        let start = 20;
        let offset = 16;
        assert_eq!(parse(1, 0), Some(TunOffload::Checksum { start, offset }));
        for gso in [1, 4, 0x81] {
            assert_eq!(
                parse(1, gso),
                Some(TunOffload::Segments(GsoKind::Tcp, 1348))
            );
        }
        assert_eq!(parse(1, 5), Some(TunOffload::Segments(GsoKind::Udp, 1348)));
        for (flags, gso) in [(0, 1), (0, 4), (0, 5), (1, 3), (1, 7)] {
            assert_eq!(parse(flags, gso), None);
        }
    }
}
