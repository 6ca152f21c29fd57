//! Logins that a RADIUS server has accepted. The server may have counted a session or reserved an
//! address by then, so it gets a Stop even if the IKE SA is never established.

use super::{AccountingSession, EndCause, SessionStage, Sessions};
use crate::{command::Outcome, state::State};
use evergate_ike::record::{Phase, Record};
use evergate_model::{SaId, UnixMillis};
use serde::{Deserialize, Serialize};

/// A login that a server has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedLogin {
    /// The login's half-open IKE SA.
    pub sa: SaId,
    /// The name of the user.
    pub user: String,
    /// The RADIUS group that has accepted the user, and that does the accounting.
    pub group: String,
    /// The values of Class that accounting returns.
    pub class: Vec<Vec<u8>>,
}

impl State {
    /// Applies [`Command::AcceptLogin`](crate::Command::AcceptLogin).
    pub(crate) fn accept_login(&mut self, login: &AcceptedLogin) -> Outcome {
        let record = self.sa(login.sa);
        if let Some(record) = record.filter(|r| matches!(r.phase, Phase::HalfOpen(_))) {
            let session = AccountingSession {
                accepted_by: Some(login.group.clone()),
                accounted_by: Some(login.group.clone()),
                class: login.class.clone(),
                ..AccountingSession::new(record, login.user.clone(), self.clock())
            };
            self.body.sessions.accepted.insert(login.sa, session);
        }
        Outcome::Applied
    }
}

impl Sessions {
    /// Makes the Stop of an accepted login due, because its IKE SA is removed.
    pub(super) fn abandon_login(&mut self, record: &Record, is_full: bool, now: UnixMillis) {
        let Some(mut session) = self.accepted.remove(&record.id) else {
            return;
        };
        if is_full {
            self.lost_stops += 1;
            return;
        }
        (session.started, session.accounted_at) = (now, Some(now));
        session.stage = SessionStage::Settled(EndCause::ServiceUnavailable, now);
        self.all.insert((record.gateway, record.id), session);
        self.changes += 1;
    }
}
