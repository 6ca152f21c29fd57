//! A translated packet must equal the packet that is built with the other address.

use super::*;
use crate::{checksum::checksum, fragment};
use evergate_model::alias::Alias;
use proptest::prelude::*;

/// Our host, the peer's host and its alias.
const V4: [&str; 3] = ["192.168.1.9", "10.0.0.5", "100.64.1.5"];
const V6: [&str; 3] = ["fd00:2::9", "fd00:1::5", "fd64:9::5"];

fn aliases() -> Aliases {
    let mut all = Aliases::default();
    for (real, alias) in [
        ("10.0.0.0/24", "100.64.1.0/24"),
        ("fd00:1::/64", "fd64:9::/64"),
    ] {
        let (real, alias) = (real.parse().unwrap(), alias.parse().unwrap());
        all.add(Alias { real, alias }).unwrap();
    }
    all
}

fn octets(address: &str) -> Vec<u8> {
    match address.parse().unwrap() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// A packet whose checksums are computed afresh. `at` is that of the upper layer.
fn build(from: &str, to: &str, (upper, at): (u8, usize), payload: &[u8]) -> Vec<u8> {
    let addresses = [octets(from), octets(to)].concat();
    let len = u16::try_from(payload.len()).unwrap();
    let mut payload = payload.to_vec();
    payload[at..at + 2].fill(0);
    let pseudo = match upper {
        packet::ICMP => 0,
        _ => u64::from(sum(&addresses)) + u64::from(upper) + u64::from(len),
    };
    let check = match checksum(&payload, pseudo) {
        0 if upper == protocol::UDP => 0xffff,
        check => check,
    };
    payload[at..at + 2].copy_from_slice(&check.to_be_bytes());
    if addresses.len() > 8 {
        let [high, low] = len.to_be_bytes();
        return [
            &[0x60, 0, 0, 0, high, low, upper, 64][..],
            &addresses,
            &payload,
        ]
        .concat();
    }
    let [high, low] = (len + 20).to_be_bytes();
    let mut header = [
        &[0x45, 0, high, low, 0, 7, 0, 0, 64, upper, 0, 0][..],
        &addresses,
    ]
    .concat();
    let check = checksum(&header, 0);
    header[10..12].copy_from_slice(&check.to_be_bytes());
    [header, payload].concat()
}

fn translated(mut packet: Vec<u8>, end: PeerEnd) -> Vec<u8> {
    translate(&mut packet, end, &aliases());
    packet
}

const TCP: (u8, usize) = (protocol::TCP, 16);
const UDP: (u8, usize) = (protocol::UDP, 6);

/// An error about the first bytes of a packet.
fn error(from: &str, to: &str, about: &[u8], quoted: usize) -> Vec<u8> {
    let (upper, kind) = match from.contains(':') {
        true => (packet::ICMPV6, 1),
        false => (packet::ICMP, 3),
    };
    let message = [
        &[kind, 3, 0, 0, 0, 0, 0, 0],
        &about[..quoted.min(about.len())],
    ]
    .concat();
    build(from, to, (upper, 2), &message)
}

proptest! {
    #[test]
    fn whole_packets_are_translated_both_ways(data in prop::collection::vec(any::<u8>(), 20..99)) {
        for [ours, real, alias] in [V4, V6] {
            for upper in [TCP, UDP, (packet::DCCP, 6)] {
                let sent = translated(build(ours, alias, upper, &data), PeerEnd::Destination);
                prop_assert_eq!(sent, build(ours, real, upper, &data));
                let received = translated(build(real, ours, upper, &data), PeerEnd::Source);
                prop_assert_eq!(received, build(alias, ours, upper, &data));
            }
        }
    }

    #[test]
    fn errors_are_translated_with_their_quotes(
        data in prop::collection::vec(any::<u8>(), 20..99),
        // A checksum of which only one byte is quoted stays as it is.
        quoted in (24..75_usize).prop_map(|words| 2 * words),
    ) {
        for ([ours, real, alias], router) in [(V4, "192.0.2.1"), (V6, "2001:db8::1")] {
            for upper in [TCP, UDP] {
                let about = |from, to| build(from, to, upper, &data);
                for (sender, seen) in [(real, alias), (router, router)] {
                    let received = error(sender, ours, &about(ours, real), quoted);
                    let expected = error(seen, ours, &about(ours, alias), quoted);
                    prop_assert_eq!(translated(received, PeerEnd::Source), expected);
                }
                let sent = error(ours, alias, &about(alias, ours), quoted);
                let expected = error(ours, real, &about(real, ours), quoted);
                prop_assert_eq!(translated(sent, PeerEnd::Destination), expected);
            }
        }
    }

    #[test]
    fn damaged_errors_cause_no_panic(at in 0..120_usize, byte: u8, quoted in 0..70_usize) {
        for [ours, real, _] in [V4, V6] {
            let mut packet = error(real, ours, &build(ours, real, TCP, &[1; 30]), quoted);
            let len = packet.len();
            packet[at % len] = byte;
            prop_assert_eq!(translated(packet, PeerEnd::Source).len(), len);
        }
    }
}

#[test]
fn fragments_are_translated_one_by_one() {
    for [ours, real, alias] in [V4, V6] {
        let cut = |to: &str| {
            let whole = build(ours, to, UDP, &[7; 3000]);
            match to.contains(':') {
                true => fragment::ipv6(&whole, 1280, 1).unwrap(),
                false => Vec::from_iter(fragment::ipv4(&whole, 1280).unwrap()),
            }
        };
        let sent = cut(alias).into_iter();
        let sent = Vec::from_iter(sent.map(|one| translated(one, PeerEnd::Destination)));
        assert_eq!(sent, cut(real));
    }
}

#[test]
fn a_udp_checksum_is_neither_made_up_nor_lost() {
    let [ours, real, alias] = V4;
    let without = |from| {
        let mut packet = build(from, ours, UDP, &[1; 12]);
        packet[26..28].fill(0);
        packet
    };
    assert_eq!(translated(without(real), PeerEnd::Source), without(alias));
    for word in 0..=u16::MAX {
        let data = [&[1; 8][..], &word.to_be_bytes()].concat();
        let expected = build(alias, ours, UDP, &data);
        if expected[26..28] == [0xff, 0xff] {
            return assert_eq!(
                translated(build(real, ours, UDP, &data), PeerEnd::Source),
                expected
            );
        }
    }
    panic!("no datagram has a sum of zero");
}
