//! Rejects users who are disabled or were removed, regardless of authentication method.

use crate::{
    eap::LoginFailure,
    identity::Identity,
    policy::barred_user,
    record::{Login, Proof},
    sa::{Env, Failure},
};

impl Env<'_> {
    /// Fails if a peer that has proved this identity, login and these credentials is barred.
    pub(in crate::sa) fn check_user(
        &self,
        id: &Identity,
        login: Option<&Login>,
        proof: &Proof,
    ) -> Result<(), Failure> {
        let is_barred = |name: &str| self.tickets.user(name).is_some_and(|user| user.disabled);
        match barred_user(id, login, proof, is_barred) {
            None => Ok(()),
            Some(user) => Err(Failure::Login {
                user: Some(user.into()),
                why: Box::new(LoginFailure::Disabled),
            }),
        }
    }
}
