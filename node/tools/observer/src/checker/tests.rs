use super::*;

/// An Ethernet frame with an IPv4 packet.
fn ipv4(src: [u8; 4], dst: [u8; 4], protocol: u8, id: u16, fragment: u16, data: &[u8]) -> Vec<u8> {
    let mut frame = vec![0; 12];
    frame.extend([0x08, 0x00, 0x45, 0]);
    frame.extend(u16::try_from(20 + data.len()).unwrap().to_be_bytes());
    frame.extend(id.to_be_bytes());
    frame.extend(fragment.to_be_bytes());
    frame.extend([64, protocol, 0, 0]);
    frame.extend(src);
    frame.extend(dst);
    frame.extend(data);
    frame
}

const A: [u8; 4] = [192, 0, 2, 1];
const B: [u8; 4] = [192, 0, 2, 2];

fn udp(port: u16, data: &[u8]) -> Vec<u8> {
    let mut out = port.to_be_bytes().to_vec();
    out.extend(port.to_be_bytes());
    out.extend(u16::try_from(8 + data.len()).unwrap().to_be_bytes());
    out.extend([0, 0]);
    out.extend(data);
    out
}

fn esp(sequence: u32, iv: u64, data: &[u8]) -> Vec<u8> {
    let mut out = 0xc0ff_ee01_u32.to_be_bytes().to_vec();
    out.extend(sequence.to_be_bytes());
    out.extend(iv.to_be_bytes());
    out.extend(data);
    out
}

fn ike(exchange: u8, flags: u8, id: u32, next_in_sk: u8, iv: u64, data: &[u8]) -> Vec<u8> {
    let mut out = vec![1; 16];
    out.extend([46, 0x20, exchange, flags]);
    out.extend(id.to_be_bytes());
    out.extend(
        u32::try_from(28 + 4 + 8 + data.len())
            .unwrap()
            .to_be_bytes(),
    );
    out.extend([next_in_sk, 0]);
    out.extend(u16::try_from(12 + data.len()).unwrap().to_be_bytes());
    out.extend(iv.to_be_bytes());
    out.extend(data);
    out
}

fn check(frames: &[Vec<u8>]) -> Findings {
    let mut checker = Checker::default();
    for frame in frames {
        checker.frame(0, frame);
    }
    checker.findings()
}

/// Whether frames were checked and nothing was found in them.
fn is_clean(found: &Findings) -> bool {
    let violations = [
        &found.iv_reuse,
        &found.sequence_reuse,
        &found.changed_retransmissions,
        &found.leaks,
    ];
    found.frames_checked > 0 && found.malformed == 0 && violations.iter().all(|v| v.is_empty())
}

#[test]
fn a_planted_iv_reuse_in_esp_is_found() {
    let plain = |esp: &[u8]| ipv4(A, B, 50, 0, 0, esp);
    let wrapped = |esp: &[u8]| ipv4(A, B, 17, 0, 0, &udp(4500, esp));
    for wrap in [&plain as &dyn Fn(&[u8]) -> Vec<u8>, &wrapped] {
        let good = [
            wrap(&esp(1, 1, b"one")),
            wrap(&esp(2, 2, b"two")),
            wrap(&esp(1, 1, b"one")),
        ];
        assert!(is_clean(&check(&good)));
        let bad = [wrap(&esp(1, 1, b"one")), wrap(&esp(9, 1, b"two"))];
        assert_eq!(check(&bad).iv_reuse.len(), 1);
        assert!(!is_clean(&check(&bad)));
        let bad = [wrap(&esp(1, 1, b"one")), wrap(&esp(1, 2, b"one"))];
        assert_eq!(check(&bad).sequence_reuse.len(), 1);
    }
}

