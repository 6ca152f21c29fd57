//! The audit log: the latest changes that were asked of the administration API.

use crate::{
    command::Outcome,
    limits::{MAX_AUDIT_ENTRIES, MAX_AUDIT_REFUSALS},
    state::State,
};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::{collections::VecDeque, sync::Arc};

/// One call. It is written when the call begins, and replaced when the result is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Chosen at random by the member; the same in both writes.
    pub id: u128,
    /// When the call arrived, on the cluster's clock.
    pub at: UnixMillis,
    /// The member that was called.
    pub member: String,
    /// Who called, and how that was proven.
    pub caller: String,
    /// The caller's role.
    pub role: String,
    /// The caller's address, or the socket.
    pub from: String,
    /// The request ID, as in the member's log.
    pub request_id: String,
    /// The name of the call.
    pub call: String,
    /// Its arguments, without secrets.
    pub arguments: String,
    /// `None` while it runs, and for good if the member died meanwhile.
    pub result: Option<AuditResult>,
}

/// What came of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditResult {
    /// The status code of gRPC.
    pub code: i32,
    /// What was done, or the error.
    pub text: String,
    /// The call is known to have changed nothing.
    pub refused: bool,
}

impl AuditEntry {
    fn is_refusal(&self) -> bool {
        self.result.as_ref().is_some_and(|result| result.refused)
    }
}

/// The latest entries with their numbers, oldest first.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AuditLog {
    last: u64,
    entries: VecDeque<(u64, Arc<AuditEntry>)>,
}

impl AuditLog {
    pub(crate) fn write(&mut self, entry: &Arc<AuditEntry>) -> Outcome {
        match self.entries.iter_mut().rfind(|(_, e)| e.id == entry.id) {
            Some((_, begun)) => *begun = Arc::clone(entry),
            None => {
                self.last = self.last.saturating_add(1);
                self.entries.push_back((self.last, Arc::clone(entry)));
            }
        }
        // Refusals displace one another, so that a caller who may change nothing cannot erase the
        // record of those who did.
        let mut refusals = (0..self.entries.len()).filter(|at| self.entries[*at].1.is_refusal());
        if let Some(oldest) = refusals.next()
            && refusals.count() >= MAX_AUDIT_REFUSALS
        {
            self.entries.remove(oldest);
        }
        if self.entries.len() > MAX_AUDIT_ENTRIES {
            self.entries.pop_front();
        }
        Outcome::Applied
    }
}

impl State {
    /// The kept entries of the audit log with their numbers, oldest first. The first number is 1.
    pub fn audit_log(&self) -> impl DoubleEndedIterator<Item = (u64, &Arc<AuditEntry>)> {
        self.body.audit.entries.iter().map(|(n, entry)| (*n, entry))
    }
}
