//! Seeds of the target `unauthenticated`.

use super::content;
use crate::unauthenticated::{POLICIES, op, start};
use evergate_ike::wire::{AuthMethod, Message, Payload, PayloadType, emit_chain, parse_chain};

/// For each setup its handshake, with the plaintext of every whole message in the input: as it is,
/// and with a certificate. And fragments beyond each limit of reassembly.
pub(super) fn all() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (setup, policies) in (0..).zip(POLICIES.iter()) {
        let mut plain = vec![setup, 0x12];
        let mut certified = vec![setup, 0];
        let mut pair = start(policies);
        // A RADIUS server that never decides would keep some conversations going.
        for _ in 0..20 {
            let Some(packet) = pair.wire.pop_front() else {
                break;
            };
            let message = Message::parse(&packet.bytes).expect("our own message");
            let is_whole = message.protected.is_some_and(|p| p.fragment.is_none());
            match content(&pair, &packet.bytes).filter(|_| is_whole) {
                Some(opened) => {
                    let (&[_, exchange, id, first], content) =
                        opened.split_first_chunk().expect("its head");
                    let head = [packet.to_b.into(), exchange, id];
                    let first = PayloadType(first);
                    plain.extend(said(head, first, content));
                    let (first, content) = with_certificate(first, content);
                    certified.extend(said(head, first, &content));
                }
                None => {
                    plain.push(op::DELIVER);
                    certified.push(op::DELIVER);
                }
            }
            pair.deliver(&packet);
        }
        seeds.extend([plain, certified]);
    }
    let too_long = (1..=4).map(|number| fragment(1, number, u8::MAX));
    let too_many = (0..20).map(|n| fragment(8 * n + 6, 1, 0));
    for fragments in [Vec::from_iter(too_long), Vec::from_iter(too_many)] {
        seeds.push([vec![0, 0, op::DELIVER], fragments.concat()].concat());
    }
    seeds
}

/// One of four fragments of the request that a half-open SA expects, with nothing but zeros.
fn fragment(exchange: u8, number: u8, fill: u8) -> [u8; 10] {
    [op::FRAGMENT, number, 4, fill, 1, exchange, 0, 0, 0, 0]
}

/// The events that replace the oldest message in flight by this one.
fn said(head: [u8; 3], first: PayloadType, content: &[u8]) -> Vec<u8> {
    let len = u16::try_from(content.len()).expect("a short message");
    let ops = [op::DROP, op::SAY];
    [&ops[..], &head, &[first.0], &len.to_le_bytes(), content].concat()
}

/// The payloads with a certificate, and with an AUTH that claims to be its signature.
fn with_certificate(first: PayloadType, content: &[u8]) -> (PayloadType, Vec<u8>) {
    let mut payloads = parse_chain(first, content).expect("our own payloads");
    for payload in &mut payloads {
        if let Payload::Auth(auth) = payload {
            auth.method = AuthMethod::ECDSA_256;
        }
    }
    payloads.push(Payload::Cert {
        encoding: 4,
        data: include_bytes!("../../trust/root.der").to_vec(),
    });
    emit_chain(&payloads)
}