#[test]
fn a_planted_iv_reuse_is_found_whatever_the_length_of_the_iv() {
    // CBC: 16 bytes of IV, the first eight of which are enough.
    let cbc = |sequence, iv: [u64; 2], data: &[u8]| {
        let text = [&iv[1].to_be_bytes(), data].concat();
        ipv4(A, B, 50, 0, 0, &esp(sequence, iv[0], &text))
    };
    let good = [cbc(1, [5, 6], b"one"), cbc(2, [7, 6], b"two")];
    assert!(is_clean(&check(&good)));
    let bad = [cbc(1, [5, 6], b"one"), cbc(2, [5, 6], b"two")];
    assert_eq!(check(&bad).iv_reuse.len(), 1);
    // Implicit: the sequence number is the IV, and what follows is ciphertext.
    let implicit = |sequence: u32, data: &[u8]| {
        let head = [&0xc0ff_ee01_u32.to_be_bytes(), &sequence.to_be_bytes()[..]].concat();
        ipv4(A, B, 50, 0, 0, &[&head, data].concat())
    };
    let good = [implicit(1, b"first one"), implicit(2, b"second one")];
    assert!(is_clean(&check(&good)));
    let bad = [implicit(1, b"first one"), implicit(1, b"second one")];
    assert_eq!(check(&bad).sequence_reuse.len(), 1);
}

#[test]
fn directions_and_spis_have_their_own_ivs() {
    let there = ipv4(A, B, 50, 0, 0, &esp(1, 1, b"one"));
    let back = ipv4(B, A, 50, 0, 0, &esp(1, 1, b"two"));
    assert!(is_clean(&check(&[there, back])));
}

#[test]
fn a_planted_iv_reuse_in_ike_is_found() {
    let send = |message: &[u8]| {
        let mut data = vec![0; 4];
        data.extend(message);
        ipv4(A, B, 17, 0, 0, &udp(4500, &data))
    };
    let first = ike(36, 0x08, 5, 33, 7, b"request");
    assert!(is_clean(&check(&[send(&first), send(&first)])));
    let again = ike(36, 0x08, 6, 33, 7, b"another");
    assert_eq!(check(&[send(&first), send(&again)]).iv_reuse.len(), 1);
    let changed = ike(36, 0x08, 5, 33, 8, b"request");
    let found = check(&[send(&first), send(&changed)]);
    assert_eq!(
        (found.iv_reuse.len(), found.changed_retransmissions.len()),
        (0, 1)
    );
}

#[test]
fn an_empty_informational_may_be_sealed_afresh_but_not_under_an_old_iv() {
    let send = |message: &[u8]| ipv4(A, B, 17, 0, 0, &udp(500, message));
    let fresh = [
        send(&ike(37, 0x20, 5, 0, 7, b"tag-1")),
        send(&ike(37, 0x20, 5, 0, 8, b"tag-2")),
    ];
    assert!(is_clean(&check(&fresh)));
    let stale = [
        send(&ike(37, 0x20, 5, 0, 7, b"tag-1")),
        send(&ike(37, 0x20, 5, 0, 7, b"tag-2")),
    ];
    assert_eq!(check(&stale).iv_reuse.len(), 1);
}

#[test]
fn fragments_are_put_together_before_they_are_checked() {
    let whole = esp(1, 1, &[7; 48]);
    let parts = |whole: &[u8], id| {
        vec![
            ipv4(A, B, 50, id, 0x2000, &whole[..32]),
            ipv4(A, B, 50, id, 4, &whole[32..]),
        ]
    };
    let mut frames = parts(&whole, 1);
    frames.extend(parts(&esp(2, 1, &[8; 48]), 2));
    let found = check(&frames);
    assert_eq!((found.fragments, found.iv_reuse.len()), (4, 1));
}

#[test]
fn neither_encapsulation_nor_another_number_excuses_an_iv() {
    let first = ipv4(A, B, 50, 0, 0, &esp(1, 1, b"one"));
    let wrapped = ipv4(A, B, 17, 0, 0, &udp(4500, &esp(1, 1, b"two")));
    let next = ipv4(A, B, 50, 0, 0, &esp(2, 1, b"one"));
    for other in [wrapped, next] {
        assert_eq!(check(&[first.clone(), other]).iv_reuse.len(), 1);
    }
}

/// An IKE message in UDP.
fn ike_on(port: u16, message: &[u8]) -> Vec<u8> {
    let marker: &[u8] = if port == 4500 { &[0; 4] } else { &[] };
    ipv4(A, B, 17, 0, 0, &udp(port, &[marker, message].concat()))
}

