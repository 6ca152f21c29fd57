use super::*;
use proptest::prelude::*;

/// An IPv4 packet, or for an odd `fill` and enough bytes an IPv6 packet.
fn packet(len: usize, fill: u8) -> Vec<u8> {
    let mut bytes = vec![fill; len];
    let (first, at, told) = match fill % 2 == 1 && len >= 40 {
        true => (0x60, 4, len - 40),
        false => (0x45, 2, len),
    };
    bytes[0] = first;
    bytes[at..at + 2].copy_from_slice(&u16::try_from(told).unwrap().to_be_bytes());
    bytes
}

fn packets(lens: &[usize]) -> Vec<Vec<u8>> {
    let numbered = lens.iter().zip(0..);
    numbered.map(|(len, fill)| packet(*len, fill)).collect()
}

fn payload(offset: u16, blocks: &[&[u8]]) -> Vec<u8> {
    [&[0, 0][..], &offset.to_be_bytes(), &blocks.concat()].concat()
}

fn encode(packets: &[Vec<u8>], capacity: usize, may_fragment: bool) -> Vec<Vec<u8>> {
    let mut encoder = Encoder::default();
    let mut payloads = Vec::new();
    encoder.begin(capacity, may_fragment);
    for packet in packets {
        let mut sent = encoder.push(packet, 0);
        while sent < packet.len() {
            payloads.push(encoder.payload().to_vec());
            encoder.begin(capacity, may_fragment);
            sent += encoder.push(packet, sent);
        }
    }
    encoder.pad();
    payloads.push(encoder.payload().to_vec());
    payloads
}

/// Returns the packets that a payload yields, and how many fragments were given up.
fn decode(decoder: &mut Decoder, seq: u64, payload: &[u8]) -> (Vec<Vec<u8>>, usize) {
    let mut packets = Vec::new();
    let mut lost = 0;
    let result = decoder.decode(seq, &mut payload.to_vec(), |block| match block {
        Block::Whole(packet) => packets.push(packet.to_vec()),
        Block::Joined(packet) => packets.push(packet.to_vec()),
        Block::Lost => lost += 1,
    });
    assert_eq!(result, Ok(()));
    (packets, lost)
}

/// The packets that come out when the payloads with these indices arrive.
fn arrive(window: u8, payloads: &[Vec<u8>], order: &[usize]) -> Vec<Vec<u8>> {
    let mut decoder = Decoder::new(window);
    let each = |&at: &usize| decode(&mut decoder, at as u64 + 1, &payloads[at]).0;
    order.iter().flat_map(each).collect()
}

#[test]
fn offsets_point_at_the_next_packet() {
    let sent = packets(&[750, 750, 60, 240, 3000]);
    let payloads = encode(&sent, 1404, true);
    let offsets = payloads.iter().map(|p| u16::from_be_bytes([p[2], p[3]]));
    assert_eq!(offsets.collect::<Vec<_>>(), [0, 100, 2000, 600]);
    assert!(payloads.iter().all(|p| p.len() == 1404 && p[..2] == [0, 0]));
    assert_eq!(arrive(0, &payloads, &[0, 1, 2, 3]), sent);
}

#[test]
fn without_fragmentation_each_payload_stands_alone() {
    let sent = packets(&[300, 300, 900, 100]);
    let payloads = encode(&sent, 500, false);
    let lens: Vec<_> = payloads.iter().map(Vec::len).collect();
    assert_eq!(lens, [304, 304, 904, 500]);
    for (at, packet) in sent.iter().enumerate() {
        assert_eq!(arrive(0, &payloads, &[at]), std::slice::from_ref(packet));
    }
}

#[test]
fn a_loss_delays_no_other_packet() {
    let sent = packets(&[150, 150, 150, 150]);
    let payloads = encode(&sent, 104, true);
    // The second payload has parts of the first two packets.
    assert_eq!(arrive(16, &payloads, &[0, 2, 3, 4, 5]), sent[2..]);
}

