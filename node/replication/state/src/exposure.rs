//! The secrets that a compromised member could read.
//!
//! Apply replaces or voids those that the cluster has made itself. Of the others the state keeps
//! fingerprints, so that it can always tell which are still in use.

use crate::{
    Acme, ConsoleSessions, Pki, SaKey, command::Outcome, enrolment::EnrolmentStage, keys::KeyId,
    secrets::SecretPurpose, state::State, tickets::SuspendedTickets,
};
use evergate_ike::{
    policy::{AccessPolicy, ChunkedMap, Policy, User},
    record::Fingerprint,
};
use evergate_model::{Secret, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// The declaration that a host which was a member is in the hands of an attacker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compromise {
    /// The name that the member had.
    pub member: String,
    /// The calendar time of the declaration.
    pub date: UnixMillis,
    /// The new cluster-wide secrets, in the order of [`SecretPurpose::ALL`].
    pub secrets: [Secret; SecretPurpose::ALL.len()],
}

/// All that was exposed by the compromises so far. It is never forgotten, because an old file or an
/// earlier version of the policy can bring a secret back at any time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    /// The member of the latest compromise.
    pub member: String,
    /// The calendar time at which that compromise was declared.
    pub date: UnixMillis,
    secrets: BTreeSet<Fingerprint>,
    cluster_keys: BTreeSet<KeyId>,
}

/// The use of a secret, in the order in which an operator should replace secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecretKind {
    /// The key that seals disks and backups; named by a member that has it.
    ClusterKey,
    /// The key of the users' CA; it has no name.
    UsersCa,
    /// A pre-shared key of `[secrets]`.
    PreSharedKey,
    /// A private key of `[secrets]`.
    PrivateKey,
    /// The key of a certificate of `[acme]`.
    AcmeKey,
    /// A post-quantum pre-shared key.
    Ppk,
    /// The password with which a connection logs in at its peer.
    OwnPassword,
    /// A shared secret of a RADIUS group.
    Radius,
    /// The client secret at an OpenID provider.
    ClientSecret,
    /// The URL of the webhook in `[alerts]`.
    Webhook,
    /// The password of a user. Its NT hash is enough to log in.
    Password,
}

/// A secret with its use, and the name of its entry.
type Named<'a> = (SecretKind, &'a str, &'a Secret);

impl Exposure {
    /// Whether a compromised member could read this secret.
    pub fn includes(&self, secret: &Secret) -> bool {
        self.secrets.contains(&fingerprint(secret))
    }

    /// Whether a compromised member had this cluster key.
    pub(crate) fn has_key(&self, key: KeyId) -> bool {
        self.cluster_keys.contains(&key)
    }

    /// The name of the first entry in which a change of the policy takes an exposed secret into
    /// use again. The time grows with the size of the change.
    pub fn revived<'p>(&self, before: &Policy, after: &'p Policy) -> Option<&'p str> {
        let kept = fingerprints(secrets_since(after, before));
        let mut given = secrets_since(before, after).into_iter();
        let revived = given
            .find(|(_, _, secret)| self.includes(secret) && !kept.contains(&fingerprint(secret)));
        revived.map(|(_, name, _)| name)
    }
}

/// Leaves out final zeros. HMAC pads a short key with zeros, so they make no other key.
fn fingerprint(secret: &Secret) -> Fingerprint {
    let bytes = secret.expose();
    let zeros = bytes.iter().rev().take_while(|byte| **byte == 0).count();
    Fingerprint::of(&bytes[..bytes.len() - zeros])
}

fn fingerprints(secrets: Vec<Named<'_>>) -> BTreeSet<Fingerprint> {
    let all = secrets.into_iter();
    all.map(|(_, _, secret)| fingerprint(secret)).collect()
}

/// The secrets of a policy, except for the connections, pre-shared keys and users that are the same
/// in an `earlier` one.
fn secrets_since<'p>(earlier: &Policy, policy: &'p Policy) -> Vec<Named<'p>> {
    use SecretKind::*;
    // Each table is named, so that nobody adds one with a secret and forgets this list.
    let Policy {
        connections,
        secrets,
        users,
        ppks,
        private_keys,
        radius,
        alerts,
        access:
            AccessPolicy {
                providers,
                rules: _,
                quotas: _,
                portal: _,
            },
        acme: _,
        authorities: _,
        former_authorities: _,
        pools: _,
        interfaces: _,
        retransmit: _,
        gateways: _,
        algorithms: _,
        managed: _,
    } = policy;
    let mut all = Vec::new();
    let changed = earlier.connections.difference(connections).new.into_iter();
    for connection in changed.filter_map(|c| connections.get(&c.name)) {
        let logins = (0..connection.rounds().0).filter_map(|r| connection.local_auth(r).eap());
        let hashes = logins.filter_map(|login| login.nt_hash.as_ref());
        all.extend(hashes.map(|hash| (OwnPassword, &connection.name[..], hash)));
    }
    let changed = earlier.secrets.difference(secrets).new.into_iter();
    let changed = changed.filter_map(|key| secrets.get(&key.name));
    all.extend(changed.map(|key| (PreSharedKey, &key.name[..], &key.secret)));
    let changed = users.difference(&earlier.users);
    for (name, user) in changed.filter_map(|(name, _)| users.get_key_value(name)) {
        all.extend(user.nt_hash.iter().map(|hash| (Password, &name[..], hash)));
    }
    all.extend(ppks.iter().map(|ppk| (Ppk, &ppk.name[..], &ppk.secret)));
    let keys = private_keys.iter();
    all.extend(keys.map(|key| (PrivateKey, &key.name[..], &key.pkcs8)));
    for group in radius {
        let of_servers = group.servers.iter().flat_map(|server| &server.secret);
        let shared = of_servers.chain(&group.secret);
        all.extend(shared.map(|secret| (Radius, &group.name[..], secret)));
    }
    for provider in providers {
        let secret = provider.client_secret.iter();
        all.extend(secret.map(|secret| (ClientSecret, &provider.name[..], secret)));
    }
    all.extend(alerts.webhook.iter().map(|url| (Webhook, "alerts", url)));
    all
}

