//! What the services of a member's API share, whether operators call them or the portal does.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod background;
pub mod browser;
pub mod changes;
pub mod error;
pub mod search;
pub mod secrets;
pub mod walk;
pub mod web_certificate;

pub use background::blocking;
pub use error::AdminError;

use evergate_handle::MemberHandle;
use evergate_state::{Command, Outcome, Refusal, State};
use std::time::Duration;

/// Time that a change of tokens or users waits for the majority.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Commits a command, and waits for the majority.
///
/// # Errors
/// If the state refuses the command, or no majority answers in time.
pub async fn commit(node: &MemberHandle, command: Command) -> Result<(), AdminError> {
    // The log would refuse it too, but as a failure that a later attempt may not meet.
    let format = node.replica.read(State::format_version);
    let checked = format.check(std::slice::from_ref(&command));
    checked.map_err(|why| AdminError::Refused(why.to_string()))?;
    let proposed = node.log.propose(command);
    match tokio::time::timeout(COMMIT_TIMEOUT, proposed).await {
        Ok(Ok(Outcome::Refused(
            why @ (Refusal::UnknownApiToken(_) | Refusal::UnknownCertificate(_)),
        ))) => Err(AdminError::NotFound(why.to_string())),
        Ok(Ok(Outcome::Refused(why @ Refusal::StaleUser(_)))) => {
            Err(AdminError::Superseded(why.to_string()))
        }
        Ok(Ok(Outcome::Refused(why))) => Err(AdminError::Refused(why.to_string())),
        Ok(Ok(_)) => Ok(()),
        Ok(Err(failed)) => Err(AdminError::Unavailable(failed.to_string())),
        Err(_) => Err(AdminError::TimedOut(
            "no quorum: the change takes effect if the quorum returns".into(),
        )),
    }
}
