//! Validity of resumption tickets (RFC 5723 §4.3.1, §6.2). Decided in log order, so a ticket works
//! once in the whole cluster.
//!
//! The state lists the valid tickets rather than the used ones, so forgetting an entry can only
//! cost a full handshake. A ticket is listed in the record of its IKE SA, and here once that SA has
//! been interrupted.

use crate::{
    apply::RecordBatch, command::Refusal, limits::MAX_SUSPENDED, state::State, usage::IkeSaUsage,
};
use evergate_ike::{
    policy::ChunkedMap,
    record::{
        AnyPhase, HeldTicket, Phase, Proof, Record, Resumable, Role, SavedSession, TicketState,
    },
};
use evergate_model::{SaId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Interval at which expired tickets are removed.
const SWEEP_INTERVAL_MS: u64 = 60_000;

/// The tickets of interrupted IKE SAs.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SuspendedTickets {
    /// The tickets that we issued.
    issued: ChunkedMap<SaId, IssuedTicket>,
    /// The newest ticket that we hold for each connection.
    held: BTreeMap<String, HeldTicket>,
}

/// The data that a ticket cannot carry itself.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct IssuedTicket {
    expires_at: UnixMillis,
    proof: Arc<Proof>,
    usage: IkeSaUsage,
}

impl SuspendedTickets {
    /// Removes expired tickets whenever the clock advances into another interval.
    pub(crate) fn expire(&mut self, before: UnixMillis, now: UnixMillis) {
        if now.0 / SWEEP_INTERVAL_MS > before.0 / SWEEP_INTERVAL_MS {
            self.issued.retain(|_, ticket| ticket.expires_at > now);
            self.held.retain(|_, held| held.session.expires_at > now);
        }
    }
}

impl State {
    /// What the peer has proved for the ticket that we issued for an SA; `None` if the ticket was
    /// used or withdrawn.
    pub fn issued_ticket(&self, sa: SaId) -> Option<&Arc<Proof>> {
        match self.resumable(sa) {
            Some(Resumable {
                ticket: TicketState::Issued { .. },
                ..
            }) => self.proof(sa),
            _ => Some(&self.body.tickets.issued.get(&sa)?.proof),
        }
    }

    /// The ticket that is left of an interrupted IKE SA of this connection.
    pub fn held_ticket(&self, connection: &str) -> Option<&HeldTicket> {
        self.body.tickets.held.get(connection)
    }

    /// The SAs whose tickets a batch uses. The caller displaces those that still exist.
    pub(crate) fn check_tickets(&self, batch: &RecordBatch<'_>) -> Result<BTreeSet<SaId>, Refusal> {
        let mut used = BTreeSet::new();
        for session in batch.values().filter_map(|r| self.resumed_by(r)) {
            if self.issued_ticket(session.sa).is_none() || !used.insert(session.sa) {
                return Err(Refusal::TicketSpent(session.sa));
            }
        }
        Ok(used)
    }

    /// The session that a peer has resumed once this record is written.
    pub(crate) fn resumed_by(&self, record: &Record) -> Option<&SavedSession> {
        let completes = record.role == Role::Responder && record.phase.established().is_some();
        self.sa(record.id).filter(|_| completes)?.resumes()
    }

    /// Updates the tickets just before a record is written.
    pub(crate) fn track_tickets(&mut self, record: &Record) {
        match &record.phase {
            // Only a lack of response leaves our ticket valid. IKE_AUTH may use it up without our
            // knowing.
            Phase::InitSent(_) | Phase::AuthSent(_) if !record.keeps_ticket() => {
                self.body.tickets.held.remove(&record.connection);
            }
            Phase::Established(_) => self.redeem(record),
            Phase::Closed(closed) if closed.reason.is_interruption() => self.suspend(record.id),
            _ => {}
        }
    }

    /// Uses up a ticket. The volume since the last full authentication keeps counting.
    fn redeem(&mut self, record: &Record) {
        let Some(old) = self.resumed_by(record).map(|session| session.sa) else {
            return;
        };
        let suspended = self.body.tickets.issued.remove(&old);
        let usage = suspended.map_or_else(|| self.ike_usage(old), |ticket| ticket.usage);
        if usage != IkeSaUsage::default() {
            self.body.ike_usage.insert(record.id, usage);
        }
    }

    /// Keeps the ticket of an SA that is closing, if there is room.
    fn suspend(&mut self, sa: SaId) {
        let (Some(Resumable { ticket, .. }), Some(proof)) =
            (self.resumable(sa).cloned(), self.proof(sa).cloned())
        else {
            return;
        };
        let usage = self.ike_usage(sa);
        let SuspendedTickets { issued, held, .. } = &mut self.body.tickets;
        match ticket {
            TicketState::Issued { expires_at } if issued.len() < MAX_SUSPENDED => {
                issued.insert(
                    sa,
                    IssuedTicket {
                        expires_at,
                        proof,
                        usage,
                    },
                );
            }
            TicketState::Held { ticket, .. } => {
                held.insert(ticket.session.connection.clone(), *ticket);
            }
            TicketState::Issued { .. } | TicketState::Missing => {}
        }
    }

    fn proof(&self, sa: SaId) -> Option<&Arc<Proof>> {
        Some(&self.sa(sa)?.phase.established()?.proof)
    }

    /// The resumption state of an established SA whose end is not decided.
    fn resumable(&self, sa: SaId) -> Option<&Resumable> {
        let resumable = self.sa(sa)?.phase.established()?.resumable();
        resumable.filter(|_| !self.is_ending(sa))
    }
}
