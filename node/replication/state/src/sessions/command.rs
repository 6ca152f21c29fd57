//! Commands on sessions: from the owner of their gateway, and from RADIUS.

use super::{EndCause, SessionKey, SessionStage, SessionTerms, Traffic};
use crate::{
    command::{Outcome, Refusal},
    endings::SaKey,
    limits::{MAX_ALERTS, MAX_AUTHORIZATION_CHANGES},
    state::State,
};
use evergate_model::{GatewayId, SaId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The maximum offset of a Disconnect or CoA request's timestamp from ours, in either direction
/// (RFC 5176 §6.3). A request is remembered for as long as it could be accepted.
pub const AUTHORIZATION_WINDOW: Duration = Duration::from_secs(300);

/// An update from the owner of a gateway about one of its sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionUpdate {
    /// The session's traffic since its start.
    Traffic(Traffic),
    /// The session must end.
    Terminate(EndCause),
    /// All traffic of the session has been reported.
    Settle,
    /// A server has acknowledged the session's Start or an interim update.
    Accounted,
    /// A server has acknowledged the session's Stop.
    Stopped,
}

/// A Disconnect or CoA request (RFC 5176), which any member may receive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorizationChange {
    /// Identifies the request. A repeated or replayed request has no effect.
    pub id: [u8; 16],
    /// The sessions that the request matches; there may be none.
    pub sessions: Vec<SessionKey>,
    /// The sessions' new terms; `None` to end them.
    pub terms: Option<SessionTerms>,
}

impl State {
    /// Whether a recent change found a session; `None` if there was no such change.
    pub fn authorization_result(&self, id: &[u8; 16]) -> Option<bool> {
        let (until, found) = self.body.sessions.authorization_changes.get(id)?;
        (*until >= self.clock()).then_some(*found)
    }

    pub(crate) fn update_sessions(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        updates: &[(SaId, SessionUpdate)],
    ) -> Result<Outcome, Refusal> {
        self.check_epoch(gateway, epoch)?;
        let now = self.body.clock;
        let sessions = &mut self.body.sessions;
        for &(id, update) in updates {
            let Some(session) = sessions.all.get_mut(&(gateway, id)) else {
                continue;
            };
            let before = session.stage;
            match update {
                SessionUpdate::Traffic(traffic) => session.count(traffic, now),
                SessionUpdate::Terminate(cause) => session.terminate(cause),
                SessionUpdate::Settle => session.settle(),
                SessionUpdate::Accounted => session.accounted_at = Some(now),
                SessionUpdate::Stopped => {
                    if matches!(before, SessionStage::Settled(..)) {
                        sessions.all.remove(&(gateway, id));
                    }
                    continue;
                }
            }
            sessions.changes += u64::from(session.stage != before);
        }
        let terminated = updates
            .iter()
            .filter(|(_, u)| matches!(u, SessionUpdate::Terminate(_)));
        self.end_sessions(terminated.map(|(id, _)| (gateway, *id)));
        Ok(Outcome::Applied)
    }

    pub(crate) fn record_silent_servers(
        &mut self,
        member: &str,
        incarnation: u128,
        servers: &[String],
    ) -> Result<Outcome, Refusal> {
        if servers.len() > MAX_ALERTS {
            return Err(Refusal::Limit("unresponsive RADIUS servers"));
        }
        self.current(member, incarnation)?.silent_servers = servers.to_vec();
        Ok(Outcome::Applied)
    }

    pub(crate) fn authorize_sessions(
        &mut self,
        change: &AuthorizationChange,
    ) -> Result<Outcome, Refusal> {
        if self.authorization_result(&change.id).is_some() {
            return Ok(Outcome::Applied);
        }
        let now = self.body.clock;
        let sessions = &mut self.body.sessions;
        let recent = sessions
            .authorization_changes
            .values()
            .filter(|(until, _)| *until >= now);
        if recent.count() >= MAX_AUTHORIZATION_CHANGES {
            return Err(Refusal::Limit("recent Disconnect and CoA requests"));
        }
        sessions
            .authorization_changes
            .retain(|_, (until, _)| *until >= now);
        let mut found = false;
        for key in &change.sessions {
            if let Some(session) = sessions.all.get_mut(key).filter(|s| s.is_open()) {
                found = true;
                match &change.terms {
                    Some(terms) => session.change(terms, now),
                    None => session.terminate(EndCause::AdminReset),
                }
            }
        }
        let until = now + 2 * AUTHORIZATION_WINDOW;
        sessions
            .authorization_changes
            .insert(change.id, (until, found));
        sessions.changes += 1;
        self.end_sessions(change.sessions.iter().copied());
        Ok(Outcome::Applied)
    }

    /// Terminates the IKE SAs of the given sessions, if those sessions are ending.
    fn end_sessions(&mut self, keys: impl Iterator<Item = SessionKey>) {
        let ending = keys
            .filter_map(|key| self.session(key))
            .filter(|session| matches!(session.stage, SessionStage::Ending(_)));
        let sas: Vec<SaKey> = ending.map(|session| SaKey::Ike(session.sa)).collect();
        self.terminate(&sas);
    }
}
