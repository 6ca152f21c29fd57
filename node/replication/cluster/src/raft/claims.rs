//! A host's use of a join token, which binds the token to the host's key.

use super::bootstrap::random;
use crate::{ProposeError, context::ReplicaContext};
use evergate_state::{AuditEntry, AuditResult, Command, Outcome, TokenClaim};
use std::sync::Arc;
use tonic::Code;

/// Commits a claim that the member `by` has received, and then its entry in the audit log. Nothing
/// is given to the host before this returns, so no claim that has had an effect lacks its entry.
pub(crate) async fn commit(
    shared: &ReplicaContext,
    by: &str,
    claim: TokenClaim,
) -> Result<Outcome, ProposeError> {
    let command = Command::ClaimTokenWithKey(Box::new(claim.clone()));
    let outcome = shared.propose(vec![command]).await?.pop();
    let outcome = outcome.ok_or(ProposeError::Closed)?;
    let (code, text) = match &outcome {
        Outcome::Refused(refusal) => (Code::PermissionDenied, refusal.to_string()),
        _ => (Code::Ok, "done".to_owned()),
    };
    let id = random().map_err(|e| ProposeError::Failed(e.to_string().into()))?;
    let entry = AuditEntry {
        id: id.into(),
        at: shared.read(|state| state.clock()),
        member: by.to_owned(),
        caller: format!("host with the key {}", claim.key.digest),
        role: if claim.key.is_arbiter {
            "arbiter"
        } else {
            "member"
        }
        .to_owned(),
        from: claim.address,
        request_id: format!("{id:016x}"),
        call: "ClaimToken".to_owned(),
        arguments: format!("name={}", claim.member),
        result: Some(AuditResult {
            code: code.into(),
            text,
            refused: code != Code::Ok,
        }),
    };
    shared
        .propose(vec![Command::Audit(Arc::new(entry))])
        .await?;
    Ok(outcome)
}
