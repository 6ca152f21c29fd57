//! The sessions that RADIUS knows of: sessions of users that a RADIUS server has accepted, and
//! sessions with RADIUS accounting.
//!
//! Apply opens and ends a session in the very entry that establishes or closes its IKE SA. Each
//! session therefore begins once and ends once, whichever member fails. A session that has ended
//! stays until a server has acknowledged its Stop. A login that a server has accepted, and that
//! never completes, has only a Stop.

mod accepted;
mod announced;
mod command;
mod session;

pub use accepted::AcceptedLogin;
pub use command::{AUTHORIZATION_WINDOW, AuthorizationChange, SessionUpdate};
pub use session::{AccountingSession, EndCause, SessionStage, SessionTerms, Traffic};

use crate::{apply::RecordBatch, limits::MAX_UNSENT_STOPS, state::State};
use evergate_ike::{
    policy::ChunkedMap,
    record::{CloseReason, Phase, Record},
};
use evergate_model::{GatewayId, SaId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// Identifies a session: its gateway, and its first IKE SA.
pub type SessionKey = (GatewayId, SaId);

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sessions {
    pub(crate) all: ChunkedMap<SessionKey, AccountingSession>,
    /// The first IKE SA of each open session, by the session's latest IKE SA.
    open: ChunkedMap<SaId, SaId>,
    /// The logins that a server has accepted, by their IKE SAs, which are still half-open.
    accepted: BTreeMap<SaId, AccountingSession>,
    /// The groups and NAS addresses for which Accounting-On is no longer due.
    announced: BTreeSet<(String, IpAddr)>,
    /// Recent Disconnect and CoA requests: until when each is remembered, and whether it found a
    /// session.
    authorization_changes: BTreeMap<[u8; 16], (UnixMillis, bool)>,
    /// Counts changes of stages and terms.
    changes: u64,
    /// Stops for which there was no room.
    lost_stops: u64,
}

impl Sessions {
    /// Ends the session of an IKE SA, if it has one.
    pub(crate) fn end(&mut self, record: &Record, cause: EndCause, now: UnixMillis) {
        let is_full = self.unsent_stops() >= MAX_UNSENT_STOPS;
        self.abandon_login(record, is_full, now);
        let Some(key) = self.open.remove(&record.id).map(|id| (record.gateway, id)) else {
            return;
        };
        let Some(session) = self.all.get_mut(&key) else {
            return;
        };
        session.stage = match session.stage {
            SessionStage::Ending(first) => SessionStage::Ended(first, now),
            _ => SessionStage::Ended(cause, now),
        };
        self.changes += 1;
        let is_accounted = session.accounted_by.is_some();
        self.lost_stops += u64::from(is_accounted && is_full);
        if !is_accounted || is_full {
            self.all.remove(&key);
        }
    }

    /// Gives the session of an IKE SA, if it has one, to another gateway, with its latest traffic.
    pub(crate) fn move_to(
        &mut self,
        record: &Record,
        gateway: GatewayId,
        traffic: Option<Traffic>,
        now: UnixMillis,
    ) {
        if let Some(&id) = self.open.get(&record.id)
            && let Some(mut session) = self.all.remove(&(record.gateway, id))
        {
            session.count(traffic.unwrap_or_default(), now);
            self.all.insert((gateway, id), session);
            self.changes += 1;
        }
    }

    fn pass_on(&mut self, from: &Record, to: SaId) {
        if let Some(id) = self.open.remove(&from.id)
            && let Some(session) = self.all.get_mut(&(from.gateway, id))
        {
            session.sa = to;
            self.open.insert(to, id);
        }
    }

    fn unsent_stops(&self) -> usize {
        self.all.len().saturating_sub(self.open.len())
    }
}

impl State {
    /// A session.
    pub fn session(&self, key: SessionKey) -> Option<&AccountingSession> {
        self.body.sessions.all.get(&key)
    }

    /// All sessions, in the order of their keys.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionKey, &AccountingSession)> {
        self.body.sessions.all.iter().map(|(key, s)| (*key, s))
    }

    /// The sessions of a gateway, each with its first IKE SA.
    pub fn sessions_of(
        &self,
        gateway: GatewayId,
    ) -> impl Iterator<Item = (SaId, &AccountingSession)> {
        let range = (gateway, SaId(0))..=(gateway, SaId(u64::MAX));
        let own = self.body.sessions.all.range(range);
        own.map(|((_, id), session)| (*id, session))
    }

    /// The first IKE SA of the session that this IKE SA continues.
    pub fn session_of(&self, sa: SaId) -> Option<SaId> {
        self.body.sessions.open.get(&sa).copied()
    }

    /// The open session that a Child SA belongs to, by our inbound SPI.
    pub fn session_of_child(&self, spi_in: u32) -> Option<SaId> {
        // Sites have no sessions, and a takeover asks for each of their Child SAs.
        if self.body.sessions.open.is_empty() {
            return None;
        }
        self.session_of(self.spi_owner(spi_in)?)
    }

    /// A number that grows whenever a session opens, or its stage or terms change.
    pub fn session_changes(&self) -> u64 {
        self.body.sessions.changes
    }

    /// The number of sessions that have ended, and whose Stop no server has acknowledged.
    pub fn unsent_stops(&self) -> usize {
        self.body.sessions.unsent_stops()
    }

    /// The number of Stops that were dropped because [`MAX_UNSENT_STOPS`] were waiting.
    pub fn lost_stops(&self) -> u64 {
        self.body.sessions.lost_stops
    }

    /// Follows a record that is about to be written.
    pub(crate) fn track_session(&mut self, record: &Record, batch: &RecordBatch<'_>) {
        let now = self.clock();
        if record.identities().is_some() {
            self.body.sessions.accepted.remove(&record.id);
            // The IKE SA that a rekey creates has no earlier record.
            let before = self.sa(record.id).map(|before| &before.phase);
            if before.is_some_and(|phase| !matches!(phase, Phase::Established(_)))
                && let Some(session) = AccountingSession::of(record, self.policy(), now)
            {
                let sessions = &mut self.body.sessions;
                sessions.all.insert((record.gateway, record.id), session);
                sessions.open.insert(record.id, record.id);
                sessions.changes += 1;
            }
            return;
        }
        if self.session_of(record.id).is_none() {
            return;
        }
        let reason = match &record.phase {
            Phase::Closed(closed) => closed.reason,
            _ => CloseReason::Rekeyed,
        };
        // A rekey collision can replace and close an IKE SA in one step.
        let successor = batch.values().find(|other| other.identities().is_some());
        match successor.filter(|_| reason == CloseReason::Rekeyed) {
            Some(successor) => self.body.sessions.pass_on(record, successor.id),
            None => self.body.sessions.end(record, reason.into(), now),
        }
    }

    /// Ends the sessions of gateways that the policy no longer has, and leaves their Stops to the
    /// first gateway, because no member will own their gateways again.
    pub(crate) fn adopt_sessions(&mut self) {
        let gateways = self.policy().gateway_ids();
        let now = self.clock();
        let (Some(&successor), body) = (gateways.first(), &mut self.body) else {
            return;
        };
        let all = body.sessions.all.iter();
        let orphans = all.filter(|((gateway, _), _)| !gateways.contains(gateway));
        let orphans: Vec<(SessionKey, SaId)> = orphans.map(|(key, s)| (*key, s.sa)).collect();
        for (key, sa) in orphans {
            if let Some(record) = body.sas.get(&sa) {
                body.sessions.end(record, EndCause::NasRequest, now);
            }
            if let Some(session) = body.sessions.all.remove(&key) {
                body.sessions.all.insert((successor, key.1), session);
            }
        }
    }
}
