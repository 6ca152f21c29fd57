//! The audit log: the latest changes that were requested through the administration API.

use crate::{
    command::Outcome,
    limits::{MAX_AUDIT_ENTRIES, MAX_AUDIT_REFUSALS},
    state::State,
};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// One call. The entry is written when the call begins, and replaced when the result is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Chosen at random by the member; the same in both writes.
    pub id: u128,
    /// Arrival time of the call, on the cluster's clock.
    pub at: UnixMillis,
    /// The member that was called.
    pub member: String,
    /// The caller, and its authentication method.
    pub caller: String,
    /// The caller's role.
    pub role: String,
    /// The caller's address, or the socket.
    pub from: String,
    /// The request ID, as in the member's log.
    pub request_id: String,
    /// The name of the call.
    pub call: String,
    /// The call's arguments, without secrets.
    pub arguments: String,
    /// `None` while the call runs, and permanently if the member died during the call.
    pub result: Option<AuditResult>,
}

/// The outcome of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditResult {
    /// The status code of gRPC.
    pub code: i32,
    /// A description of the action taken, or the error.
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
            // The first write may be overtaken by the second, if its proposal was slow.
            Some(_) if entry.result.is_none() => {}
            Some((_, begun)) => *begun = Arc::clone(entry),
            None => {
                self.last = self.last.saturating_add(1);
                self.entries.push_back((self.last, Arc::clone(entry)));
            }
        }
        if entry.is_refusal() {
            self.limit_refusals();
        }
        if self.entries.len() > MAX_AUDIT_ENTRIES {
            self.entries.pop_front();
        }
        Outcome::Applied
    }

    /// Makes room for a refused call by dropping one of the caller with the most refused calls. A
    /// caller without write permission can thus erase neither the entries of successful changes nor
    /// the refused calls of other callers.
    fn limit_refusals(&mut self) {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for (_, entry) in self.entries.iter().filter(|(_, e)| e.is_refusal()) {
            *counts.entry(&entry.caller).or_default() += 1;
        }
        if counts.values().sum::<usize>() <= MAX_AUDIT_REFUSALS {
            return;
        }
        let most = counts.values().max();
        let has_most = |e: &AuditEntry| e.is_refusal() && counts.get(&e.caller[..]) == most;
        if let Some(oldest) = self.entries.iter().position(|(_, e)| has_most(e)) {
            self.entries.remove(oldest);
        }
    }
}

impl State {
    /// The kept entries of the audit log with their numbers, oldest first. The first number is 1.
    pub fn audit_log(&self) -> impl DoubleEndedIterator<Item = (u64, &Arc<AuditEntry>)> {
        self.body.audit.entries.iter().map(|(n, entry)| (*n, entry))
    }
}
