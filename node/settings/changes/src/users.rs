//! Changes of the users that the API keeps beside the policy.
//!
//! Such a change is judged as if the policy had the user, so it meets the same guards, and its
//! effects are told in the same words.

use crate::{Change, Origin, ReadState, Refused, Review, admit};
use evergate_ike::{
    certificate::KnownCrls,
    policy::{Policy, User},
};
use evergate_model::UnixMillis;
use evergate_permit::Permit;
use evergate_state::Command;
use std::sync::Arc;

/// A change of a user that somebody asks for.
#[derive(Clone, Debug)]
pub struct UserChange {
    /// The name of the user.
    pub name: String,
    /// The entry as the caller has read it. The change is refused if that is outdated.
    pub before: Option<User>,
    /// The new entry; `None` removes the user.
    pub after: Option<User>,
    /// A new expiry of a user who stays; the inner `None` stands for never.
    pub expiry: Option<Option<UnixMillis>>,
}

/// A change of a user that has passed the door.
#[derive(Debug)]
pub struct AdmittedUser {
    command: Command,
    review: Review,
}

impl AdmittedUser {
    /// The command that makes the change, and what the change does.
    pub fn into_parts(self) -> (Command, Review) {
        (self.command, self.review)
    }
}

/// Takes a change of a user through the [door](admit).
///
/// # Errors
/// If a guard refuses the change.
pub fn admit_user(
    state: &impl ReadState,
    change: UserChange,
    now: UnixMillis,
) -> Result<AdmittedUser, Refused> {
    let UserChange {
        name,
        before,
        after,
        expiry,
    } = change;
    let (version, policy) = state.read(|s| (s.policy_version(), Arc::clone(s.policy())));
    let with = |user: &Option<User>| {
        let mut policy = Policy::clone(&policy);
        if let Some(user) = user {
            policy.users.insert(name.clone(), user.clone());
        }
        policy
    };
    let former = (version, Arc::new(with(&before)));
    let as_of_policy = Change::whole(former, with(&after), Origin::User, "");
    let review = admit(state, as_of_policy, KnownCrls::default(), now)?.into_review();
    let command = Command::set_user(Permit::issue(), name, before, after, expiry);
    Ok(AdmittedUser { command, review })
}
