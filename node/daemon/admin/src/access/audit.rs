//! Writes and reads the audit log.
//!
//! A call is recorded before it does anything, and again with its result. The call waits for the
//! commit of the first entry, so every action has a record. That also keeps a member without a
//! majority from queueing a change: at the repair, the change would undo what the majority has
//! decided since (invariant 11). On the socket, the calls of [`WITHOUT_MAJORITY`] do not wait.

use crate::access::Call;
use evergate_api::{AdminError, browser, error::clipped, secrets::random};
use evergate_catalog::log;
use evergate_member::{cluster::MemberContext, time::correct_calendar};
use evergate_proto::admin::{self, ListAuditEntriesRequest};
use evergate_state::{AuditEntry, AuditResult, Command};
use futures::Stream;
use std::{fmt::Display, sync::Arc, time::Duration};
use tonic::Code;

evergate_catalog::limits! {
    /// Time that an API call waits for its audit entry. After that the call is not carried out.
    const ENTRY_TIMEOUT: Duration = Duration::from_secs(10);
}

/// The calls that the socket accepts without a majority.
const WITHOUT_MAJORITY: &[&str] = &[
    // These help an operator during an outage.
    "Capture",
    "CreateSignInCode",
    "ReloadCredentials",
    "SetLogFilter",
    "Unblock",
    // These only take access away, so a late commit does no harm.
    "RevokeSessions",
    "RevokeToken",
    "Terminate",
    // The leader or a gateway's owner carries these out, or they check the majority themselves.
    "AddMember",
    "Backup",
    "Initiate",
    "MoveGateway",
    "PromoteMember",
    "Rekey",
    "RemoveMember",
];

/// A call that has been recorded and has no result yet. If it is dropped, the caller went away.
pub(crate) struct Audited<'a> {
    node: &'a MemberContext,
    entry: AuditEntry,
}

impl<'a> Audited<'a> {
    fn new(node: &'a MemberContext, call: &Call, arguments: &str) -> Self {
        let entry = AuditEntry {
            id: u128::from_ne_bytes(random()),
            at: node.clock.now(),
            member: node.name.clone(),
            caller: clipped(&call.caller.name),
            role: call.caller.role.to_string(),
            from: match call.from {
                None => "socket".into(),
                Some(from) if from == browser::UNKNOWN_CLIENT => "console".into(),
                Some(from) => from.to_string(),
            },
            request_id: call.request_id.clone(),
            call: call.method.clone(),
            arguments: clipped(&arguments),
            result: None,
        };
        Self { node, entry }
    }

    /// Records a call that is about to begin.
    ///
    /// # Errors
    /// If the call needs a quorum and there is none. The call must not be carried out then.
    pub(crate) async fn begin(
        node: &'a MemberContext,
        call: &Call,
        arguments: &str,
    ) -> Result<Self, AdminError> {
        let no_quorum = || {
            AdminError::Unavailable(
                "no quorum, so nothing was done: repeat the command at a member with a majority; \
                 `evergate ctl terminate` on this host cuts off a peer that this member serves"
                    .into(),
            )
        };
        if call.from.is_some() && node.coordinator.quorum.lost_for().is_some() {
            return Err(no_quorum());
        }
        if node.coordinator.quorum.lost_for().is_none() {
            // A correction after the call would count against the life of a token that it makes.
            let corrected = correct_calendar(&node.log, &node.replica, &node.clock);
            let _ = tokio::time::timeout(ENTRY_TIMEOUT, corrected).await;
        }
        let audited = Self::new(node, call, arguments);
        if call.from.is_none() && WITHOUT_MAJORITY.contains(&call.method.as_str()) {
            audited.propose();
            return Ok(audited);
        }
        let proposed = node.replica.propose(vec![audited.command()]);
        if let Ok(Ok(_)) = tokio::time::timeout(ENTRY_TIMEOUT, proposed).await {
            return Ok(audited);
        }
        audited.end(Code::Unavailable, &no_quorum(), true);
        Err(no_quorum())
    }

    /// Records the result. `refused` says that the call is known to have changed nothing.
    pub(crate) fn end(mut self, code: Code, text: &dyn Display, refused: bool) {
        self.entry.result = Some(AuditResult {
            code: code.into(),
            text: clipped(text),
            refused,
        });
    }