#[test]
fn a_payload_is_awaited_as_long_as_the_window_says() {
    let sent = packets(&[200, 100, 100, 100]);
    let payloads = encode(&sent, 104, true);
    for order in [[0, 2, 3, 4, 1], [1, 2, 3, 0, 4]] {
        assert!(arrive(3, &payloads, &order).contains(&sent[0]));
    }
    assert_eq!(arrive(1, &payloads, &[0, 2, 3, 4, 1]), sent[1..]);
    assert_eq!(arrive(1, &payloads, &[1, 2, 3, 0, 4]), sent[1..]);
}

#[test]
fn a_jump_in_the_numbers_costs_only_the_packet_that_it_cuts() {
    let sent = packets(&[150]);
    let payloads = encode(&sent, 104, true);
    let mut decoder = Decoder::new(16);
    assert_eq!(decode(&mut decoder, 7, &payloads[0]), (vec![], 0));
    assert_eq!(decode(&mut decoder, 1 << 40, &payloads[0]), (vec![], 1));
    assert_eq!(decode(&mut decoder, (1 << 40) + 1, &payloads[1]), (sent, 0));
    assert_eq!(decoder.kept(), 0);
}

#[test]
fn padding_and_congestion_information_may_stand_between_fragments() {
    let sent = packet(100, 1);
    let with_congestion = [&[1, 0, 0, 97][..], &[0xff; 20], &sent[3..], &[0; 9]].concat();
    let payloads = [
        // It ends before the length is told.
        payload(0, &[&sent[..3]]),
        payload(0, &[&[0; 50]]),
        payload(0, &[]),
        with_congestion,
    ];
    for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1]] {
        assert_eq!(arrive(3, &payloads, &order), std::slice::from_ref(&sent));
    }
}

#[test]
fn an_offset_that_contradicts_the_packet_drops_only_that() {
    let cut = packet(100, 0);
    let whole = packet(30, 2);
    let mut decoder = Decoder::new(3);
    decode(&mut decoder, 1, &payload(0, &[&cut[..60]]));
    let second = payload(39, &[&cut[60..99], &whole]);
    assert_eq!(decode(&mut decoder, 2, &second), (vec![whole], 1));
}

#[test]
fn malformed_payloads_are_errors() {
    for (mut bytes, error) in [
        (vec![0, 0, 0], AggfragError::Truncated),
        (vec![1; 23], AggfragError::Truncated),
        (vec![2, 0, 0, 0], AggfragError::SubType(2)),
        (payload(0, &[&[0x50; 30]]), AggfragError::DataBlock),
        (payload(0, &[&[0x45, 0, 0, 0]]), AggfragError::DataBlock),
    ] {
        let result = Decoder::new(3).decode(1, &mut bytes, |_| panic!("a block"));
        assert_eq!(result, Err(error));
    }
}

#[test]
fn fragments_that_never_complete_take_bounded_memory() {
    let long = packet(65_535, 0);
    let mut decoder = Decoder::new(u8::MAX);
    for seq in 1..300 {
        let offset = if seq % 3 == 0 { u16::MAX } else { 0 };
        decode(&mut decoder, 2 * seq, &payload(offset, &[&long[..9000]]));
        assert!(decoder.kept() <= 128 << 10);
    }
    assert!(decoder.kept() > 100 << 10);
}

proptest! {
    #[test]
    fn every_packet_comes_out_once_in_any_order_of_arrival(
        lens in prop::collection::vec(20_usize..700, 1..12),
        capacity in 60_usize..900,
        ranks in prop::collection::vec(any::<u8>(), 255),
    ) {
        let mut sent = packets(&lens);
        let payloads = encode(&sent, capacity, true);
        prop_assert!(payloads.iter().all(|p| p.len() == capacity));
        let mut order: Vec<usize> = (0..payloads.len()).collect();
        prop_assert_eq!(&arrive(0, &payloads, &order), &sent);
        order.sort_by_key(|at| ranks[*at]);
        let mut received = arrive(u8::MAX, &payloads, &order);
        received.sort();
        sent.sort();
        prop_assert_eq!(received, sent);
    }
}
