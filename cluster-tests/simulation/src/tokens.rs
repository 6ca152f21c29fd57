//! QCD tokens (RFC 6290 §9.2): an eavesdropper who asks for those of living SAs, and the check that
//! nobody is given one.

use crate::{checks::violated, world::Datagram};
use evergate_ike::wire::{ExchangeType, Header, Message, NotifyType, Payload};
use evergate_state::State;
use std::net::IpAddr;

/// Offset of the flags in an IKE header, and the Initiator flag (RFC 7296 §3.1).
const FLAGS: usize = 19;
const INITIATOR: u8 = 0x08;

/// Copies of a rekey request: one for each other gateway, and one that swaps the roles.
pub(crate) fn misdirected(
    datagram: &Datagram,
    gateways: impl Iterator<Item = IpAddr>,
) -> Vec<Datagram> {
    let is_rekey = |h: Header| h.exchange == ExchangeType::CREATE_CHILD_SA && !h.is_response;
    if datagram.esp.is_some() || !Header::parse(&datagram.bytes).is_ok_and(is_rekey) {
        return Vec::new();
    }
    let copy_for = |gateway| {
        let mut copy = datagram.clone();
        if gateway == datagram.remote.ip() {
            copy.bytes[FLAGS] ^= INITIATOR;
        }
        copy.remote.set_ip(gateway);
        copy
    };
    gateways.map(copy_for).collect()
}

/// Checks that a message has no token in the clear for an SA of any gateway.
pub(crate) fn check(state: &State, bytes: &[u8]) {
    let is_token = |p: &Payload| matches!(p, Payload::Notify(n) if n.kind == NotifyType::QCD_TOKEN);
    let message = Message::parse(bytes).ok();
    let Some(message) = message.filter(|m| m.payloads.iter().any(is_token)) else {
        return;
    };
    let named = [message.header.initiator_spi, message.header.responder_spi];
    let mut living = state
        .sas()
        .flat_map(|r| r.pending_replacements().chain([r.id]));
    if let Some(sa) = living.find(|sa| named.contains(&sa.0)) {
        violated("no token for a living SA", &format!("IKE SA {sa}"));
    }
}
