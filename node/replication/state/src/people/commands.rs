//! The changes of accounts. Whoever proposes a change has checked the password, the code or the
//! provider's token; apply checks that this proof is still the current one, and unused.

use super::{
    Account, Credential, DeviceLink, EnrolledDevice, Invitation, PortalSession, ProviderGrant,
    SignIn, Subject, TokenDigest,
};
use crate::{
    command::{Outcome, Refusal},
    limits::{
        MAX_DEVICES, MAX_NONCES, MAX_PORTAL_SESSIONS, MAX_SIGN_IN_ENDPOINTS, WRONG_CODE_INTERVAL,
    },
    state::State,
};
use evergate_ike::policy::User;
use evergate_model::{Secret, UnixMillis};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The proof by which a person signs in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SignInProof {
    /// The token of the invitation, a new password, and a code of the invitation's key.
    Invitation {
        /// The token.
        digest: TokenDigest,
        /// The salted hash of the new password.
        password: Secret,
        /// The time step of the code.
        step: u64,
    },
    /// The password and a code.
    Code {
        /// The hash against which the password was checked.
        password: Secret,
        /// The time step of the code.
        step: u64,
    },
    /// An ID token. The first sign-in of a subject adds the user.
    Provider {
        /// The person.
        subject: Subject,
        /// The person's groups, which replace those of the user's entry.
        groups: Vec<String>,
        /// The token's nonce, and the time on the cluster's clock from which it is refused anyway.
        nonce: (TokenDigest, UnixMillis),
        /// What the provider has given.
        grant: ProviderGrant,
    },
}

/// A change of the account of one user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeopleCommand {
    /// Replaces the invitation. The user must have an entry, and no subject.
    Invite(Invitation),
    /// Makes the sign-in fresh, and adds a session.
    SignIn(SignInProof, PortalSession),
    /// Ends one session. The sign-in stays fresh.
    SignOut(TokenDigest),
    /// Ends the sign-in of this time, or else any, with all sessions and the link.
    EndSignIn(Option<UnixMillis>),
    /// Likewise, because the provider no longer admits the person. The person loses all groups, and
    /// is [shut out](State::is_shut_out).
    ShutOut(Option<UnixMillis>),
    /// Records what the provider has answered about a sign-in that still holds.
    Confirm {
        /// The time of the sign-in.
        at: UnixMillis,
        /// The refresh token that replaces the former one.
        refresh_token: Option<Secret>,
        /// The groups, if the provider has named them.
        groups: Option<Vec<String>>,
    },
    /// Replaces the link for a device, on behalf of this session.
    Link(TokenDigest, DeviceLink),
    /// Adds a device, whose `owner`, `created` and `last_login` apply sets.
    AddDevice {
        /// The token of a session, or of the link, which is used up.
        by: TokenDigest,
        /// The device's login name.
        login: String,
        /// The device.
        device: EnrolledDevice,
    },
    /// Removes the device with this login name. Every session of the person but `keep` ends, and so
    /// does the link, since a lost device may have them.
    RemoveDevice {
        /// The device's login name.
        login: String,
        /// The session that removes the device.
        keep: Option<TokenDigest>,
    },
    /// Counts a wrong one-time code that came with the right password.
    CountWrongCode,
    /// Lets the device with this login name log in.
    ApproveDevice(String),
    /// Ends the sign-in of this time, because the provider has refused or ended it. The person is
    /// [shut out](State::is_shut_out) after a short grace.
    EndByProvider(UnixMillis),
    /// Sets [`ProviderGrant::has_groups_from_userinfo`] for the sign-in of this time.
    NoteGroupsFromUserinfo(UnixMillis),
}

