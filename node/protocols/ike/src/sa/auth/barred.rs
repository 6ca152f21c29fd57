//! Rejects users who are disabled or were removed, regardless of authentication method.

use crate::{
    eap::LoginFailure,
    identity::Identity,
    policy::barred_user,
    record::{Login, Proof},
    sa::{Env, Failure},
};

impl Env<'_> {
    /// Fails if a peer that has proved this identity, login and these credentials is barred, or is
    /// a device that was removed.
    pub(in crate::sa) fn check_user(
        &self,
        id: &Identity,
        login: Option<&Login>,
        proof: &Proof,
    ) -> Result<(), Failure> {
        let is_barred = |name: &str| self.tickets.user(name).is_some_and(|user| user.disabled);
        let lost = login.filter(|login| login.has_lost_device(|d| self.tickets.owner_of(d)));
        let device = lost.and_then(Login::enrolled_device).map(str::to_owned);
        match barred_user(id, login, proof, is_barred).or(device) {
            None => Ok(()),
            Some(user) => Err(Failure::Login {
                user: Some(user.into()),
                why: Box::new(LoginFailure::Disabled),
            }),
        }
    }
}
