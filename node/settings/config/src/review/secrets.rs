//! Connections without a secret, and secrets that are never used.

use super::Concern;
use crate::Severity;
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::{Connection, LocalAuth, Policy, RemoteAuth, Resources, SharedSecret, name_of},
};
use std::collections::{BTreeSet, HashMap, HashSet};

pub(super) fn review(policy: &Policy) -> Vec<Concern> {
    let keys = SecretOwners::of(&policy.secrets);
    // A connection that only holds bypasses is not meant for any peer.
    let is_for_peers =
        |c: &&Connection| c.children.is_empty() || c.children.iter().any(|child| !child.is_pass());
    let lacking = policy.connections.iter().filter(is_for_peers);
    let lacking = lacking.filter(|c| !keys.are_for(c));
    let mut all: Vec<Concern> = lacking
        .map(|c| {
            let text = format!(
                "no secret matches connection {:?}: its peers cannot authenticate",
                c.name
            );
            Concern::new(Severity::Error, "connection", &c.name, text)
        })
        .collect();
    // A policy with only secrets does not show who uses them.
    if !policy.connections.is_empty() {
        all.extend(unused(policy));
    }
    all.extend(overridden(policy));
    all
}

/// Finds secrets that a later one with the same owners and another value overrides.
fn overridden(policy: &Policy) -> Vec<Concern> {
    let owners = |s: &SharedSecret| BTreeSet::from_iter(s.ids.iter().map(ToString::to_string));
    let all = Vec::from_iter(policy.secrets.iter().map(|s| (owners(s), s)));
    let last: HashMap<_, _> = all.iter().map(|(owners, s)| (owners, *s)).collect();
    let pairs = all.iter().map(|(owners, s)| (*s, last[owners]));
    pairs
        .filter(|(earlier, last)| earlier.secret != last.secret)
        .map(|(earlier, last)| {
            let text = format!(
                "secrets {:?} and {:?} have the same ids, and only the last is used",
                earlier.name, last.name
            );
            Concern::new(Severity::Warning, "secret", &earlier.name, text)
        })
        .collect()
}

/// An authentication round with a pre-shared key: our identity, if configured, and the peer's
/// identity pattern.
pub(super) type Round<'a> = (Option<&'a Identity>, &'a IdPattern);

/// The rounds of a connection in which either end has a pre-shared key.
pub(super) fn keyed(connection: &Connection) -> impl Iterator<Item = Round<'_>> {
    let (ours, theirs) = connection.rounds();
    let has_key = move |round: &usize| {
        (*round < ours && *connection.local_auth(*round) == LocalAuth::Psk)
            || (*round < theirs && *connection.remote_auth(*round) == RemoteAuth::Psk)
    };
    (0..ours.max(theirs)).filter(has_key).map(move |round| {
        let local = match round.min(ours - 1).checked_sub(1) {
            Some(at) => &connection.auth.more_local[at].id,
            None => &connection.local_id,
        };
        (local.as_ref(), connection.remote_id_in(round))
    })
}

/// A set of identities and patterns, indexed to scale to thousands.
#[derive(Default)]
struct IdentitySet<'a> {
    /// By [name](name_of), which equivalent identities have in common.
    exact: HashMap<String, Vec<&'a Identity>>,
    patterns: Vec<&'a IdPattern>,
}

impl<'a> IdentitySet<'a> {
    fn add(&mut self, pattern: &'a IdPattern) {
        match pattern {
            IdPattern::Exact(id) => {
                let alike = self.exact.entry(name_of(id)).or_default();
                if !alike.contains(&id) {
                    alike.push(id);
                }
            }
            pattern => self.patterns.push(pattern),
        }
    }

    fn have(&self, id: &Identity) -> bool {
        let mut alike = self.exact.get(&name_of(id)).into_iter().flatten();
        alike.any(|own| own.is_equivalent(id)) || self.patterns.iter().any(|p| p.matches(id))
    }

    /// Whether any identity of the set may match the pattern, as far as is known before a peer
    /// identifies itself.
    fn may_meet(&self, pattern: &IdPattern) -> bool {
        match pattern {
            IdPattern::Exact(id) => self.have(id),
            pattern => {
                let mut exact = self.exact.values().flatten();
                !self.patterns.is_empty() || exact.any(|id| pattern.matches(id))
            }
        }
    }
}

/// The owners of the secrets.
#[derive(Default)]
struct SecretOwners<'a> {
    /// Whether some secret matches any identity.
    open: bool,
    owners: IdentitySet<'a>,
    /// Owners of secrets that list a single identity, which may be ours.
    alone: IdentitySet<'a>,
}

impl<'a> SecretOwners<'a> {
    fn of(secrets: &'a Resources<SharedSecret>) -> Self {
        let mut keys = Self::default();
        for secret in secrets {
            keys.open |= secret.ids.is_empty();
            for id in &secret.ids {
                keys.owners.add(id);
            }
            if let [id] = &secret.ids[..] {
                keys.alone.add(id);
            }
        }
        keys
    }