/// The reason why a change of an account is refused. The text is meant for the person.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignInRefusal {
    /// The link, code, token or session is not valid any more.
    #[error("this link, code or session was used already, has expired or was replaced")]
    Spent,
    /// The user is disabled, has expired or was removed, or has no entry.
    #[error("this user is disabled, has expired or was removed")]
    Barred,
    /// The name belongs to somebody else, or the person signs in in another way.
    #[error("this user name belongs to an account that signs in in another way")]
    NameTaken,
    /// The person has as many devices as the policy allows.
    #[error("there are as many devices as are allowed: remove one first")]
    TooManyDevices,
    /// The person has no such device.
    #[error("there is no such device")]
    UnknownDevice,
}

impl From<SignInRefusal> for Refusal {
    fn from(why: SignInRefusal) -> Self {
        Self::SignIn(why)
    }
}

/// Passes if the condition holds.
fn require(condition: bool, otherwise: SignInRefusal) -> Result<(), SignInRefusal> {
    condition.ok_or(otherwise)
}

impl Account {
    fn add_session(&mut self, session: &PortalSession) {
        if self.sessions.len() >= MAX_PORTAL_SESSIONS {
            self.sessions.remove(0);
        }
        self.sessions.push(session.clone());
    }

    /// The grant of the sign-in of this time.
    fn grant_of(&mut self, at: UnixMillis) -> Result<&mut ProviderGrant, SignInRefusal> {
        let sign_in = self.sign_in.as_mut().filter(|known| known.at == at);
        let grant = sign_in.and_then(|sign_in| sign_in.grant.as_mut());
        grant.ok_or(SignInRefusal::Spent)
    }
}

impl State {
    /// Changes a copy of the account, so that a refusal leaves nothing half made.
    pub(crate) fn change_people(
        &mut self,
        user: &str,
        change: &PeopleCommand,
    ) -> Result<Outcome, Refusal> {
        let known = self.account(user).cloned();
        let now = self.clock();
        let is_first = matches!(change, PeopleCommand::Invite(_) | PeopleCommand::SignIn(..));
        require(known.is_some() || is_first, SignInRefusal::Spent)?;
        let mut account = known.unwrap_or_default();
        let at = account.sign_in.as_ref().map(|sign_in| sign_in.at);
        match change {
            PeopleCommand::Invite(invitation) => {
                require(self.may_sign_in(user, now), SignInRefusal::Barred)?;
                require(account.subject().is_none(), SignInRefusal::NameTaken)?;
                account.invitation = Some(invitation.clone());
            }
            PeopleCommand::SignIn(proving, session) => {
                let grant = self.accept_proof(user, &mut account, proving)?;
                let at = now.max(UnixMillis(at.map_or(0, |at| at.0.saturating_add(1))));
                self.note_sign_in(&mut account, at, grant);
                // A session that has lapsed with the former sign-in must not return with this one.
                let was_fresh = self.is_signed_in(user, now);
                account.sessions.retain(|s| was_fresh && s.until > now);
                account.add_session(session);
                self.body.people.changes += 1;
            }
            PeopleCommand::SignOut(digest) => account.sessions.retain(|s| s.digest != *digest),
            PeopleCommand::EndSignIn(meant) => {
                require(meant.is_none() || *meant == at, SignInRefusal::Spent)?;
                account.end_sign_in();
                self.body.people.changes += 1;
            }
            PeopleCommand::EndByProvider(meant) => {
                require(Some(*meant) == at, SignInRefusal::Spent)?;
                self.note_refusal(&mut account);
            }
            PeopleCommand::ShutOut(meant) => {
                require(meant.is_none() || *meant == at, SignInRefusal::Spent)?;
                account.end_sign_in();
                account.admitted_at = None;
                // Nothing may prevent this change, and without a sign-in no group has any effect.
                let _ = self.set_groups(user, &[]);
                self.body.user_changes += 1;
            }
            PeopleCommand::Confirm {
                at,
                refresh_token,
                groups,
            } => {
                let grant = account.grant_of(*at)?;
                grant.refresh_token = refresh_token.clone().or(grant.refresh_token.take());
                if let Some(groups) = groups {
                    self.set_groups(user, groups)?;
                }
            }
            PeopleCommand::NoteGroupsFromUserinfo(at) => {
                account.grant_of(*at)?.has_groups_from_userinfo = true;
            }
            PeopleCommand::Link(session, link) => {
                require(account.has_session(session, now), SignInRefusal::Spent)?;
                self.check_room(user, &account)?;
                account.link = Some(link.clone());
            }
            PeopleCommand::AddDevice { by, login, device } => {
                self.add_device(user, &mut account, by, (login, device))?;
            }
            PeopleCommand::RemoveDevice { login, keep } => {
                let is_valid = keep.is_none_or(|session| account.has_session(&session, now));
                require(is_valid, SignInRefusal::Spent)?;
                let is_own = account.devices.contains(login);
                require(is_own, SignInRefusal::UnknownDevice)?;
                account.devices.retain(|other| other != login);
                account.sessions.retain(|s| Some(s.digest) == *keep);
                account.link = None;
                self.body.people.remove_device(login);
                self.body.people.changes += 1;
                self.body.user_changes += 1;
            }
            PeopleCommand::ApproveDevice(login) => {
                require(
                    account.devices.contains(login),
                    SignInRefusal::UnknownDevice,
                )?;
                self.body.people.unapproved.remove(login);
            }
            PeopleCommand::CountWrongCode => {
                if account.codes_wait(now).is_zero() {
                    let until = account.wrong_codes_until.max(now);
                    account.wrong_codes_until = until + WRONG_CODE_INTERVAL;
                }
            }
        }
        let before = self.body.people.accounts.insert(user.to_owned(), account);
        self.body.people.changes += u64::from(before.is_none());
        Ok(Outcome::Applied)
    }

