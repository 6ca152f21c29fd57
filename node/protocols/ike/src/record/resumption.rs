//! The state of session resumption (RFC 5723).

use super::{AnyPhase, Established, Login, Phase, Proof, Record};
use crate::{crypto::IkeSuite, identity::Identity};
use evergate_model::{SaId, Secret, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{net::IpAddr, sync::Arc};

/// The resumption state of an established IKE SA that has or may get a ticket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumable {
    /// The basis of its authentication.
    pub basis: AuthBasis,
    /// The SA's ticket.
    pub ticket: TicketState,
}

/// The inputs that a full authentication depended on. Rekeys and resumptions pass it on unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthBasis {
    /// A digest of the connection, its secrets and its CAs.
    pub settings: Secret,
    /// The calendar time at which the first of the peer's certificates expires.
    pub not_after: Option<UnixMillis>,
}

/// The ticket of an IKE SA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TicketState {
    /// There is no ticket for the current keys. A client requests one.
    Missing,
    /// We are the gateway, and have issued a ticket.
    Issued {
        /// Expiry time.
        expires_at: UnixMillis,
    },
    /// We are the client, and hold a ticket.
    Held {
        /// The ticket.
        ticket: Box<HeldTicket>,
        /// The time to ask for the next one, if ever.
        renew_at: Option<UnixMillis>,
    },
}

/// The state that both ends need to resume an IKE SA (RFC 5723 §5). The gateway seals it into the
/// ticket; the client stores it beside the ticket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSession {
    /// The IKE SA, which also identifies the ticket.
    pub sa: SaId,
    /// Name of its connection.
    pub connection: String,
    /// Our identity.
    pub local_id: Identity,
    /// The peer's identity.
    pub remote_id: Identity,
    /// The peer's login, if it authenticated by EAP.
    pub login: Option<Box<Login>>,
    /// The SA's suite.
    pub suite: IkeSuite,
    /// The SA's SK_d.
    pub key: Secret,
    /// The time of the last full authentication.
    pub authenticated: UnixMillis,
    /// Whether AUTH covers both first messages, which is not negotiated again.
    pub full_transcript: bool,
    /// The basis of that authentication.
    pub basis: AuthBasis,
    /// The credentials that the peer proved in that authentication. Empty in a ticket, because
    /// certificates are too long for one.
    pub proof: Arc<Proof>,
    /// The client's virtual addresses.
    pub addresses: Vec<IpAddr>,
    /// The peer's address, unless a NAT was detected.
    pub direct_peer: Option<IpAddr>,
    /// Expiry time of the ticket.
    pub expires_at: UnixMillis,
}

/// A ticket at the client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldTicket {
    /// The ticket as received.
    pub opaque: Vec<u8>,
    /// The session that it resumes.
    pub session: SavedSession,
}

impl Established {
    /// The resumption state, unless a rekey has invalidated the ticket (RFC 5723 §6.2).
    pub fn resumable(&self) -> Option<&Resumable> {
        let resumable = self.resumption.as_deref();
        resumable.filter(|_| self.replaced_by.is_none())
    }

    /// Returns the expiry time of its ticket, if it has one.
    pub fn ticket_expires_at(&self) -> Option<UnixMillis> {
        match &self.resumable()?.ticket {
            TicketState::Missing => None,
            TicketState::Issued { expires_at } => Some(*expires_at),
            TicketState::Held { ticket, .. } => Some(ticket.session.expires_at),
        }
    }
}

impl Record {
    /// The session that this SA is being set up to resume.
    pub fn resumes(&self) -> Option<&SavedSession> {
        match &self.phase {
            Phase::InitSent(sent) => sent.opening.ticket().map(|ticket| &ticket.session),
            Phase::HalfOpen(half) => half.negotiated.resumes.as_deref(),
            Phase::AuthSent(sent) => sent.negotiated.resumes.as_deref(),
            Phase::Intermediate(_) | Phase::Established(_) | Phase::Closed(_) => None,
        }
    }

    /// Whether the connection's ticket is kept after this setup attempt.
    pub fn keeps_ticket(&self) -> bool {
        matches!(&self.phase, Phase::InitSent(sent) if sent.keeps_ticket)
    }

    pub(crate) fn set_keeps_ticket(&mut self, keeps: bool) {
        if let Phase::InitSent(sent) = &mut self.phase {
            sent.keeps_ticket = keeps;
        }
    }

    /// The ticket that we hold for this SA.
    pub fn held_ticket(&self) -> Option<&HeldTicket> {
        match &self.phase.established()?.resumable()?.ticket {
            TicketState::Held { ticket, .. } => Some(ticket),
            TicketState::Missing | TicketState::Issued { .. } => None,
        }
    }
}