    /// Records the result of a call whose response is of no interest, or is secret.
    pub(crate) fn end_with<T>(self, result: &Result<T, AdminError>) {
        match result {
            Ok(_) => self.end(Code::Ok, &"done", false),
            Err(error) => {
                let refused = matches!(error.code(), Code::InvalidArgument | Code::NotFound);
                self.end(error.code(), error, refused);
            }
        }
    }

    fn command(&self) -> Command {
        Command::Audit(Arc::new(self.entry.clone()))
    }

    fn propose(&self) {
        if let Err(error) = self.node.replica.propose_lazy(vec![self.command()]) {
            let call = &self.entry.call;
            log!(
                AuditFailed,
                "{call} is not in the replicated audit log: {error}"
            );
        }
    }
}

impl Drop for Audited<'_> {
    fn drop(&mut self) {
        let entry = &mut self.entry;
        let result = entry.result.get_or_insert_with(|| AuditResult {
            code: Code::Cancelled.into(),
            text: "the caller did not wait for the result".into(),
            refused: false,
        });
        log!(
            Audit,
            caller = entry.caller,
            from = entry.from,
            arguments = entry.arguments,
            code = ?Code::from(result.code),
            result = result.text,
            "{} was called",
            entry.call
        );
        self.propose();
    }
}

/// Records a call that was refused before it began.
pub(crate) fn refused(
    node: &MemberContext,
    call: &Call,
    arguments: &str,
    code: Code,
    why: &dyn Display,
) {
    Audited::new(node, call, arguments).end(code, why, true);
}

/// Records a sign-in or sign-out that has happened. Those of readers share the quota of refused
/// calls, because a reader must not be able to push changes out of the log.
pub(crate) fn signed_in_or_out(node: &MemberContext, call: &Call, result: &str) {
    let is_reader = call.caller.role == evergate_state::ApiRole::Reader;
    Audited::new(node, call, "").end(Code::Ok, &result, is_reader);
}

/// Selects a page from entries that are in the order of their numbers.
fn page<T>(
    all: impl DoubleEndedIterator<Item = (u64, T)>,
    request: &ListAuditEntriesRequest,
) -> Vec<(u64, T)> {
    let wanted = all.filter(|(number, _)| {
        *number > request.after && request.before.is_none_or(|before| *number < before)
    });
    let size = evergate_api::walk::page(request.page_size);
    match request.newest_first {
        true => wanted.rev().take(size).collect(),
        false => wanted.take(size).collect(),
    }
}

/// The entries that a request asks for.
pub(crate) fn list(
    node: &Arc<MemberContext>,
    request: &ListAuditEntriesRequest,
) -> impl Stream<Item = admin::AuditEntry> + use<> {
    let entries: Vec<_> = node.replica.read(|state| {
        let listed = page(state.audit_log(), request).into_iter();
        listed
            .map(|(number, entry)| (number, Arc::clone(entry)))
            .collect()
    });
    let node = Arc::clone(node);
    futures::stream::iter(entries.into_iter().map(move |(number, entry)| {
        let entry = Arc::unwrap_or_clone(entry);
        admin::AuditEntry {
            number,
            time_ms: node.date_of(entry.at),
            member: entry.member,
            caller: entry.caller,
            role: entry.role,
            from: entry.from,
            request_id: entry.request_id,
            call: entry.call,
            arguments: entry.arguments,
            code: entry.result.as_ref().map(|result| result.code),
            result: entry.result.map(|result| result.text).unwrap_or_default(),
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_go_in_both_directions() {
        let numbers = |newest_first, after, before| {
            let request = ListAuditEntriesRequest {
                after,
                page_size: 2,
                newest_first,
                before,
            };
            let listed = page((1..=9_u64).map(|number| (number, ())), &request);
            Vec::from_iter(listed.into_iter().map(|(number, ())| number))
        };
        assert_eq!(numbers(false, 3, None), [4, 5]);
        assert_eq!(numbers(true, 0, None), [9, 8]);
        assert_eq!(numbers(true, 0, Some(8)), [7, 6]);
        assert_eq!(numbers(true, 6, Some(8)), [7]);
    }
}
