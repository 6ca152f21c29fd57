//! The gateway's part: issuing tickets and accepting them (RFC 5723 §4.1, §4.3.2).

use super::{TicketError, seal, settings_digest};
use crate::{
    identity::IdPattern,
    policy::Connection,
    record::{SavedSession, TicketState},
    sa::{
        Env,
        auth::{allows, transcript},
        context::{EstablishedContext, find_notify, notify},
    },
    wire::{NotifyType, Payload},
};
use evergate_model::Endpoints;
use std::{mem::discriminant, sync::Arc};

evergate_catalog::limits! {
    /// Length of a ticket that we issue, in bytes. IKE_SESSION_RESUME cannot be fragmented, and
    /// with such a ticket it still fits the IPv6 minimum MTU.
    const MAX_ISSUED_TICKET: usize = 960;
}

/// Opens and checks the ticket of an IKE_SESSION_RESUME request. All possible checks happen here,
/// because clients answer TICKET_NACK with a full handshake.
pub(in crate::sa) fn accept_ticket<'p>(
    ticket: &[u8],
    payloads: &[Payload],
    ends: Endpoints,
    env: &Env<'p>,
) -> Result<(SavedSession, &'p Connection), TicketError> {
    let mut session = seal::open(ticket, env.tickets).ok_or(TicketError::Invalid)?;
    // Anyone may replay a used ticket, so refuse it before the settings are hashed.
    session.check_expiry(env)?;
    env.tickets.issued(session.sa).ok_or(TicketError::Spent)?;
    let issuer = session.connection(env)?;
    // Each virtual gateway may have its own copy of the connection, with its own pools.
    let candidates: Vec<&Connection> = match issuer.rounds().1 {
        1 => {
            let ids = issuer
                .remote_id
                .exact()
                .into_iter()
                .chain([&session.remote_id]);
            env.policy
                .connections
                .for_peer(ends.remote.ip(), ids)
                .collect()
        }
        // The index has only the identities of the first round.
        _ => env.policy.candidates(ends.local, ends.remote).collect(),
    };
    let connection = candidates
        .into_iter()
        .filter(|c| c.covers(ends.local.ip(), ends.remote.ip()))
        .filter(|c| !c.refuses_device(session.login.as_deref()))
        .find(|c| c.has_peers_of(issuer) || would_take_peer(c, issuer, &session))
        .filter(|c| c.session_resumption && c.has_peers_of(issuer))
        .ok_or(TicketError::OtherConnection)?;
    if connection.name != issuer.name {
        let identities = (&session.local_id, &session.remote_id);
        session.basis.settings = settings_digest(env.policy, connection, identities);
        session.connection.clone_from(&connection.name);
    }
    session.check_nat(payloads, ends)?;
    Ok((session, connection))
}

/// Whether a full handshake would give the session's peer to `other`, as far as that can be decided
/// without the peer's certificates: `other` has the issuer's trust settings, or names this very
/// peer.
fn would_take_peer(other: &Connection, issuer: &Connection, session: &SavedSession) -> bool {
    if other.rounds().1 != issuer.rounds().1 {
        return false;
    }
    let last = issuer.rounds().1 - 1;
    let pattern = other.remote_id_in(last);
    let wanted = other.remote_auth(last);
    let proved = issuer.remote_auth(last);
    let is_named = matches!(pattern, IdPattern::Exact(_));
    pattern.matches(&session.remote_id)
        && (wanted == proved || (is_named && discriminant(wanted) == discriminant(proved)))
        && other.local_id == issuer.local_id
        && allows(other, session.suite)
        && transcript::suffices(other, session.full_transcript)
}

/// Tells a client that wants a ticket with an IKE rekey to ask again on the new SA, whose keys may
/// depend on further exchanges or on a collision.
pub(in crate::sa) fn defer_ticket(payloads: &[Payload]) -> Option<Payload> {
    find_notify(payloads, NotifyType::TICKET_REQUEST)?;
    Some(notify(NotifyType::TICKET_ACK, Vec::new()))
}

impl EstablishedContext<'_, '_> {
    /// Answers the TICKET_REQUEST among these payloads, if there is one.
    pub(in crate::sa) fn answer_ticket_request(&mut self, payloads: &[Payload]) -> Option<Payload> {
        find_notify(payloads, NotifyType::TICKET_REQUEST)?;
        Some(match self.issue_ticket() {
            Some(data) => notify(NotifyType::TICKET_LT_OPAQUE, data),
            None => notify(NotifyType::TICKET_NACK, Vec::new()),
        })
    }

    /// A ticket, preceded by its lifetime (RFC 5723 §7.1). All tickets of one SA count as one.
    fn issue_ticket(&mut self) -> Option<Vec<u8>> {
        // Only the RADIUS server can decide whether a user is still authorized.
        let login = self.record.phase.login.as_ref();
        if self.record.phase.initiated || login.is_some_and(|login| login.radius.is_some()) {
            return None;
        }
        let mut session = self.save_session()?;
        // Certificates are too long for a ticket. They stay in the replicated state.
        session.proof = Arc::default();
        let ticket = seal::seal(&session, self.env.tickets)?;
        if ticket.len() > MAX_ISSUED_TICKET {
            return None;
        }
        let expires_at = session.expires_at;
        let lifetime = u32::try_from(expires_at.since(self.env.now).as_secs()).ok()?;
        self.established().resumption.as_mut()?.ticket = TicketState::Issued { expires_at };
        Some([&lifetime.to_be_bytes(), &ticket[..]].concat())
    }
}