#[test]
fn an_end_of_an_ike_sa_has_the_same_ivs_on_both_ports_and_in_fragments() {
    let reused = |frames: [Vec<u8>; 2]| check(&frames).iv_reuse.len();
    let request = ike(36, 0x08, 5, 33, 7, b"request");
    let another = ike(36, 0x08, 6, 33, 7, b"another");
    assert_eq!(reused([ike_on(500, &request), ike_on(4500, &another)]), 1);
    let response = ike(36, 0x20, 5, 33, 7, b"response");
    assert_eq!(reused([ike_on(500, &request), ike_on(500, &response)]), 0);
    // The fragment number and total precede the IV, which is 9.
    let fragment = |number: u64, text: &[u8]| {
        let rest = [&[0, 0, 0, 9], text].concat();
        let mut message = ike(35, 0x08, 1, 0, number << 48 | 2 << 32, &rest);
        message[16] = 53;
        ike_on(4500, &message)
    };
    assert_eq!(reused([fragment(1, b"x"), fragment(2, b"y")]), 1);
}

#[test]
fn who_begins_an_ike_sa_is_counted_once() {
    let first = |spi, flags| {
        let mut message = ike(34, flags, 0, 0, 1, b"");
        (message[0], message[16]) = (spi, 33);
        ike_on(500, &message)
    };
    let frames = [
        first(1, 0x08),
        first(1, 0x08),
        first(1, 0x20),
        first(2, 0x08),
    ];
    let found = check(&frames);
    assert_eq!(
        (found.begun.len(), found.malformed, found.others),
        (2, 0, 0)
    );
}

#[test]
fn what_is_in_the_clear_is_found() {
    let frame = ipv4(
        [10, 10, 1, 1],
        [10, 10, 2, 10],
        17,
        0,
        0,
        &udp(7000, b"hello"),
    );
    let mut inner = frame[14..].to_vec();
    let sum = !checksum(&inner[..20]);
    inner[10..12].copy_from_slice(&sum.to_be_bytes());
    let mut arp = [&frame[..12], &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1], &[2; 6]].concat();
    arp.extend([10, 10, 1, 1, 0, 0, 0, 0, 0, 0, 192, 0, 2, 2]);
    let unreachable = [&[3, 3, 0, 0, 0, 0, 0, 0], &inner[..]].concat();
    for leak in [
        frame,
        arp,
        ipv4(A, B, 4, 0, 0, &inner),
        ipv4(A, B, 50, 0, 0, &esp(1, 1, &inner)),
        ipv4(A, B, 1, 0, 0, &unreachable),
        ipv4(A, B, 50, 0, 0, &esp(1, 1, MARKER)),
    ] {
        let found = check(std::slice::from_ref(&leak));
        assert_eq!(found.leaks.len(), 1, "{leak:02x?}");
    }
}

#[test]
fn what_cannot_be_judged_is_counted() {
    let whole = ipv4(A, B, 50, 0, 0, &esp(1, 1, b"text"));
    let mut unknown = whole.clone();
    unknown[12..14].copy_from_slice(&[0x88, 0xcc]);
    let short = ike(36, 0x08, 5, 33, 7, b"request");
    for frame in [
        unknown,
        ipv4(A, B, 17, 0, 0, &udp(53, b"what is this")),
        ipv4(A, B, 6, 0, 0, &[0; 20]),
        ipv4(A, B, 50, 0, 0, &[1, 2, 3]),
        ike_on(500, &short[..30]),
    ] {
        let found = check(std::slice::from_ref(&frame));
        assert_eq!(found.malformed + found.others, 1, "{frame:02x?}");
    }
    for cut in 0..whole.len() {
        assert_eq!(check(&[whole[..cut].to_vec()]).malformed, 1, "{cut}");
    }
    let keepalive = ipv4(A, B, 17, 0, 0, &udp(4500, &[0xff]));
    let found = check(&[keepalive, whole]);
    assert_eq!((found.malformed, found.others, found.esp_plain), (0, 0, 1));
}

#[test]
fn hostile_hosts_are_left_aside() {
    let mut checker = Checker::new([IpAddr::from(A)]);
    checker.frame(0, &ipv4(A, B, 50, 0, 0, &esp(1, 1, b"one")));
    checker.frame(0, &ipv4(A, B, 50, 0, 0, &esp(1, 1, b"two")));
    assert!(is_clean(&checker.findings()));
}
