//! Downgrade prevention (draft-ietf-ipsecme-ikev2-downgrade-prevention-08).
//!
//! In plain IKEv2 each end authenticates only the IKE_SA_INIT message that it sent. An attacker who
//! can forge the initiator's AUTH and break the weakest key exchange can therefore remove the
//! stronger ones from the offer. With this extension, each AUTH covers both messages.

use crate::{
    policy::{Connection, DowngradePrevention},
    record::{Negotiated, Role},
    sa::context::{find_notify, notify},
    wire::{Message, NotifyType, Payload},
};

/// Separates these octets from plain ones, which start with a non-zero SPI (§6).
const ZERO_PREFIX: [u8; 8] = [0; 8];

/// The notify for a connection's IKE_SA_INIT. A responder sends it even if the request has none, or
/// an attacker could remove it from the request unnoticed (§6).
pub(in crate::sa) fn announcement(connection: &Connection) -> Option<Payload> {
    (connection.auth.downgrade_prevention != DowngradePrevention::No)
        .then(|| notify(NotifyType::IKE_SA_INIT_FULL_TRANSCRIPT_AUTH, Vec::new()))
}

/// Whether both ends announced the extension. The message that we sent decides, since the policy
/// may have changed by now.
pub(in crate::sa) fn is_agreed(sent: &[u8], received: &[Payload]) -> bool {
    let announces = |payloads: &[Payload]| {
        find_notify(payloads, NotifyType::IKE_SA_INIT_FULL_TRANSCRIPT_AUTH).is_some()
    };
    announces(received) && Message::parse(sent).is_ok_and(|sent| announces(&sent.payloads))
}

/// Whether a connection accepts an SA with or without the extension (§8).
pub(in crate::sa) fn suffices(connection: &Connection, full_transcript: bool) -> bool {
    full_transcript || connection.auth.downgrade_prevention != DowngradePrevention::Require
}

/// The IKE_SA_INIT messages as an end's AUTH covers them (§6, RFC 7296 §2.15).
pub(super) fn signed_by(signer: Role, negotiated: &Negotiated) -> Vec<u8> {
    let (sent, received) = match signer {
        Role::Initiator => (&negotiated.init_request, &negotiated.init_response),
        Role::Responder => (&negotiated.init_response, &negotiated.init_request),
    };
    match negotiated.full_transcript {
        true => [&ZERO_PREFIX[..], received, sent].concat(),
        false => sent.clone(),
    }
}
