//! The people who use the portal: their accounts, sign-ins and devices.
//!
//! An account belongs to the user of the same name, whose entry has the groups and says whether the
//! user is disabled. Whatever works only once is used up in the apply step, and therefore once in
//! the whole cluster. Tokens are kept as their SHA-256.

mod access;
mod commands;
mod rules;

pub use access::{AccessLimits, PeerAccess, PeerAttributes, Restriction};
pub use commands::{PeopleCommand, SignInProof, SignInRefusal};
pub use rules::{RuleChange, RuleCompiler};

use crate::{
    calendar::TokenExpiries,
    limits::{MAX_WRONG_CODES, WRONG_CODE_INTERVAL},
    state::State,
};
use evergate_ike::{
    policy::{AccessPolicy, ChunkedMap, user_identity},
    record::Record,
};
use evergate_model::{Secret, UnixMillis, portal::Portal};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::Bound::{Excluded, Unbounded},
    time::Duration,
};

/// The SHA-256 of a token.
pub type TokenDigest = [u8; 32];

/// A person at an OpenID provider. No other claim identifies a person (OpenID Connect Core 1.0
/// §5.7).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    /// The claim `iss`.
    pub issuer: String,
    /// The claim `sub`.
    pub id: String,
}

/// The way in which a person signs in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credential {
    /// With a password and a one-time code.
    Local {
        /// The salted hash of the password. The password is of no use in IKE.
        password: Secret,
        /// The key of the one-time codes (RFC 6238).
        totp: Secret,
        /// The time step of the last code that was accepted (RFC 6238 §5.2).
        last_step: u64,
    },
    /// At an OpenID provider.
    Provider(Subject),
}

/// An invitation that has not been accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The token of the link.
    pub digest: TokenDigest,
    /// Expiry time, on the cluster's clock.
    pub until: UnixMillis,
    /// The key of the one-time codes that the person will have.
    pub totp: Secret,
}

/// A person's latest sign-in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignIn {
    /// The time on the cluster's clock, which differs for each sign-in of a person.
    pub at: UnixMillis,
    /// The calendar time. The cluster's clock stands still in an outage, but a sign-in ages.
    pub date: UnixMillis,
    /// What the provider has given; `None` for a local account.
    pub grant: Option<ProviderGrant>,
}

/// What is needed to ask a provider about a sign-in, and to hear of its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderGrant {
    /// The refresh token, if the provider has issued one.
    pub refresh_token: Option<Secret>,
    /// The claim `sid` (OpenID Connect Back-Channel Logout 1.0 §2.1).
    pub session: Option<String>,
    /// The claim `iat` of the first ID token, in seconds on the provider's clock.
    pub issued_at: u64,
    /// Whether only UserInfo has named the groups, at the sign-in or at a refresh. Its answer
    /// without groups then means none. Otherwise only an ID token without groups does.
    #[serde(default)]
    pub has_groups_from_userinfo: bool,
}

/// A browser in which a person is signed in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortalSession {
    /// The token of the cookie.
    pub digest: TokenDigest,
    /// Expiry time, on the cluster's clock.
    pub until: UnixMillis,
}

/// A link by which one device can be added without a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceLink {
    /// The token of the link.
    pub digest: TokenDigest,
    /// Expiry time, on the cluster's clock.
    pub until: UnixMillis,
    /// The name that the device will have.
    pub label: String,
    /// The format of the device's profile.
    pub format: String,
}

/// A device with a credential of its own. The key under which it is kept is its login name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolledDevice {
    /// The name of the user.
    pub owner: String,
    /// The name that the person has given the device.
    pub label: String,
    /// The format of the device's profile.
    pub format: String,
    /// The NT hash of the device's random password.
    pub nt_hash: Secret,
    /// Creation time, by the calendar.
    pub created: UnixMillis,
    /// The time of the device's last login, by the calendar.
    pub last_login: Option<UnixMillis>,
}

/// The account of a user at the portal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// `None` until the first invitation is accepted.
    pub credential: Option<Credential>,
    /// The open invitation. Accepting it replaces the credential.
    pub invitation: Option<Invitation>,
    /// The latest sign-in, unless it was ended. Its age decides whether it is fresh.
    pub sign_in: Option<SignIn>,
    /// The calendar time of the latest sign-in, ended or not. `None` if the provider has said since
    /// that the person is not admitted, or if the accounts were reset.
    pub admitted_at: Option<UnixMillis>,
    /// The calendar time at which the provider has ended the latest sign-in, if it has.
    #[serde(default)]
    pub refused_at: Option<UnixMillis>,
    /// The sessions, oldest first. Expired ones stay until the next one is added.
    pub sessions: Vec<PortalSession>,
    /// The person's latest link for a device.
    pub link: Option<DeviceLink>,
    /// The login names of the devices, oldest first.
    pub devices: Vec<String>,
    /// The time at which the count of wrong codes that came with the right password will have
    /// drained to zero, on the cluster's clock.
    pub wrong_codes_until: UnixMillis,
}