impl State {
    /// What compromised members could read; `None` if no compromise was declared.
    pub fn exposure(&self) -> Option<&Arc<Exposure>> {
        self.body.exposure.as_ref()
    }

    /// Whether a compromised member could read this secret.
    pub fn is_exposed(&self, secret: &Secret) -> bool {
        self.exposure().is_some_and(|known| known.includes(secret))
    }

    /// Copies the secrets that are in use, so that they can be [compared](SecretsInUse::exposed)
    /// while the state changes. `None` if no compromise was declared.
    pub fn secrets_in_use(&self) -> Option<SecretsInUse> {
        let exposure = Arc::clone(self.exposure()?);
        let has_old_key = |member: &&str| {
            let mut has = self.keys_of(member).into_iter().flat_map(|keys| &keys.has);
            has.any(|key| exposure.cluster_keys.contains(key))
        };
        let members = self.members().map(|(name, _)| name).filter(has_old_key);
        Some(SecretsInUse {
            with_old_key: members.map(str::to_owned).collect(),
            policy: Arc::clone(self.policy()),
            users: self.body.users.clone(),
            acme: Arc::clone(&self.body.acme),
            pki: Arc::clone(self.pki()),
            exposure,
        })
    }

    /// Applies [`Command::DeclareCompromise`](crate::Command::DeclareCompromise).
    pub(crate) fn declare_compromise(&mut self, compromise: &Compromise) -> Outcome {
        self.note_exposure(compromise);
        for (purpose, secret) in SecretPurpose::ALL.into_iter().zip(&compromise.secrets) {
            self.replace_secret(purpose, secret);
        }
        let invited = self
            .enrolments()
            .filter(|(_, enrolment)| matches!(enrolment.stage, EnrolmentStage::Invited { .. }));
        for name in Vec::from_iter(invited.map(|(name, _)| name.to_owned())) {
            // An invited member has no node, so this is never refused.
            let _ = self.end_enrolment(&name, None);
        }
        self.body.api_tokens.clear();
        self.body.console = ConsoleSessions::default();
        self.body.tickets = SuspendedTickets::default();
        self.reset_accounts();
        Arc::make_mut(&mut self.body.acme).renew_all();
        let pki = Arc::make_mut(&mut self.body.pki);
        pki.portal = None;
        pki.revision = pki.revision.wrapping_add(1);
        self.terminate(&Vec::from_iter(self.sas().map(|sa| SaKey::Ike(sa.id))))
    }

    fn note_exposure(&mut self, compromise: &Compromise) {
        let mut exposure = self.body.exposure.take().unwrap_or_default();
        let known = Arc::make_mut(&mut exposure);
        known.member.clone_from(&compromise.member);
        known.date = compromise.date;
        let policy = self.policy();
        let mut read = secrets_since(&Policy::default(), policy);
        let fallback = self.policy_trial().map(|trial| &trial.fallback);
        for revision in self.revisions().chain(fallback) {
            read.extend(secrets_since(policy, &revision.policy));
        }
        read.extend(beside_policy(&self.body.users, &self.body.acme, self.pki()));
        known.secrets.extend(fingerprints(read));
        let keys = self.members().filter_map(|(name, _)| self.keys_of(name));
        known.cluster_keys.extend(keys.flat_map(|keys| &keys.has));
        self.body.exposure = Some(exposure);
    }
}

/// The users that the API has added.
type Users = ChunkedMap<String, User>;

/// The secrets that the state has beside the policy, and that a compromise does not void.
fn beside_policy<'s>(users: &'s Users, acme: &'s Acme, pki: &'s Pki) -> Vec<Named<'s>> {
    let passwords = users
        .iter()
        .filter_map(|(name, user)| Some((SecretKind::Password, &name[..], user.nt_hash.as_ref()?)));
    let ordered = acme
        .keys()
        .map(|(name, key)| (SecretKind::AcmeKey, name, key));
    let issuers = pki.issuers.iter();
    let issuers = issuers.map(|issuer| (SecretKind::UsersCa, "", &issuer.own.key));
    passwords.chain(ordered).chain(issuers).collect()
}

/// The secrets of a state in which a compromise was declared.
pub struct SecretsInUse {
    /// What the compromised members could read.
    pub exposure: Arc<Exposure>,
    with_old_key: Vec<String>,
    policy: Arc<Policy>,
    users: Users,
    acme: Arc<Acme>,
    pki: Arc<Pki>,
}

impl SecretsInUse {
    /// The use and name of each exposed secret. This hashes all secrets.
    pub fn exposed(&self) -> BTreeSet<(SecretKind, &str)> {
        let policy = &self.policy;
        let beside = beside_policy(&self.users, &self.acme, &self.pki).into_iter();
        let is_used = |(kind, name, _): &Named<'_>| match kind {
            SecretKind::AcmeKey => policy.acme_certificate(name).is_some(),
            SecretKind::Password => !policy.users.contains_key(*name),
            _ => true,
        };
        let all = secrets_since(&Policy::default(), policy).into_iter();
        let exposed = all
            .chain(beside.filter(is_used))
            .filter(|(_, _, secret)| self.exposure.includes(secret));
        let members = self.with_old_key.iter();
        exposed
            .map(|(kind, name, _)| (kind, name))
            .chain(members.map(|name| (SecretKind::ClusterKey, &name[..])))
            .collect()
    }
}
