//! People who log in by EAP, as far as the cluster knows them itself.

use crate::identity::Identity;
use evergate_model::Secret;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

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
    /// Whether the user may not log in, nor stay connected.
    pub disabled: bool,
}

impl User {
    /// A digest of the entry, which changes with any of its parts.
    pub fn digest(&self) -> Secret {
        crate::sa::digest_of(self)
    }
}

/// The canonical form of a local user's name, in which case does not matter; `None` if no client
/// could log in by it, or if blanks around it would make it look like another.
pub fn user_name(text: &str) -> Option<String> {
    let is_plain = !text.contains('\\') && text.trim() == text;
    (is_login_name(text) && is_plain).then(|| text.to_lowercase())
}

/// Whether a peer may claim this name.
pub(crate) fn is_login_name(text: &str) -> bool {
    (1..=evergate_eap::MAX_IDENTITY).contains(&text.len()) && !text.contains(char::is_control)
}

/// The local user that a client means by a name: without `DOMAIN\`, and in lower case.
pub fn local_user(name: &str) -> String {
    without_domain(name).to_lowercase()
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
        None if name.contains('@') => Identity::Email(name.to_lowercase()),
        None => Identity::Fqdn(name.to_lowercase()),
    }
}
