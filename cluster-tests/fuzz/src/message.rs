//! Fuzzes datagrams on the IKE ports: the message parser, and responses sent before an SA exists.

use crate::{allocations::within, sa::Pair};
use evergate_ike::{
    sa::{StrayRequest, answer_other_version, reported_spi},
    wire::{
        ExchangeType, GatewayIdentity, Header, MAX_INIT, Message, Notify, NotifyType, Payload,
        Protocol, emit,
    },
};

/// Allowed memory use as a multiple of the message length. A four-byte payload becomes a `Payload`,
/// and a vector may have twice the capacity it needs, plus another copy while it grows.
const EXPANSION: usize = 128;

/// Fixed allowance, because errors and empty messages also allocate.
const BASE: usize = 512;

/// Parses a datagram, and answers it as one that belongs to no SA.
///
/// # Panics
/// If emitting is not the inverse of parsing, or parsing takes more memory than the datagram
/// justifies.
pub fn message(input: &[u8]) {
    let _ = Header::parse(input);
    let parsed = within(BASE + EXPANSION * input.len(), || Message::parse(input));
    if let Ok(message) = parsed {
        inverse(&message, input);
    }
    let _ = (answer_other_version(input), reported_spi(input));
    if let Some(request) = StrayRequest::parse(input) {
        let answer = request.answer([192, 0, 2, 1].into(), &[vec![3; 32].into()]);
        assert_eq!(StrayRequest::parse(&answer), None, "an answer is answered");
    }
    redirect(input);
    let mut pair = Pair::unknown_peer();
    for demand_cookie in [true, false] {
        pair.first_message(input, demand_cookie);
    }
    if input.len() < MAX_INIT {
        pair.first_message(&presenting(input), false);
    }
}

/// Takes the input as a first message to redirect, and as the data of a redirect.
fn redirect(input: &[u8]) {
    let elsewhere = || GatewayIdentity::from_text("gateway.example");
    if let Some(response) = evergate_ike::sa::redirect_init(input, elsewhere) {
        assert!(response.len() <= input.len() && Message::parse(&response).is_ok());
    }
    if let Some((to, nonce)) = GatewayIdentity::parse(input) {
        assert_eq!(GatewayIdentity::parse(&to.emit(nonce)), Some((to, nonce)));
    }
}

/// An IKE_SESSION_RESUME request with this ticket.
fn presenting(ticket: &[u8]) -> Vec<u8> {
    let header = Header {
        initiator_spi: 1,
        responder_spi: 0,
        minor_version: 0,
        exchange: ExchangeType::IKE_SESSION_RESUME,
        from_initiator: true,
        is_response: false,
        higher_version: false,
        message_id: 0,
    };
    let ticket = Payload::Notify(Notify {
        protocol: Protocol::NONE,
        spi: Vec::new(),
        kind: NotifyType::TICKET_OPAQUE,
        data: ticket.to_vec(),
    });
    emit(&header, &[Payload::Nonce(vec![0; 32]), ticket])
}

fn inverse(message: &Message<'_>, input: &[u8]) {
    if let Some(protected) = message.protected {
        let whole = [protected.associated, protected.body].concat();
        assert_eq!(whole, input, "the parts are not the whole");
    } else if !lossy(&message.payloads) {
        let again = emit(&message.header, &message.payloads);
        assert!(again.len() <= input.len(), "longer than it came");
        assert_eq!(Message::parse(&again).as_ref(), Ok(message));
    }
}

/// Whether the parser skipped something, as RFC 7296 requires, so that the payloads cannot
/// round-trip: transforms with unknown attributes (§3.3.6) or traffic selectors of unknown types
/// (§3.13).
pub(crate) fn lossy(payloads: &[Payload]) -> bool {
    payloads.iter().any(|payload| match payload {
        Payload::Sa(list) => list
            .iter()
            .flat_map(|proposal| &proposal.transforms)
            .any(|transform| transform.unknown_attribute),
        Payload::TsI(list) | Payload::TsR(list) => list.is_empty(),
        _ => false,
    })
}
