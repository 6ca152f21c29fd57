//! The gateway's part: issuing tickets and accepting them (RFC 5723 §4.1, §4.3.2).

use super::{TicketError, seal, settings_digest};
use crate::{
    policy::Connection,
    record::{SavedSession, TicketState},
    sa::{
        Env,
        context::{EstablishedContext, find_notify, notify},
    },
    wire::{NotifyType, Payload},
};
use evergate_model::Endpoints;

/// Maximum length of our tickets. IKE_SESSION_RESUME cannot be fragmented, and with such a ticket
/// it still fits the IPv6 minimum MTU.
const MAX_ISSUED_TICKET: usize = 960;

/// Opens and checks the ticket of an IKE_SESSION_RESUME request. Whatever can be refused is refused
/// here, because clients answer TICKET_NACK with a full handshake.
pub(in crate::sa) fn accept_ticket<'p>(
    ticket: &[u8],
    payloads: &[Payload],
    ends: Endpoints,
    env: &Env<'p>,
) -> Result<(SavedSession, &'p Connection), TicketError> {
    let mut session = seal::open(ticket, env.tickets).ok_or(TicketError::Invalid)?;
    let mut connection = session.connection(env)?;
    env.tickets.issued(session.sa).ok_or(TicketError::Spent)?;
    if !connection.covers(ends.local.ip(), ends.remote.ip()) {
        // Each virtual gateway may have its own copy of the connection, with its own pools.
        let mut candidates = env.policy.candidates(ends.local, ends.remote);
        connection = candidates
            .find(|c| c.remote_id.matches(&session.remote_id))
            .filter(|c| c.session_resumption && c.has_peers_of(connection))
            .ok_or(TicketError::Addresses)?;
        let identities = (&session.local_id, &session.remote_id);
        session.basis.settings = settings_digest(env.policy, connection, identities);
        session.connection.clone_from(&connection.name);
    }
    session.check_nat(payloads, ends)?;
    Ok((session, connection))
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
        if self.record.phase.initiated {
            return None;
        }
        let mut session = self.save_session()?;
        // Certificates are too long for a ticket. They stay in the replicated state.
        session.basis.certificates.paths.clear();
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
