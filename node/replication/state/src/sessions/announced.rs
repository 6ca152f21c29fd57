//! Accounting-On (RFC 2866 §5.1), which makes a server close all sessions of a NAS. Sessions
//! outlive members, so it is due only when the state itself is new: in a new cluster, or after a
//! restore.

use crate::{command::Outcome, limits::MAX_ANNOUNCED, state::State};
use std::net::IpAddr;

impl State {
    /// Whether a group has yet to be notified that the NAS of this address has no sessions. This is
    /// never the case while the server could know of a session, even through another group.
    pub fn owes_accounting_on(&self, group: &str, nas: IpAddr) -> bool {
        let sessions = &self.body.sessions;
        let policy = self.policy();
        let is_known = |session: &super::AccountingSession| {
            let group = session.accounted_by.as_ref();
            let fixed = group.and_then(|name| policy.radius_group(name)?.nas_address);
            session.accounted_at.is_some()
                && session.is_open()
                && fixed.unwrap_or(session.local) == nas
        };
        policy.radius_group(group).is_some_and(|g| g.accounting_on)
            && sessions.announced.len() < MAX_ANNOUNCED
            && !sessions.announced.contains(&(group.to_owned(), nas))
            && !sessions.all.values().any(is_known)
    }

    /// Applies [`Command::AnnounceNas`](crate::Command::AnnounceNas).
    pub(crate) fn announce_nas(&mut self, group: &str, nas: IpAddr) -> Outcome {
        let announced = &mut self.body.sessions.announced;
        if announced.len() < MAX_ANNOUNCED {
            announced.insert((group.to_owned(), nas));
        }
        Outcome::Applied
    }
}
