//! Multiple authentication rounds (RFC 4739).

use super::{Connection, LocalAuth, RemoteAuth};
use crate::identity::{IdPattern, Identity};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

evergate_catalog::limits! {
    /// Authentication rounds per side. Two are typical: the machine, then its user.
    pub const MAX_ROUNDS: usize = 4;
}

/// An additional local authentication round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalRound {
    /// Our identity in this round.
    pub id: Option<Identity>,
    /// Our authentication method.
    pub auth: LocalAuth,
}

/// An additional authentication round of the peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteRound {
    /// Accepted peer identities in this round.
    pub id: IdPattern,
    /// The peer's authentication method.
    pub auth: RemoteAuth,
}

impl Connection {
    /// The number of local and remote authentication rounds.
    pub fn rounds(&self) -> (usize, usize) {
        let auth = &self.auth;
        (1 + auth.more_local.len(), 1 + auth.more_remote.len())
    }

    /// Whether either end authenticates more than once.
    pub fn has_rounds(&self) -> bool {
        self.rounds() != (1, 1)
    }

    /// Our authentication method in `round`, counted from 0 and clamped to the last round.
    pub fn local_auth(&self, round: usize) -> &LocalAuth {
        let more = &self.auth.more_local;
        last_of(more, round).map_or(&self.auth.local, |r| &r.auth)
    }

    /// The peer's authentication method in `round`, counted from 0 and clamped to the last round.
    pub fn remote_auth(&self, round: usize) -> &RemoteAuth {
        let more = &self.auth.more_remote;
        last_of(more, round).map_or(&self.auth.remote, |r| &r.auth)
    }

    /// The peer's authentication method for each round.
    pub fn remote_auths(&self) -> impl Iterator<Item = &RemoteAuth> {
        let more = self.auth.more_remote.iter().map(|r| &r.auth);
        std::iter::once(&self.auth.remote).chain(more)
    }

    /// The accepted peer identities in `round`, counted from 0 and clamped to the last round.
    pub fn remote_id_in(&self, round: usize) -> &IdPattern {
        let more = &self.auth.more_remote;
        last_of(more, round).map_or(&self.remote_id, |r| &r.id)
    }

    /// Our identity in `round` (from 0, clamped): the configured one, else the subject of our first
    /// certificate, else our address. A distinguished name equivalent to the subject is sent in the
    /// certificate's encoding (RFC 4945 §3.1.5).
    pub fn own_identity(&self, round: usize, local: IpAddr) -> Identity {
        let more = &self.auth.more_local;
        let id = last_of(more, round).map_or(&self.local_id, |r| &r.id);
        let first = self.local_auth(round).credentials().first();
        let subject = first.map(|c| c.subject.clone());
        let subject = subject.filter(|s| s.len() > 2).map(Identity::Dn);
        match (id, subject) {
            (Some(id), Some(subject)) if id.is_equivalent(&subject) => subject,
            (Some(id), _) => id.clone(),
            (None, Some(subject)) => subject,
            (None, None) => Identity::Address(local),
        }
    }
}

/// Selects the settings for `round` from those of the additional rounds; `None` for the first
/// round.
fn last_of<T>(more: &[T], round: usize) -> Option<&T> {
    let at = round.min(more.len()).checked_sub(1)?;
    more.get(at)
}