    /// Whether some secret may fit a connection, in each round that takes one.
    fn are_for(&self, connection: &Connection) -> bool {
        keyed(connection).all(|(local, remote)| {
            let is_ours = || match local {
                Some(id) => self.alone.have(id),
                None => !self.alone.exact.is_empty() || !self.alone.patterns.is_empty(),
            };
            self.open || self.owners.may_meet(remote) || is_ours()
        })
    }
}

/// Finds unused secrets and private keys, usually those of removed or misspelt peers.
fn unused(policy: &Policy) -> Vec<Concern> {
    let mut peers = IdentitySet::default();
    let mut ours: HashSet<&Identity> = HashSet::new();
    let mut any = false;
    let mut nameless = false;
    for (local, remote) in policy.connections.iter().flat_map(keyed) {
        peers.add(remote);
        ours.extend(local);
        // Without a configured identity, the address is used.
        nameless |= local.is_none();
        any = true;
    }
    let is_used = |secret: &&SharedSecret| match &secret.ids[..] {
        [] => any,
        [id] => {
            let is_ours = |id: &IdPattern| {
                let of_address = matches!(id, IdPattern::Exact(Identity::Address(_)));
                (nameless && of_address) || ours.iter().any(|own| id.matches(own))
            };
            peers.may_meet(id) || is_ours(id)
        }
        ids => ids.iter().any(|id| peers.may_meet(id)),
    };
    let secrets = policy.secrets.iter().filter(|s| !is_used(s));
    let mut all: Vec<Concern> = secrets
        .map(|s| {
            let text = format!(
                "secret {:?} matches no connection: none of its ids can authenticate with it",
                s.name
            );
            Concern::new(Severity::Warning, "secret", &s.name, text)
        })
        .collect();
    let credentials = policy.connections.iter().flat_map(|c| {
        let (ours, _) = c.rounds();
        (0..ours).flat_map(move |round| c.local_auth(round).credentials())
    });
    let of_radius = policy
        .radius
        .iter()
        .flat_map(|g| &g.tls)
        .map(|tls| &tls.credential);
    let signing: HashSet<&str> = credentials
        .chain(of_radius)
        .map(|c| &c.private_key[..])
        .collect();
    // Several entries may have one key, as those of Kubernetes objects with one Secret do.
    let keys = policy.private_keys.iter();
    let named = keys.clone().filter(|k| signing.contains(&k.name[..]));
    let used: HashSet<&[u8]> = named.map(|k| &k.spki[..]).collect();
    all.extend(keys.filter(|k| !used.contains(&k.spki[..])).map(|k| {
        let text = format!(
            "the private key {:?} matches nothing in any connection's certs or pubkeys",
            k.name
        );
        Concern::new(Severity::Warning, "secret", &k.name, text)
    }));
    all
}

#[cfg(test)]
mod tests {
    use super::super::testing::{nothing, only};

    const TWO: &str = "[connections.a]\nlocal.id = 'gw.test'\nremote.id = 'a.test'\n[connections.a.children.x]\n\
                       [connections.b]\nlocal.id = 'gw.test'\nremote.id = '*@staff.test'\n[connections.b.children.x]\n\
                       [secrets.a]\nids = ['gw.test', 'a.test']\nsecret = 'k'\n";

    #[test]
    fn each_connection_needs_a_secret() {
        only(TWO, "connection.b", "no secret matches connection \"b\"");
        for ids in [
            "['bob@staff.test']",
            "['gw.test']",
            "['*@staff.test', 'gw.test']",
            "['%any']",
        ] {
            nothing(&format!("{TWO}[secrets.b]\nids = {ids}\nsecret = 'l'\n"));
        }
        // A key that lists us and another identity applies only to that identity.
        let other = format!("{TWO}[secrets.b]\nids = ['gw.test', 'c.test']\nsecret = 'l'\n");
        assert_eq!(super::super::testing::said(&other).len(), 2);
    }

    #[test]
    fn of_two_keys_with_the_same_ids_the_first_is_named() {
        let two = |second: &str| {
            format!(
                "[secrets.old]\nids = ['gw.test', 'a.test']\nsecret = 'k'\n\
                 [secrets.new]\nids = ['a.test', 'gw.test']\nsecret = '{second}'\n"
            )
        };
        only(&two("l"), "secret.old", "only the last is used");
        nothing(&two("k"));
    }

    #[test]
    fn each_secret_needs_a_connection() {
        let text = format!("{TWO}[secrets.b]\nids = ['bob@staff.test']\nsecret = 'l'\n");
        nothing(&text);
        for ids in ["['c.test']", "['gw.test', 'c.test']", "['*.c.test']"] {
            let more = format!("{text}[secrets.c]\nids = {ids}\nsecret = 'm'\n");
            match ids.contains('*') {
                // There may be such a peer of the connection that has a pattern.
                true => nothing(&more),
                false => only(&more, "secret.c", "matches no connection"),
            }
        }
        nothing("[secrets.c]\nids = ['c.test']\nsecret = 'm'");
    }
}