    fn note_sign_in(
        &mut self,
        account: &mut Account,
        at: UnixMillis,
        grant: Option<ProviderGrant>,
    ) {
        let date = self.calendar_time(at);
        account.sign_in = Some(SignIn { at, date, grant });
        (account.admitted_at, account.refused_at) = (Some(date), None);
        self.expect_expiry(account.shut_out_at(&self.policy().access));
    }

    fn note_refusal(&mut self, account: &mut Account) {
        account.end_sign_in();
        account.refused_at = Some(self.calendar_time(self.clock()));
        self.expect_expiry(account.shut_out_at(&self.policy().access));
        self.body.people.changes += 1;
        // Without any grace, the person's tunnels end now.
        self.body.user_changes += 1;
    }

    /// Uses up a proof, and returns what a provider has given with it.
    fn accept_proof(
        &mut self,
        user: &str,
        account: &mut Account,
        proving: &SignInProof,
    ) -> Result<Option<ProviderGrant>, Refusal> {
        let now = self.clock();
        let is_new = self.barred_or_entry(user).is_none();
        require(is_new || self.may_sign_in(user, now), SignInRefusal::Barred)?;
        let takes_codes = account.codes_wait(now).is_zero();
        match proving {
            SignInProof::Invitation {
                digest,
                password,
                step,
            } => {
                let is_valid =
                    |known: &mut Invitation| known.digest == *digest && known.until > now;
                let invitation = account.invitation.take_if(is_valid);
                account.credential = Some(Credential::Local {
                    totp: invitation.ok_or(SignInRefusal::Spent)?.totp,
                    password: password.clone(),
                    last_step: *step,
                });
                account.wrong_codes_until = UnixMillis::default();
                account.end_sign_in();
                Ok(None)
            }
            SignInProof::Code {
                password: checked,
                step,
            } => match &mut account.credential {
                Some(Credential::Local {
                    password,
                    last_step,
                    ..
                }) if takes_codes && password == checked && *last_step < *step => {
                    *last_step = *step;
                    Ok(None)
                }
                _ => Err(SignInRefusal::Spent.into()),
            },
            SignInProof::Provider {
                subject,
                groups,
                nonce,
                grant,
            } => {
                let is_free = is_new && self.user_of_subject(subject).is_none();
                let is_own = account.subject() == Some(subject);
                require(is_free || is_own, SignInRefusal::NameTaken)?;
                self.check_nonce(nonce)?;
                self.set_groups(user, groups)?;
                self.keep_nonce(nonce);
                self.body
                    .people
                    .subjects
                    .insert(subject.clone(), user.to_owned());
                account.credential = Some(Credential::Provider(subject.clone()));
                Ok(Some(grant.clone()))
            }
        }
    }

