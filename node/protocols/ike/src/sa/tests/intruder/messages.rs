//! The messages of the intruder. All are well formed, and each is sent in every exchange.

use super::OTHER;
use crate::{
    identity::Identity,
    sa::{auth::rounds::another, context::notify},
    wire::{ExchangeType, NotifyType, Payload},
};

/// The length of EAP's master session key, in bytes.
pub(super) const MSK_LEN: usize = 64;

const EXCHANGES: [ExchangeType; 7] = [
    ExchangeType::IKE_SA_INIT,
    ExchangeType::IKE_AUTH,
    ExchangeType::CREATE_CHILD_SA,
    ExchangeType::INFORMATIONAL,
    ExchangeType::IKE_SESSION_RESUME,
    ExchangeType::IKE_INTERMEDIATE,
    ExchangeType::IKE_FOLLOWUP_KE,
];

/// Codes (RFC 3748 §4) and types of EAP.
pub(super) const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;
const SUCCESS: u8 = 3;
const FAILURE: u8 = 4;
const IDENTITY: u8 = 1;
const NAK: u8 = 3;
const TLS: u8 = 13;
const MSCHAPV2: u8 = 26;

/// A key with which the intruder computes an AUTH payload.
#[derive(Clone, Copy, Debug)]
pub(super) enum Guess {
    /// SK_pi or SK_pr, as after an EAP method without a key (RFC 7296 §2.16).
    KeyOfSa,
    /// A master session key that was never set. HMAC pads an empty key to the same.
    Zeros,
}

#[derive(Clone, Debug)]
pub(super) enum Content {
    Payloads(Vec<Payload>),
    /// These payloads, and an AUTH payload for the identity among them, or else the peer's.
    Guessed(Vec<Payload>, Guess),
    /// The peer's own earlier message with this index, counted from the latest.
    Earlier(usize),
    /// The peer's next message, with its valid AUTH, but without announcing the round that follows.
    NextAsLast,
}

/// A message that the honest peer would not send now.
pub(super) struct Forgery {
    pub(super) name: String,
    pub(super) exchange: ExchangeType,
    pub(super) is_response: bool,
    pub(super) content: Content,
}

/// An EAP packet, whose identifier is set when it is sent.
fn eap(code: u8, data: &[u8]) -> Vec<Payload> {
    let len = u8::try_from(4 + data.len()).unwrap();
    vec![Payload::Eap([&[code, 0x77, 0, len], data].concat())]
}

/// What a message from another IKE SA can be turned into.
fn variants(payloads: &[Payload]) -> Vec<(String, Content)> {
    let mut all = vec![("unchanged".to_owned(), Content::Payloads(payloads.to_vec()))];
    let mut unproven = payloads.to_vec();
    unproven.retain(|payload| !matches!(payload, Payload::Auth(_)));
    let mut renamed = unproven.clone();
    for payload in &mut renamed {
        if let Payload::IdI(id) | Payload::IdR(id) = payload {
            *id = Identity::Fqdn(OTHER.into()).to_wire();
            break;
        }
    }
    let mut last = unproven.clone();
    last.retain(|payload| *payload != another());
    let mut bases = vec![("without AUTH", &unproven)];
    bases.extend([("renamed", &renamed), ("as the last round", &last)]);
    bases.retain(|(name, base)| *name == "without AUTH" || **base != unproven);
    for (name, base) in bases {
        if base != payloads {
            all.push((name.to_owned(), Content::Payloads(base.clone())));
        }
        for guess in [Guess::KeyOfSa, Guess::Zeros] {
            let content = Content::Guessed(base.clone(), guess);
            all.push((format!("{name}, AUTH by {guess:?}"), content));
        }
    }
    all
}

/// All forgeries. `transcript` has the payloads that the peer has sent on another IKE SA, also
/// after the authentication.
pub(super) fn all(transcript: &[Vec<Payload>], victim_is_b: bool) -> Vec<Forgery> {
    let code = if victim_is_b { RESPONSE } else { REQUEST };
    let made_up = [
        ("empty", Vec::new()),
        (
            "ticket",
            vec![notify(NotifyType::TICKET_REQUEST, Vec::new())],
        ),
        ("EAP success", eap(SUCCESS, &[])),
        ("EAP failure", eap(FAILURE, &[])),
        (
            "EAP identity",
            eap(code, &[&[IDENTITY], OTHER.as_bytes()].concat()),
        ),
        ("EAP nak for TLS", eap(code, &[NAK, TLS])),
        ("EAP nak for MSCHAPv2", eap(code, &[NAK, MSCHAPV2])),
        ("MSCHAPv2 success", eap(code, &[MSCHAPV2, 3])),
        ("MSCHAPv2 failure", eap(code, &[MSCHAPV2, 4])),
        ("TLS acknowledgement", eap(code, &[TLS, 0])),
    ];
    let made_up = made_up.map(|(name, payloads)| (name.to_owned(), Content::Payloads(payloads)));
    let mut contents = Vec::from(made_up);
    contents.push(("next message as the last".to_owned(), Content::NextAsLast));
    contents.extend((0..2).map(|n| (format!("own message -{n}"), Content::Earlier(n))));
    for (n, payloads) in transcript.iter().enumerate() {
        let named = |(name, content)| (format!("message {n} {name}"), content);
        contents.extend(variants(payloads).into_iter().map(named));
    }
    let mut all = Vec::new();
    for (name, content) in contents {
        for exchange in EXCHANGES {
            all.extend([false, true].map(|is_response| Forgery {
                name: format!("{exchange:?} (response: {is_response}): {name}"),
                exchange,
                is_response,
                content: content.clone(),
            }));
        }
    }
    all
}
