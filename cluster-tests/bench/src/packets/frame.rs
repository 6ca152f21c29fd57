//! Ethernet frames with UDP in IPv4, and the addresses of the benchmark's network.

use std::net::{Ipv4Addr, SocketAddrV4};

/// Length of the Ethernet header.
pub(super) const ETHERNET: usize = 14;
/// Length of the Ethernet, IPv4 and UDP headers.
pub(super) const HEADERS: usize = ETHERNET + 20 + 8;
/// Destination, source and EtherType. Both gateways have this destination address on the interface
/// that faces the source.
pub(super) const LINK_HEADER: [u8; ETHERNET] = [2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 2, 8, 0];

/// The host behind the peer with this number.
pub(super) fn host_behind(peer: u16) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 20, 1, 0).to_bits() + u32::from(peer))
}

/// The outer address of the peer that an inner IPv4 packet is for.
pub(super) fn peer_of(packet: &[u8]) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::new(198, 18, packet[18], packet[19]), 4500)
}

/// Writes the headers of a datagram that fills `frame`. The UDP checksum is zero.
pub(super) fn write_headers(frame: &mut [u8], from: SocketAddrV4, to: SocketAddrV4) {
    let (link, packet) = frame.split_at_mut(ETHERNET);
    link.copy_from_slice(&LINK_HEADER);
    let length = u16::try_from(packet.len()).unwrap_or(u16::MAX);
    let [high, low] = length.to_be_bytes();
    packet[..12].copy_from_slice(&[0x45, 0, high, low, 0, 0, 0x40, 0, 64, 17, 0, 0]);
    packet[12..16].copy_from_slice(&from.ip().octets());
    packet[16..20].copy_from_slice(&to.ip().octets());
    let sum = checksum(&packet[..20]);
    packet[10..12].copy_from_slice(&sum);
    packet[20..22].copy_from_slice(&from.port().to_be_bytes());
    packet[22..24].copy_from_slice(&to.port().to_be_bytes());
    packet[24..26].copy_from_slice(&(length - 20).to_be_bytes());
    packet[26..28].fill(0);
}

/// Replaces a UDP checksum of zero by the computed one (RFC 768).
pub(super) fn write_udp_checksum(frame: &mut [u8]) {
    let packet = &mut frame[ETHERNET..];
    let covered = [&[0, 17], &packet[24..26], &packet[12..]].concat();
    let sum = Some(checksum(&covered)).filter(|sum| *sum != [0, 0]);
    packet[26..28].copy_from_slice(&sum.unwrap_or([0xff, 0xff]));
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let (words, _) = bytes.as_chunks::<2>();
    let words = words.iter().map(|word| u16::from_be_bytes(*word));
    let sum = words.fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}
