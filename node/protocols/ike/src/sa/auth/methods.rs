//! Announced authentication methods (RFC 9593): each end announces which signatures it accepts, so
//! that a peer with several certificates presents one that fits.

use crate::{
    policy::{Connection, RemoteAuth},
    record::Negotiated,
    sa::context::notify,
    signature::AuthMethods,
    wire::{self, HEADER_LEN, NotifyType, Payload},
};

evergate_catalog::limits! {
    /// Length of an IKE_SA_INIT response that lists authentication methods, in bytes. The response
    /// cannot be fragmented; with the headers of IPv6 and UDP and the non-ESP marker, it fits the
    /// minimum MTU.
    const MAX_ANNOUNCING_RESPONSE: usize = 1228;
}

/// The notify that lists what these connections accept. There is none unless one of them takes
/// signatures: with pre-shared keys alone the peer has nothing to choose.
pub(in crate::sa) fn announcement<'a>(
    connections: impl Iterator<Item = &'a Connection>,
) -> Option<Payload> {
    let mut constraints = Vec::new();
    let mut psk = false;
    let announcing = connections.filter(|c| c.auth.send_supported_auth_methods);
    for remote in announcing.flat_map(Connection::remote_auths) {
        match remote {
            RemoteAuth::Psk => psk = true,
            RemoteAuth::Pubkey { constraint, .. } if !constraints.contains(&constraint) => {
                constraints.push(constraint);
            }
            RemoteAuth::Pubkey { .. } | RemoteAuth::Eap(_) => {}
        }
    }
    (!constraints.is_empty()).then(|| {
        let methods = AuthMethods::accepting(&constraints, psk);
        notify(NotifyType::SUPPORTED_AUTH_METHODS, methods.into_data())
    })
}

/// The notify for an IKE_SA_INIT response with these other payloads, which cannot be fragmented. If
/// the list does not fit, an empty notify promises it for IKE_INTERMEDIATE (RFC 9593 §3.1).
pub(in crate::sa) fn in_init_response<'a>(
    connections: impl Iterator<Item = &'a Connection>,
    others: &[Payload],
    may_defer: bool,
) -> Option<Payload> {
    let list = announcement(connections)?;
    let len = |payloads: &[Payload]| wire::emit_chain(payloads).1.len();
    if HEADER_LEN + len(others) + len(std::slice::from_ref(&list)) <= MAX_ANNOUNCING_RESPONSE {
        return Some(list);
    }
    may_defer.then(|| notify(NotifyType::SUPPORTED_AUTH_METHODS, Vec::new()))
}

/// Whether an IKE_SA_INIT response promises the list for IKE_INTERMEDIATE.
pub(in crate::sa) fn is_deferred(response: &[Payload]) -> bool {
    lists(response).any(<[u8]>::is_empty)
}

/// The peer's announcements: those of IKE_INTERMEDIATE so far, and those among `payloads`.
pub(in crate::sa) fn of_peer(negotiated: &Negotiated, payloads: &[Payload]) -> AuthMethods {
    let mut methods = negotiated.intermediates.peer_methods.clone();
    lists(payloads).for_each(|list| methods.add(list));
    methods
}

fn lists(payloads: &[Payload]) -> impl Iterator<Item = &[u8]> {
    payloads.iter().filter_map(|payload| match payload {
        Payload::Notify(n) if n.kind == NotifyType::SUPPORTED_AUTH_METHODS => Some(&n.data[..]),
        _ => None,
    })
}