/// All accounts and devices.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct People {
    pub(crate) accounts: ChunkedMap<String, Account>,
    pub(crate) devices: ChunkedMap<String, EnrolledDevice>,
    /// The login names of the devices that await approval. They go on waiting if the policy stops
    /// asking for approval.
    #[serde(default)]
    unapproved: ChunkedMap<String, ()>,
    /// The user of each subject. A removed user's subject stays for as long as the name is barred,
    /// or else the person could return under another e-mail address.
    subjects: ChunkedMap<Subject, String>,
    /// The nonces of finished sign-ins at providers, each until it has expired.
    nonces: BTreeMap<TokenDigest, UnixMillis>,
    /// See [`State::sign_in_endpoints`].
    endpoints: Vec<SocketAddr>,
    /// Counts the changes that can alter a [`AccessLimits`].
    pub(crate) changes: u64,
    /// The records about all users, with or without an account.
    pub(crate) records: crate::user_records::UserRecords,
}

impl People {
    /// What a new generation keeps. Everybody signs in again: a backup may hold sign-ins, links and
    /// devices that have been ended since.
    pub(crate) fn inherited(&self) -> Self {
        let mut people = self.clone();
        for account in people.accounts.values_mut() {
            account.end_sign_in();
            account.invitation = None;
        }
        people
    }

    /// The expiry times of sessions, invitations and links.
    pub(crate) fn token_expiries(&mut self) -> impl Iterator<Item = TokenExpiries<'_>> {
        self.accounts.values_mut().flat_map(|account| {
            let sessions = account
                .sessions
                .iter_mut()
                .map(|s| (s.digest, vec![&mut s.until]));
            let invitation = account
                .invitation
                .as_mut()
                .map(|i| (i.digest, vec![&mut i.until]));
            let link = account
                .link
                .as_mut()
                .map(|l| (l.digest, vec![&mut l.until]));
            sessions.chain(invitation).chain(link)
        })
    }

    /// Ends the sign-ins whose portal or provider is not in this policy, so that no rollback brings
    /// them back.
    pub(crate) fn follow_policy(&mut self, access: &AccessPolicy) {
        for account in self.accounts.values_mut() {
            if !account.counts_under(access) {
                account.end_sign_in();
            }
        }
    }

    /// Follows the removal of a user: nothing of the account is left but its subject.
    pub(crate) fn close(&mut self, user: &str) {
        self.records.forget(user);
        let Some(account) = self.accounts.remove(user) else {
            return;
        };
        for login in &account.devices {
            self.remove_device(login);
        }
        self.changes += 1;
    }

    fn remove_device(&mut self, login: &str) {
        self.devices.remove(login);
        self.unapproved.remove(login);
    }

    /// Lets a user's one-time codes be checked again at once.
    pub(crate) fn forget_wrong_codes(&mut self, user: &str) {
        if let Some(account) = self.accounts.get_mut(user) {
            account.wrong_codes_until = UnixMillis::default();
        }
    }

    /// Follows the end of the bar on a removed user, whose name is free from then on.
    pub(crate) fn release_name(&mut self, user: &str) {
        self.subjects.retain(|_, name| name != user);
    }
}

impl Account {
    fn end_sign_in(&mut self) {
        (self.sign_in, self.link) = (None, None);
        self.sessions.clear();
    }

    /// The calendar time from which the person is [shut out](State::is_shut_out) under a policy;
    /// `None` for a user who has never signed in.
    pub(crate) fn shut_out_at(&self, access: &AccessPolicy) -> Option<UnixMillis> {
        self.credential.as_ref()?;
        let portal = access.portal.as_ref();
        let time = portal.map_or(Portal::SIGN_IN_GRACE, |p| {
            p.sign_in_lifetime + p.sign_in_grace
        });
        let lapsed = self.admitted_at.map_or(UnixMillis(0), |at| at + time);
        let grace = portal.and_then(|p| p.refusal_grace);
        let grace = grace.unwrap_or(Portal::REFUSAL_GRACE);
        Some(self.refused_at.map_or(lapsed, |at| lapsed.min(at + grace)))
    }

    /// Whether a policy has the portal, and the person's provider if there is one.
    fn counts_under(&self, access: &AccessPolicy) -> bool {
        let is_known = |subject: &Subject| {
            let mut providers = access.providers.iter();
            providers.any(|provider| provider.issuer == subject.issuer)
        };
        access.portal.is_some() && self.subject().is_none_or(is_known)
    }

    /// The subject, if the person signs in at a provider.
    pub fn subject(&self) -> Option<&Subject> {
        match &self.credential {
            Some(Credential::Provider(subject)) => Some(subject),
            _ => None,
        }
    }

    /// The time for which every one-time code is refused, because too many were wrong.
    pub fn codes_wait(&self, now: UnixMillis) -> Duration {
        let allowed = WRONG_CODE_INTERVAL * (MAX_WRONG_CODES - 1);
        self.wrong_codes_until.since(now).saturating_sub(allowed)
    }

