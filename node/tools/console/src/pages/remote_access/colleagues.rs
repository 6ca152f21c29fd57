//! The changes that others have made to a person since a form was opened.
//!
//! Such a user is not part of the policy and has no version, so the audit log takes its place.

use crate::pages::{Failure, all, visit::Visit};
use evergate_proto::admin::{AuditEntry, ListAuditEntriesRequest};

/// The number of the newest entry of the audit log.
pub(super) async fn position(visit: &Visit) -> Result<u64, Failure> {
    let request = ListAuditEntriesRequest {
        page_size: 1,
        newest_first: true,
        ..ListAuditEntriesRequest::default()
    };
    let newest = all(visit.api().list_audit_entries(request)).await?;
    Ok(newest.first().map_or(0, |entry| entry.number))
}

/// A sentence for each change of a user after this position.
pub(super) async fn changes(visit: &Visit, name: &str, after: u64) -> Result<Vec<String>, Failure> {
    let request = ListAuditEntriesRequest {
        after,
        ..ListAuditEntriesRequest::default()
    };
    let subject = format!("name={name} ").to_lowercase();
    let sentence = |entry: AuditEntry| {
        let is_change = matches!(&entry.call[..], "AddUser" | "UpdateUser");
        let arguments = entry.arguments.to_lowercase();
        let what = arguments.strip_prefix(&subject)?;
        // A call without a result may still take effect.
        (is_change && entry.code.is_none_or(|code| code == 0)).then(|| {
            format!(
                "{} has changed this person since you opened the form ({what}). Nothing was saved. \
                 Save again to set the fields that you have edited.",
                entry.caller
            )
        })
    };
    let later = all(visit.api().list_audit_entries(request)).await?;
    Ok(later.into_iter().filter_map(sentence).collect())
}