    pub(crate) fn check_nonce(
        &self,
        (nonce, until): &(TokenDigest, UnixMillis),
    ) -> Result<(), SignInRefusal> {
        let is_unused = *until > self.clock() && !self.body.people.nonces.contains_key(nonce);
        require(is_unused, SignInRefusal::Spent)
    }

    /// Beyond the limit, only the provider refuses a code that is used again. Refusing sign-ins
    /// instead would let one person lock out all others.
    pub(crate) fn keep_nonce(&mut self, (nonce, until): &(TokenDigest, UnixMillis)) {
        let now = self.clock();
        let nonces = &mut self.body.people.nonces;
        nonces.retain(|_, until| *until > now);
        if nonces.len() < MAX_NONCES {
            nonces.insert(*nonce, *until);
        }
    }

    /// Gives a user the groups from a provider, and an entry if there is none. An entry of the
    /// policy keeps its own groups.
    fn set_groups(&mut self, name: &str, groups: &[String]) -> Result<(), Refusal> {
        let before = self.added_user(name).cloned();
        let user = User {
            groups: groups.to_vec(),
            ..before.clone().unwrap_or_default()
        };
        if before.as_ref() != Some(&user) && !self.policy().users.contains_key(name) {
            self.set_user(name, before.as_ref(), Some(&user))?;
        }
        Ok(())
    }

    /// Checks that a person may add a device now.
    fn check_room(&self, user: &str, account: &Account) -> Result<(), Refusal> {
        let now = self.clock();
        require(self.may_sign_in(user, now), SignInRefusal::Barred)?;
        require(self.is_signed_in(user, now), SignInRefusal::Spent)?;
        let portal = self.policy().access.portal.as_ref();
        let has_room = account.devices.len() < portal.map_or(0, |p| p.max_devices.into());
        require(has_room, SignInRefusal::TooManyDevices)?;
        match self.body.people.devices.len() < MAX_DEVICES {
            true => Ok(()),
            false => Err(Refusal::Limit("devices")),
        }
    }

    fn add_device(
        &mut self,
        user: &str,
        account: &mut Account,
        by: &TokenDigest,
        (login, device): (&String, &EnrolledDevice),
    ) -> Result<(), Refusal> {
        let now = self.clock();
        let link = account
            .link
            .take_if(|link| link.digest == *by && link.until > now);
        let is_valid = link.is_some() || account.has_session(by, now);
        require(is_valid, SignInRefusal::Spent)?;
        self.check_room(user, account)?;
        let is_free = self.enrolled_device(login).is_none();
        require(is_free, SignInRefusal::NameTaken)?;
        let device = EnrolledDevice {
            owner: user.to_owned(),
            created: self.calendar_time(now),
            last_login: None,
            ..device.clone()
        };
        self.body.people.devices.insert(login.clone(), device);
        account.devices.push(login.clone());
        let portal = self.policy().access.portal.as_ref();
        if portal.is_some_and(|portal| portal.approve_devices) {
            self.body.people.unapproved.insert(login.clone(), ());
        }
        Ok(())
    }

    pub(crate) fn set_sign_in_endpoints(&mut self, all: &[SocketAddr]) -> Outcome {
        let people = &mut self.body.people;
        people.endpoints = all.iter().take(MAX_SIGN_IN_ENDPOINTS).copied().collect();
        people.changes += 1;
        Outcome::Applied
    }
}
