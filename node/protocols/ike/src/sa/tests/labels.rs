//! Security labels in traffic selectors (RFC 9478).

use super::{
    bench::{Packet, Pair},
    certificates::failures,
    rounds::{self, AuthKind::Psk},
};
use crate::{
    crypto,
    record::AnyPhase,
    sa::{Failure, SaCommand},
    wire::{ExchangeType, LabeledSelectors, Message, NotifyType, Payload},
};

/// Delivers everything, and adds a label to the selectors of requests or of responses.
fn settle_with_label(pair: &mut Pair, to_b: bool, label: &[u8]) {
    while let Some(packet) = pair.wire.pop_front() {
        if packet.to_b != to_b || packet.exchange() == ExchangeType::IKE_SA_INIT {
            pair.deliver(&packet);
            continue;
        }
        let record = pair.b.committed.values().next().unwrap();
        let (suite, keys) = record.phase.protection().unwrap();
        let key = if to_b { &keys.ei } else { &keys.er };
        let message = Message::parse(&packet.bytes).unwrap();
        let mut payloads = crypto::open(suite.cipher(), key, &message.protected.unwrap()).unwrap();
        for payload in &mut payloads {
            if let Payload::TsI(selectors) | Payload::TsR(selectors) = payload.clone() {
                *payload = Payload::LabeledTs(Box::new(LabeledSelectors {
                    kind: payload.kind(),
                    selectors,
                    labels: vec![label.to_vec()],
                }));
            }
        }
        let bytes = crypto::seal(suite.cipher(), key, [0xee; 8], &message.header, &payloads);
        pair.deliver(&Packet { to_b, bytes });
    }
}

#[test]
fn a_request_with_a_label_is_refused_and_the_ike_sa_stays() {
    let long = [b'x'; 300];
    let shown = "x".repeat(100);
    for (mut pair, label, shown) in [
        (Pair::new(), &b"u:r:t:s0\0"[..], "u:r:t:s0"),
        (Pair::new(), &long[..], &shown[..]),
        (rounds::pair((&[Psk, Psk], &[Psk])), &b"a\n"[..], "a\\n"),
    ] {
        pair.start();
        settle_with_label(&mut pair, true, label);
        pair.command(false, SaCommand::CreateChild("net".into()));
        settle_with_label(&mut pair, true, label);
        assert!(pair.a.children().is_empty() && pair.b.children().is_empty());
        let told = Failure::PeerRefused(NotifyType::TS_UNACCEPTABLE);
        assert_eq!(failures(&pair.a.events), [&told; 2]);
        let logged = Failure::SecurityLabel(shown.to_owned());
        assert_eq!(failures(&pair.b.events), [&logged; 2]);
    }
}

#[test]
fn a_child_sa_that_is_granted_with_a_label_is_deleted() {
    let mut pair = Pair::new();
    pair.start();
    settle_with_label(&mut pair, false, b"secret");
    assert!(pair.a.children().is_empty() && pair.b.children().is_empty());
    let logged = Failure::SecurityLabel("secret".to_owned());
    assert_eq!(failures(&pair.a.events), [&logged]);
}
