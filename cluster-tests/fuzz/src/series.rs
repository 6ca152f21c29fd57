//! Fuzzes what the data plane does with several inner packets: reassembly and coalescing.

use evergate_esp::{
    packet::{self, Fragment, InnerPacket},
    reassembly::{Origin, Reassembler, ReassemblyOutcome},
    segment::{Coalescer, Segments, complete_checksum},
};
use std::iter;

/// Treats the bytes as IP packets of one SA, one after the other.
///
/// # Panics
/// If a reassembled packet is not made of its fragments, or coalescing changes a packet.
pub(crate) fn packets(mut input: &[u8]) {
    let next = || {
        let inner = packet::parse(input).ok()?;
        Some((input.split_off(..inner.total_len)?, inner))
    };
    let packets = Vec::from_iter(iter::from_fn(next));
    reassemble(&packets);
    coalesce(&Vec::from_iter(packets.iter().filter_map(with_checksum)));
}

fn reassemble(packets: &[(&[u8], InnerPacket)]) {
    let mut reassembler = Reassembler::default();
    let mut now_ms = 0;
    for (packet, inner) in packets.iter().filter(|(_, p)| p.fragment != Fragment::No) {
        // The hop limit has no meaning for reassembly, so it can move the clock.
        now_ms += 10 * u64::from(inner.hop_limit);
        let (outcome, _) = reassembler.add(Origin::Sa(1), packet, inner, now_ms);
        let ReassemblyOutcome::Whole(fragments) = outcome else {
            continue;
        };
        let first = packet::parse(fragments.first()).expect("it was parsed before");
        let whole = fragments.join();
        let given: usize = fragments.into_packets().map(|piece| piece.len()).sum();
        assert!(whole.len() <= given, "bytes from nowhere");
        let joined = packet::parse(&whole).expect("its first fragment was parsed");
        assert_eq!(joined.total_len, whole.len());
        assert_eq!(
            joined.selectors, first.selectors,
            "the policy has judged another packet"
        );
    }
}

/// A packet that can be coalesced, with the right checksum, which a fuzzer would not find.
fn with_checksum((packet, inner): &(&[u8], InnerPacket)) -> Option<(Vec<u8>, InnerPacket)> {
    let alone = Coalescer::start(packet, inner)?;
    let mut packet = packet.to_vec();
    alone.finish(&mut packet);
    let offset = alone.kind().checksum_offset();
    complete_checksum(&mut packet, alone.upper_offset(), offset).expect("it has the field");
    Some((packet, *inner))
}

/// Coalesces as many packets as possible, and cuts the result again, as a kernel would.
fn coalesce(packets: &[(Vec<u8>, InnerPacket)]) {
    let Some(((first, inner), rest)) = packets.split_first() else {
        return;
    };
    let mut coalescer = Coalescer::start(first, inner).expect("it could be coalesced before");
    let mut large = first.clone();
    for (packet, inner) in rest {
        match coalescer.append(first, packet, inner) {
            Some(payload) => large.extend_from_slice(&packet[payload]),
            None => break,
        }
    }
    coalescer.finish(&mut large);
    let inner = packet::parse(&large).expect("our own packet");
    let segments =
        Segments::new(&large, &inner, coalescer.kind(), coalescer.size()).expect("our own packet");
    assert_eq!(segments.count(), coalescer.count());
    let upper = coalescer.upper_offset();
    for (i, (packet, inner)) in packets[..segments.count()].iter().enumerate() {
        let mut segment = vec![0; segments.len(i)];
        segments.write(i, &mut segment);
        let again = packet::parse(&segment).expect("our own packet");
        assert_eq!((again, &segment[upper..]), (*inner, &packet[upper..]));
    }
}