    /// Whether this token is that of a session that has not expired.
    pub fn has_session(&self, digest: &TokenDigest, now: UnixMillis) -> bool {
        let mut sessions = self.sessions.iter();
        sessions.any(|session| session.digest == *digest && session.until > now)
    }
}

impl State {
    /// The account of the user of this name.
    pub fn account(&self, user: &str) -> Option<&Account> {
        self.body.people.accounts.get(user)
    }

    /// The accounts after a name, or all, in the order of their names.
    pub fn accounts_after(&self, user: Option<&str>) -> impl Iterator<Item = (&String, &Account)> {
        let range = (user.map_or(Unbounded, Excluded), Unbounded);
        self.body.people.accounts.range::<str, _>(range)
    }

    /// The name of a subject's user, who may have been removed.
    pub fn user_of_subject(&self, subject: &Subject) -> Option<&String> {
        self.body.people.subjects.get(subject)
    }

    /// Whether a user has an entry, and is not disabled, suspended or expired.
    pub fn may_sign_in(&self, user: &str, now: UnixMillis) -> bool {
        let is_enabled = self
            .barred_or_entry(user)
            .is_some_and(|user| !user.disabled);
        is_enabled && self.expiry_of(user).is_none_or(|at| at > now)
    }

    /// Whether a person may have no tunnel before the next sign-in, at `now` on the cluster's
    /// clock: the provider no longer admits the person, or the last sign-in or its refusal is too
    /// long ago.
    pub fn is_shut_out(&self, user: &str, now: UnixMillis) -> bool {
        self.shut_out_at(user)
            .is_some_and(|at| at <= self.calendar_time(now))
    }

    /// The calendar time from which a person is shut out.
    pub(crate) fn shut_out_at(&self, user: &str) -> Option<UnixMillis> {
        self.account(user)?.shut_out_at(&self.policy().access)
    }

    /// That time for each person.
    pub(crate) fn shut_out_times(&self) -> impl Iterator<Item = UnixMillis> {
        let accounts = self.body.people.accounts.values();
        accounts.filter_map(|account| account.shut_out_at(&self.policy().access))
    }

    /// Applies [`Command::ResetAccounts`](crate::Command::ResetAccounts). No code is later than the
    /// last step, so a local account needs a new invitation.
    pub(crate) fn reset_accounts(&mut self) -> crate::Outcome {
        let people = &mut self.body.people;
        for account in people.accounts.values_mut() {
            let credential = account
                .credential
                .take()
                .map(|credential| match credential {
                    Credential::Local { .. } => Credential::Local {
                        password: Secret::default(),
                        totp: Secret::default(),
                        last_step: u64::MAX,
                    },
                    at_provider @ Credential::Provider(_) => at_provider,
                });
            *account = Account {
                credential,
                ..Account::default()
            };
        }
        people.devices = ChunkedMap::default();
        people.unapproved = ChunkedMap::default();
        self.body.user_changes += 1;
        crate::Outcome::Applied
    }

    /// Whether a user's sign-in is fresh.
    pub fn is_signed_in(&self, user: &str, now: UnixMillis) -> bool {
        self.fresh_until(user).is_some_and(|until| until > now)
    }

    /// The established IKE SAs that hold a virtual address of this user.
    pub fn tunnels_of_person(&self, user: &str) -> Vec<&Record> {
        let identity = user_identity(user);
        let fixed = self.user_entry(user).map_or(&[][..], |u| &u.addresses);
        let holders: BTreeSet<_> = self.body.leases.holders_of(&identity, fixed).collect();
        let records = holders.into_iter().filter_map(|id| self.sa(id));
        let current = records.filter(|record| record.identities().is_some());
        current.map(|record| &**record).collect()
    }

    /// The device with this login name.
    pub fn enrolled_device(&self, login: &str) -> Option<&EnrolledDevice> {
        self.body.people.devices.get(login)
    }

    /// The devices after a login name, or all, in the order of their login names.
    pub fn devices_after(
        &self,
        login: Option<&str>,
    ) -> impl Iterator<Item = (&String, &EnrolledDevice)> {
        let range = (login.map_or(Unbounded, Excluded), Unbounded);
        self.body.people.devices.range::<str, _>(range)
    }

    /// Whether the device with this login name cannot log in before it is approved.
    pub fn awaits_approval(&self, login: &str) -> bool {
        self.body.people.unapproved.contains_key(login)
    }

    /// The number of such devices.
    pub fn unapproved_devices(&self) -> usize {
        self.body.people.unapproved.len()
    }

    /// The name of the user who has the device with this login name.
    pub fn device_owner(&self, login: &str) -> Option<String> {
        Some(self.enrolled_device(login)?.owner.clone())
    }

    /// The TCP endpoints that a browser needs for signing in: those that the names of the portal
    /// and of the providers have resolved to.
    pub fn sign_in_endpoints(&self) -> &[SocketAddr] {
        &self.body.people.endpoints
    }
}
