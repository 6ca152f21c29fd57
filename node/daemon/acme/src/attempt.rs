//! The records of an attempt to get a certificate, in the replicated state.

use anyhow::bail;
use evergate_catalog::log;
use evergate_handle::MemberHandle;
use evergate_state::{AcmeAttempt, AcmeStep, Command, Outcome};
use instant_acme::Error;
use std::time::Duration;

evergate_catalog::limits! {
    /// Characters that are kept of the reason for a failed ACME order. The CA's text is part of it,
    /// and may quote any web server that has answered a challenge.
    const MAX_ORDER_ERROR: usize = 512;
}

/// The problem type for an unknown account (RFC 8555 §6.7).
const NO_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

/// Commits a step, and waits for the majority.
pub(crate) async fn commit(
    node: &MemberHandle,
    attempt: &AcmeAttempt,
    step: AcmeStep,
) -> anyhow::Result<()> {
    let command = Command::AdvanceOrder(attempt.clone(), Box::new(step));
    let proposed = node.log.propose(command);
    match proposed.await? {
        Outcome::Refused(refusal) => bail!(refusal),
        _ => Ok(()),
    }
}

/// Logs an error, and returns the step that ends the attempt with it.
pub(crate) fn failure(name: &str, cause: &anyhow::Error, retry_after: Duration) -> AcmeStep {
    let text = format!("{cause:#}");
    let letters = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let error: String = letters.take(MAX_ORDER_ERROR).collect();
    log!(
        AcmeFailed,
        certificate = name,
        "cannot get ACME certificate {name}: {error}"
    );
    let is_account_gone = matches!(
        cause.downcast_ref::<Error>(),
        Some(Error::Api(problem)) if problem.r#type.as_deref() == Some(NO_ACCOUNT)
    );
    AcmeStep::Failed {
        error,
        retry_after,
        is_account_gone,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use instant_acme::Problem;

    #[test]
    fn an_error_of_the_ca_is_one_short_line_and_may_end_the_account() {
        for (kind, expected) in [(NO_ACCOUNT, true), ("about:blank", false)] {
            let problem = Problem {
                r#type: Some(kind.to_owned()),
                detail: Some("line\n".repeat(1000)),
                status: None,
                subproblems: Vec::new(),
            };
            let cause = anyhow::Error::new(Error::Api(problem)).context("cannot order");
            let AcmeStep::Failed {
                error,
                is_account_gone,
                ..
            } = failure("gw", &cause, Duration::ZERO)
            else {
                panic!("not a failure");
            };
            assert!(error.starts_with("cannot order: API error: line line"));
            assert_eq!((error.len(), is_account_gone), (MAX_ORDER_ERROR, expected));
        }
    }
}
