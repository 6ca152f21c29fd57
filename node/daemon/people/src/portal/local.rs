//! Local accounts: invitations, and sign-ins with a password and a one-time code.
//!
//! An attempt is committed as a failure before anything is checked, and refunded if it was right.
//! Guesses at several members are therefore counted together, and one source cannot fill the queue
//! of passwords.

use super::{PortalApi, passwords, refused};
use crate::{accounts, codes, tokens::ShownToken};
use evergate_api::{AdminError, browser::UNKNOWN_CLIENT};
use evergate_catalog::log;
use evergate_ike::policy::user_name;
use evergate_model::Secret;
use evergate_proto::{
    admin::SignInResponse,
    portal::{AcceptInvitationRequest, Invitation, SignInRequest},
};
use evergate_state::{
    Command, Credential, LoginAttempt, PeopleCommand, Refusal, SignInProof, State,
};
use std::{
    net::{IpAddr, SocketAddr},
    time::Instant,
};
use zeroize::Zeroizing;

/// The one answer to every failed sign-in, so that it confirms neither a name nor a password.
fn wrong() -> AdminError {
    let text = "the user name, the password or the code is wrong, or the code was used already";
    AdminError::Denied(text.into())
}

impl PortalApi {
    /// The address against which a client's failures count, unless many people share it.
    pub(super) fn source(&self, from: SocketAddr) -> Option<IpAddr> {
        let mut shared = self.node.shared_addresses.iter();
        let is_shared = shared.any(|net| net.contains(&from.ip().to_canonical()));
        (from != UNKNOWN_CLIENT && !is_shared).then_some(from.ip())
    }

    fn attempt(&self, user: &str, from: SocketAddr) -> LoginAttempt {
        LoginAttempt {
            user: user.to_owned(),
            address: self.source(from),
            hides_name: false,
        }
    }

    pub(super) async fn invitation(&self, link: &ShownToken) -> Result<Invitation, AdminError> {
        let title = self.settings()?.title;
        let key = self.key_of_invitation(link).await?;
        Ok(Invitation {
            user: link.user.clone(),
            totp_key: codes::base32(&key),
            totp_uri: codes::uri(&key, &title, &link.user),
        })
    }

    pub(super) async fn set_up(
        &self,
        link: &ShownToken,
        request: AcceptInvitationRequest,
        from: SocketAddr,
    ) -> Result<SignInResponse, AdminError> {
        let password = Zeroizing::new(request.password);
        self.settings()?;
        let key = self.key_of_invitation(link).await?;
        passwords::check_new(&password)?;
        let _slot = self.with_password.take()?;
        self.charge(&link.user, from).await?;
        let Some(step) = codes::step_of(&key, &request.code, self.clock().calendar()) else {
            let text = "the code is wrong: check the key in the app, and the time on its device";
            return Err(AdminError::Denied(text.into()));
        };
        self.refund(&link.user, from);
        let proving = SignInProof::Invitation {
            digest: link.digest,
            password: passwords::hash(password, None).await?,
            step,
        };
        self.start_session(&link.user, proving, from).await
    }

    pub(super) async fn sign_in_locally(
        &self,
        request: SignInRequest,
        from: SocketAddr,
    ) -> Result<SignInResponse, AdminError> {
        let password = Zeroizing::new(request.password);
        self.settings()?;
        let user = user_name(request.user.trim()).ok_or_else(wrong)?;
        let _slot = self.with_password.take()?;
        // After this commit the member also has every earlier change of the account.
        self.charge(&user, from).await?;
        let stored = |state: &State| match state.account(&user)?.credential.as_ref()? {
            Credential::Local { password, .. } => Some(password.clone()),
            Credential::Provider(_) => None,
        };
        let stored = self.node.replica.read(stored);
        let password = passwords::hash(password, stored).await?;
        let step = self.check_factors(&user, &password, &request.code, from);
        let step = step.ok_or_else(wrong)?;
        self.refund(&user, from);
        let proving = SignInProof::Code { password, step };
        self.start_session(&user, proving, from).await
    }

    /// The time step of the code, if the password's hash and the code are right.
    fn check_factors(
        &self,
        user: &str,
        hash: &Secret,
        code: &str,
        from: SocketAddr,
    ) -> Option<u64> {
        let replica = &self.node.replica;
        let clock = self.clock();
        let account = replica.read(|state| state.account(user).cloned())?;
        let (key, last_step) = match &account.credential {
            Some(Credential::Local {
                password,
                totp,
                last_step,
            }) if password == hash => (totp, *last_step),
            _ => return None,
        };
        if !account.codes_wait(clock.now()).is_zero() {
            if let Some(suppressed) = self.warnings.pass(Instant::now()) {
                log!(CodesGuessed, user, %from, suppressed, "one-time codes are being guessed");
            }
            return None;
        }
        let step = codes::step_of(key, code, clock.calendar());
        if step.is_none() {
            // Waiting for this commit would show that the password is right. The attempt itself is
            // counted already.
            let count = accounts::command(user, PeopleCommand::CountWrongCode);
            let _ = replica.propose_lazy(vec![count]);
        }
        step.filter(|step| *step > last_step)
    }

    async fn key_of_invitation(&self, link: &ShownToken) -> Result<Secret, AdminError> {
        let found = self.find(|state, now| {
            let open = state.account(&link.user)?.invitation.as_ref()?;
            let is_valid = open.until > now && state.may_sign_in(&link.user, now);
            (open.digest == link.digest && is_valid).then(|| open.totp.clone())
        });
        let spent = "this invitation was used already, has expired or was replaced: ask your \
                     administrator for a new one";
        found.await.ok_or_else(|| AdminError::Denied(spent.into()))
    }

    /// Counts an attempt as a failure. An attempt that is known to be too early costs no commit.
    async fn charge(&self, user: &str, from: SocketAddr) -> Result<(), AdminError> {
        let attempt = self.attempt(user, from);
        let now = self.clock().now();
        if self.node.replica.read(|s| s.is_throttled(&attempt, now)) {
            return Err(refused(&Refusal::Throttled));
        }
        let failed = true;
        self.commit(Command::AttemptLogin { attempt, failed }).await
    }

    fn refund(&self, user: &str, from: SocketAddr) {
        let attempt = self.attempt(user, from);
        let count = 1;
        // If this is lost, the failure drains like any other.
        let _ = self
            .node
            .replica
            .propose_lazy(vec![Command::RefundLogin { attempt, count }]);
    }
}
