//! Keys whose default has become stricter. An entry that is in force keeps its value while its
//! document does not name the key, so that the same file locks nobody out after an upgrade.

use crate::{
    Config,
    tables::{interface::is_exclusive_by_default, radius::default_methods},
};
use evergate_ike::policy::{Change, Connection, Policy, RevocationPolicy, TunnelInterface};
use std::collections::BTreeSet;

/// What a document says of those keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unstated {
    /// The interfaces without the key `exclusive`.
    pub(crate) exclusive: Vec<String>,
    /// The RADIUS groups without the key `methods`.
    pub(crate) methods: Vec<String>,
    /// The connections in which a round with certificates lacks the key `revocation`.
    pub(crate) revocation: BTreeSet<String>,
    /// Those in which a round spells out its default. They keep nothing.
    pub(crate) stated_revocation: BTreeSet<String>,
}

impl Config {
    /// Gives the entries of `policy` the lenient values that they have in the `present` one, where
    /// this document does not name the key.
    pub fn keep_unstated(&self, policy: &mut Policy, present: &Policy) {
        let unstated = &self.unstated;
        for interface in &mut policy.interfaces {
            // The interface may have a private line beside it.
            let was_open = |old: &TunnelInterface| {
                old.name == interface.name && !old.exclusive && is_exclusive_by_default(old)
            };
            if unstated.exclusive.contains(&interface.name)
                && present.interfaces.iter().any(was_open)
            {
                interface.exclusive = false;
            }
        }
        for group in &mut policy.radius {
            // People may have no other way to log in than EAP-TLS.
            if let Some(old) = present.radius_group(&group.name)
                && old.relays_unproven_names()
                && old.methods == default_methods(true)
                && unstated.methods.contains(&group.name)
            {
                group.methods.clone_from(&old.methods);
            }
        }
        for name in unstated.revocation.difference(&unstated.stated_revocation) {
            let both = policy.connection(name).zip(present.connection(name));
            if let Some(kept) = both.and_then(|(new, old)| relaxed_like(new, old)) {
                policy.connections.apply(&Change::Put(kept.into()));
            }
        }
    }
}

/// A connection with `relaxed` in place of the default, if its former version has that.
fn relaxed_like(new: &Connection, old: &Connection) -> Option<Connection> {
    let relaxed = Some(RevocationPolicy::Relaxed);
    old.remote_auths()
        .find(|auth| auth.revocation() == relaxed)?;
    let mut kept = new.clone();
    let later = kept
        .auth
        .more_remote
        .iter_mut()
        .map(|round| &mut round.auth);
    let rounds = std::iter::once(&mut kept.auth.remote).chain(later);
    for (auth, former) in rounds.zip(old.remote_auths()) {
        if let Some(revocation @ RevocationPolicy::IfUri) = auth.revocation_mut()
            && former.revocation() == relaxed
        {
            *revocation = RevocationPolicy::Relaxed;
        }
    }
    Some(kept)
}
