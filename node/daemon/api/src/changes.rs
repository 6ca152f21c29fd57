//! The way of a change of the policy through the door, and into the log.

use crate::{AdminError, blocking};
use evergate_changes::{Admitted, AdmittedUser, Change, ReadState, Refused, UserChange};
use evergate_cluster::{ProposeError, Replica};
use evergate_gateway::clock::{SystemEntropy, calendar};
use evergate_ike::{certificate::KnownCrls, env::Entropy};
use evergate_state::{Command, Outcome, Refusal, State};

/// The reason why a change was not made.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The door or the replicated state has refused it.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// A part of the policy that cannot be split, of so many bytes, exceeds a log entry.
    #[error(
        "one connection, or all tables but [connections], [secrets] and [users] together, have {0} bytes, more than a log entry can hold; nothing was changed"
    )]
    TooLarge(usize),
    /// The log or this member has failed.
    #[error(transparent)]
    Failed(#[from] AdminError),
}

impl From<ChangeError> for AdminError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Refused(Refused::State(Refusal::StalePolicy { .. })) => {
                Self::Superseded(format!(
                    "{error}: another change came first, and nothing was applied; check it, and try again"
                ))
            }
            ChangeError::Refused(_) | ChangeError::TooLarge(_) => Self::Refused(error.to_string()),
            ChangeError::Failed(error) => error,
        }
    }
}

struct Replicated(Replica);

impl ReadState for Replicated {
    fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.0.read(read)
    }
}

/// Takes a change through the [door](evergate_changes::admit).
///
/// # Errors
/// If the door refuses it.
pub async fn admit(
    replica: &Replica,
    change: Change,
    crls: KnownCrls,
) -> Result<Admitted, ChangeError> {
    let state = Replicated(replica.clone());
    let now = calendar();
    Ok(blocking(move || evergate_changes::admit(&state, change, crls, now)).await??)
}

/// Takes a change of a user through the [door](evergate_changes::admit_user).
///
/// # Errors
/// If the door refuses it.
pub async fn admit_user(
    replica: &Replica,
    change: UserChange,
) -> Result<AdmittedUser, ChangeError> {
    let state = Replicated(replica.clone());
    let now = calendar();
    Ok(blocking(move || evergate_changes::admit_user(&state, change, now)).await??)
}

/// Commits a change, and returns the new version. `beside` goes into the log entry that puts the
/// change in force.
///
/// # Errors
/// If another change has come first, or the log fails.
pub async fn commit(
    replica: &Replica,
    admitted: &Admitted,
    mut beside: Option<Command>,
) -> Result<u64, ChangeError> {
    let mut parts = admitted.commands(SystemEntropy.next_u64()).into_iter();
    while let Some(part) = parts.next() {
        let mut entry = vec![part];
        entry.extend(beside.take_if(|_| parts.len() == 0));
        match replica.propose(entry).await.as_deref() {
            Ok([Outcome::Refused(refusal), ..]) => Err(Refused::from(refusal.clone()))?,
            Ok(_) => {}
            Err(&ProposeError::TooBig(bytes)) => Err(ChangeError::TooLarge(bytes))?,
            Err(ProposeError::NotYet(why)) => Err(Refused::from(why.clone()))?,
            Err(error) => Err(AdminError::Unavailable(error.to_string()))?,
        }
    }
    Ok(admitted.replaced_version() + 1)
}
