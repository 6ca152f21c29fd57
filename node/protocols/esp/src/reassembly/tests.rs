use super::*;
use crate::{
    fragment, packet,
    transport::{TransportAddresses, restore},
};
use proptest::prelude::*;

const UDP: u8 = 17;

/// A whole packet with this payload.
fn whole(payload: &[u8], v6: bool) -> Vec<u8> {
    let (local, remote) = match v6 {
        true => ("2001:db8::2", "2001:db8::1"),
        false => ("192.0.2.2", "192.0.2.1"),
    };
    let local = local.parse().unwrap();
    let remote = remote.parse().unwrap();
    let ends = TransportAddresses {
        local,
        remote,
        local_at_peer: local,
        remote_at_peer: remote,
    };
    restore(payload, UDP, &ends, 0x28).unwrap()
}

/// Splits a packet into fragments with `size` bytes of payload.
fn cut(packet: &[u8], id: u32, size: usize) -> Vec<Vec<u8>> {
    if packet[0] >> 4 == 4 {
        let mut packet = packet.to_vec();
        packet[4..6].copy_from_slice(&u16::try_from(id).unwrap().to_be_bytes());
        return fragment::ipv4(&packet, 20 + size).unwrap();
    }
    fragment::ipv6(packet, 48 + size, id).unwrap()
}

fn add_at(
    reassembler: &mut Reassembler,
    (spi, now_ms): (u32, u64),
    packet: &[u8],
) -> (ReassemblyOutcome, usize) {
    let inner = packet::parse(packet).unwrap();
    reassembler.add(Origin::Sa(spi), packet, &inner, now_ms)
}

fn add(reassembler: &mut Reassembler, packet: &[u8]) -> ReassemblyOutcome {
    add_at(reassembler, (1, 0), packet).0
}

/// Adds fragments, of which only the last completes the packet.
fn all(reassembler: &mut Reassembler, parts: &[Vec<u8>]) -> Fragments {
    let (last, others) = parts.split_last().unwrap();
    for part in others {
        assert_eq!(add(reassembler, part), ReassemblyOutcome::Waits);
    }
    match add(reassembler, last) {
        ReassemblyOutcome::Whole(fragments) => fragments,
        other => panic!("{other:?}"),
    }
}

/// Normalises a packet for comparison by clearing the IPv4 identification and checksum.
fn essence(packet: &[u8]) -> Vec<u8> {
    let mut packet = packet.to_vec();
    if packet[0] >> 4 == 4 {
        assert_eq!(checksum::checksum(&packet[..20], 0), 0);
        packet[4..6].fill(0);
        packet[10..12].fill(0);
    }
    packet
}

#[test]
fn a_packet_is_whole_with_its_last_fragment() {
    for v6 in [false, true] {
        let packet = whole(&[7; 2500], v6);
        let parts = cut(&packet, 9, 1000);
        let mut reassembler = Reassembler::default();
        let twice = [2, 0, 0, 1].map(|n| parts[n].clone());
        let fragments = all(&mut reassembler, &twice);
        assert_eq!(essence(&fragments.join()), essence(&packet));
        assert_eq!(fragments.into_packets().collect::<Vec<_>>(), parts);
        assert!(reassembler.unfinished.is_empty());
    }
}

#[test]
fn headers_before_the_fragment_header_stay() {
    let with_options = |packet: &[u8]| {
        let mut out = [
            &packet[..40],
            &[packet[6], 0, 1, 4, 0, 0, 0, 0],
            &packet[40..],
        ]
        .concat();
        let len = u16::try_from(out.len() - 40).unwrap();
        out[4..6].copy_from_slice(&len.to_be_bytes());
        out[6] = 0;
        out
    };
    let packet = whole(&[7; 2500], true);
    let parts: Vec<_> = cut(&packet, 9, 1000)
        .iter()
        .map(|p| with_options(p))
        .collect();
    let joined = all(&mut Reassembler::default(), &parts).join();
    assert_eq!(joined, with_options(&packet));
}

#[test]
fn packets_are_told_apart_by_identification_and_origin() {
    let packet = whole(&[7; 1500], false);
    let a = cut(&packet, 1, 1000);
    let b = cut(&packet, 2, 1000);
    let mut reassembler = Reassembler::default();
    assert_eq!(add(&mut reassembler, &a[0]), ReassemblyOutcome::Waits);
    assert_eq!(add(&mut reassembler, &b[1]), ReassemblyOutcome::Waits);
    let of_another = add_at(&mut reassembler, (2, 0), &a[1]);
    assert_eq!(of_another, (ReassemblyOutcome::Waits, 0));
    assert_eq!(all(&mut reassembler, &a[1..]).first(), a[0]);
}

#[test]
fn an_overlap_ends_a_packet() {
    for v6 in [false, true] {
        let packet = whole(&[7; 2500], v6);
        let parts = cut(&packet, 9, 1000);
        let mut reassembler = Reassembler::default();
        assert_eq!(add(&mut reassembler, &parts[0]), ReassemblyOutcome::Waits);
        let across = &cut(&packet, 9, 800)[1];
        assert_eq!(add(&mut reassembler, across), ReassemblyOutcome::Lost);
        assert!(reassembler.unfinished.is_empty());
    }
}

#[test]
fn what_is_never_finished_is_given_up() {
    let packet = whole(&[7; 1500], false);
    let mut reassembler = Reassembler::default();
    let mut begin =
        |id, now_ms| add_at(&mut reassembler, (1, now_ms), &cut(&packet, id, 1000)[0]).1;
    let given_up: usize = (0..200).map(|id| begin(id, 0)).sum();
    assert_eq!(given_up, 200 - UNFINISHED);
    assert_eq!(begin(200, LIFETIME_MS + 1), UNFINISHED);
}

#[test]
fn a_packet_has_only_so_many_fragments() {
    let parts = cut(&whole(&[7; 5000], true), 9, 8);
    let mut reassembler = Reassembler::default();
    let mut outcomes = parts.iter().map(|part| add(&mut reassembler, part));
    let lost = outcomes.position(|outcome| outcome == ReassemblyOutcome::Lost);
    assert_eq!(lost, Some(MAX_FRAGMENTS));
}

proptest! {
    #[test]
    fn any_packet_comes_together(
        payload in proptest::collection::vec(any::<u8>(), 801..3000),
        eighths in 6..100usize,
        turn: usize,
        v6: bool,
    ) {
        let packet = whole(&payload, v6);
        let mut parts = cut(&packet, 9, eighths * 8);
        let turn = turn % parts.len();
        parts.rotate_left(turn);
        let joined = all(&mut Reassembler::default(), &parts).join();
        prop_assert_eq!(essence(&joined), essence(&packet));
    }

    #[test]
    fn whatever_comes_as_a_fragment_is_survived(
        changes in proptest::collection::vec((0..3usize, 0..56usize, any::<u8>()), 1..20),
        v6: bool,
    ) {
        let parts = cut(&whole(&[7; 140], v6), 9, 48);
        let mut reassembler = Reassembler::default();
        for (part, at, value) in changes {
            let mut part = parts[part].clone();
            part[at] = value;
            if packet::parse(&part).is_ok_and(|inner| inner.fragment != Fragment::No)
                && let ReassemblyOutcome::Whole(fragments) = add(&mut reassembler, &part)
            {
                prop_assert!(fragments.join().len() <= MAX_LEN);
            }
        }
    }
}
