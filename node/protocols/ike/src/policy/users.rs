//! The cluster's local users, and the names by which a peer is matched to a user.

use super::{AccessPolicy, Connection, Pool, Resources};
use crate::{
    identity::{IdPattern, Identity, dn},
    record::{Login, Proof},
};
use evergate_model::Secret;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, net::IpAddr};

/// A local user. Its name is the key under which it is kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The NT hash of the password (RFC 2759 §8.3), which is all that MSCHAPv2 needs, and as secret
    /// as the password. `None` for a user who logs in by certificate only.
    pub nt_hash: Option<Secret>,
    /// The groups by which connections and pools may be chosen.
    pub groups: Vec<String>,
    /// Fixed virtual addresses, at most one per family.
    pub addresses: Vec<IpAddr>,
    /// Whether the user is barred from logging in and from staying connected.
    pub disabled: bool,
}

impl User {
    /// A digest of the entry, which changes with any of its parts.
    pub fn digest(&self) -> Secret {
        crate::encoding::digest_of(self)
    }
}

/// The canonical form of a local user's name, in which case does not matter; `None` if no client
/// could log in by it, or if blanks around it would make it look like another.
pub fn user_name(text: &str) -> Option<String> {
    let is_plain = !text.contains('\\') && text.trim() == text;
    (is_login_name(text) && is_plain).then(|| canonical(text))
}

/// The beginning of the login name of every device of the portal.
pub const DEVICE_PREFIX: &str = "device-";

/// The lower-case letters and digits that follow [`DEVICE_PREFIX`].
pub const DEVICE_ID_LEN: usize = 10;

/// Whether a name, in lower case, has the form that is reserved for the devices of the portal.
pub fn is_device_name(name: &str) -> bool {
    let is_plain = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit();
    let id = name.strip_prefix(DEVICE_PREFIX);
    id.is_some_and(|id| id.len() == DEVICE_ID_LEN && id.bytes().all(is_plain))
}

/// Whether a peer may claim this name.
pub(crate) fn is_login_name(text: &str) -> bool {
    (1..=evergate_eap::MAX_IDENTITY).contains(&text.len()) && !text.contains(char::is_control)
}

/// A user's name as a client or a server sends it: in UTF-8, or else in ISO 8859-1, as older
/// Windows clients do.
pub fn name_from_bytes(bytes: &[u8]) -> String {
    let latin1 = |_| bytes.iter().copied().map(char::from).collect();
    str::from_utf8(bytes).map_or_else(latin1, str::to_owned)
}

/// Whether two names are those of one user. Wherever names of users are compared, case does not
/// matter, nor does the spelling of a distinguished name.
pub fn is_same_name(one: &str, other: &str) -> bool {
    one == other || canonical(one) == canonical(other)
}

impl IdPattern {
    /// Whether the identity of a user who has logged in matches, by the rule of [`is_same_name`].
    pub fn matches_user(&self, user: &Identity) -> bool {
        self.matches(user) || matches!(self, Self::Exact(id) if name_of(id) == name_of(user))
    }
}

/// The local user that a client means by a name: without `DOMAIN\`, and in lower case.
pub fn local_user(name: &str) -> String {
    canonical(without_domain(name))
}

/// A name in lower case, and a distinguished name in one spelling.
pub(super) fn canonical(name: &str) -> String {
    let subject = match name.contains('=').then(|| name.parse()) {
        Some(Ok(Identity::Dn(der))) => dn::folded_text(&der),
        _ => None,
    };
    subject.unwrap_or_else(|| name.to_lowercase())
}

/// A name without `DOMAIN\`. In a distinguished name a backslash is an escape.
pub(crate) fn without_domain(name: &str) -> &str {
    let split = name
        .split_once('\\')
        .filter(|(domain, _)| !domain.contains('='));
    split.map_or(name, |(_, user)| user)
}

/// The identity of the user of this name.
pub fn user_identity(name: &str) -> Identity {
    let is_structured = |id: &Identity| matches!(id, Identity::Dn(_) | Identity::Address(_));
    match name.parse().ok().filter(is_structured) {
        Some(id) => id,
        None if name.contains('@') => Identity::Email(name.to_lowercase().into()),
        None => Identity::Fqdn(name.to_lowercase().into()),
    }
}

/// The name of the user that an identity denotes. Equivalent identities have the same.
pub fn name_of(id: &Identity) -> String {
    let name = match id {
        Identity::Fqdn(name) | Identity::Email(name) => Some(name.as_str().to_lowercase()),
        Identity::Dn(der) => dn::folded_text(der),
        _ => None,
    };
    name.unwrap_or_else(|| id.to_string().to_lowercase())
}

/// All names of users that an identity may stand for: its own, the common names in a distinguished
/// name, and the text of a key ID.
pub fn names_in(id: &Identity) -> Vec<String> {
    let mut names = vec![name_of(id)];
    match id {
        Identity::Dn(der) => names.extend(dn::common_names(der)),
        Identity::KeyId(key) => names.extend(str::from_utf8(key).map(str::to_lowercase)),
        _ => {}
    }
    names
}

/// The user whose status bars a peer from logging in and staying connected, regardless of
/// authentication method: the first of the peer's names that `is_barred`.
///
/// `id` is the peer's proven identity. A RADIUS server takes `DOMAIN\carol` and `carol@realm` for
/// `carol`, so these count as that user too.
pub fn barred_user(
    id: &Identity,
    login: Option<&Login>,
    proof: &Proof,
    is_barred: impl Fn(&str) -> bool,
) -> Option<String> {
    let mut names = names_of_peer(id, login, proof).into_iter();
    names.find(|name| is_barred(name))
}

/// All names of users that a peer may stand for; see [`barred_user`].
pub(crate) fn names_of_peer(id: &Identity, login: Option<&Login>, proof: &Proof) -> Vec<String> {
    let mut names = names_in(id);
    if let Some(login) = login {
        let user = local_user(&login.user);
        let realm = user.split_once('@').filter(|_| login.radius.is_some());
        names.extend(realm.map(|(name, _)| name.to_owned()));
        names.push(user);
    }
    let rounds = proof.credentials.iter().flat_map(|c| &c.identities);
    names.extend(rounds.flat_map(|ids| names_in(&ids.1)));
    let certified = proof.chains().map(|(_, chain)| chain);
    let certified = certified.flat_map(|chain| chain.users.iter().chain(&chain.aliases));
    names.extend(certified.cloned());
    names
}

/// The groups of users that these connections, pools, access rules and quotas name.
pub fn groups_in<'a>(
    connections: &'a Resources<Connection>,
    pools: &'a [Pool],
    access: &'a AccessPolicy,
) -> BTreeSet<&'a str> {
    let logins = connections.logins().filter_map(Connection::remote_eap);
    let of_pools = pools.iter().flat_map(|pool| &pool.groups);
    let all = logins.flat_map(|eap| &eap.groups).chain(of_pools);
    all.map(String::as_str).chain(access.groups()).collect()
}
