//! Selects the connections and pre-shared keys whose review a change can alter, so that the others
//! need not be reviewed.
//!
//! The review of an excerpt has false concerns about the entries at its border. Both versions have
//! the same border, so these concerns do not count as new.

use super::secrets::keyed;
use evergate_ike::{
    identity::IdPattern,
    policy::{Connection, Policy, SharedSecret},
};
use std::collections::{BTreeSet, HashSet};

/// Names of connections and secrets, in two versions of a policy.
struct Selection<'a> {
    versions: [&'a Policy; 2],
    connections: BTreeSet<&'a str>,
    secrets: BTreeSet<&'a str>,
}

/// The facts on which the review of any number of connections or secrets depends.
#[derive(PartialEq)]
struct Generalities<'a> {
    has_connections: bool,
    /// Whether a connection with a secret takes its identity from its address.
    has_nameless: bool,
    /// Whether a secret lists only one identity, which may be that of such a connection.
    has_single: bool,
    /// The patterns of the peers that need a secret, each with whether a secret names such a peer.
    patterns: HashSet<(&'a IdPattern, bool)>,
}

impl<'a> Generalities<'a> {
    fn of(policy: &'a Policy) -> Self {
        let rounds = || policy.connections.representatives().flat_map(keyed);
        let patterns = rounds().map(|(_, remote)| remote);
        let patterns = patterns.filter(|remote| remote.exact().is_none());
        let has_secret = |remote| (remote, first_naming(policy, remote).is_some());
        let kinds = policy.secrets.first_of_kinds();
        Self {
            has_connections: !policy.connections.is_empty(),
            has_nameless: rounds().any(|(local, _)| local.is_none()),
            has_single: kinds.iter().any(|secret| secret.ids.len() == 1),
            patterns: patterns.map(has_secret).collect(),
        }
    }
}

/// The first secret that lists an identity which matches a pattern.
fn first_naming<'a>(policy: &'a Policy, pattern: &IdPattern) -> Option<&'a SharedSecret> {
    policy.secrets.iter().find(|secret| {
        let mut ids = secret.ids.iter().filter_map(IdPattern::exact);
        ids.any(|id| pattern.matches(id))
    })
}

/// Two versions of a policy, without the connections and secrets that are unrelated to their
/// difference. `None` if any may be related.
pub(super) fn excerpts(before: &Policy, after: &Policy) -> Option<[Policy; 2]> {
    let connections = before.connections.difference(&after.connections);
    let secrets = before.secrets.difference(&after.secrets);
    if connections.is_reordered
        || before.other_tables() != after.other_tables()
        || Generalities::of(before) != Generalities::of(after)
    {
        return None;
    }
    let mut selection = Selection {
        versions: [before, after],
        connections: BTreeSet::new(),
        secrets: BTreeSet::from_iter(secrets.entries().map(|secret| &secret.name[..])),
    };
    if secrets
        .entries()
        .any(|secret| selection.is_for_many(secret))
    {
        return None;
    }
    for policy in [before, after] {
        for connection in connections.entries() {
            selection.add(policy.connections.rivals(connection)?);
        }
    }
    selection.add(connections.entries());
    selection.add_users_of_secrets();
    for policy in [before, after] {
        selection.add(policy.connections.representatives());
        let kinds = policy.secrets.first_of_kinds().into_iter();
        selection.secrets.extend(kinds.map(|s| &s.name[..]));
    }
    selection.add_secrets_of_connections();
    selection.add_users_of_secrets();
    Some([before, after].map(|policy| {
        Policy {
            connections: policy
                .connections
                .selected(selection.connections.iter().copied()),
            secrets: policy.secrets.selected(selection.secrets.iter().copied()),
            ..policy.clone()
        }
    }))
}

impl<'a> Selection<'a> {
    fn add(&mut self, connections: impl IntoIterator<Item = &'a Connection>) {
        let names = connections.into_iter().map(|c| &c.name[..]);
        self.connections.extend(names);
    }

    /// Whether a secret is for more peers than it names: by a pattern, or by an identity of ours.
    fn is_for_many(&self, secret: &SharedSecret) -> bool {
        let alike = self
            .versions
            .iter()
            .flat_map(|p| p.connections.representatives());
        let mut ours = alike.flat_map(keyed).filter_map(|(local, _)| local);
        match &secret.ids[..] {
            [] => true,
            [only] => only.exact().is_none() || ours.any(|id| only.matches(id)),
            ids => ids.iter().any(|id| id.exact().is_none()),
        }
    }

    /// Adds the connections for exactly the identities that the selected secrets list.
    fn add_users_of_secrets(&mut self) {
        for policy in self.versions {
            let secrets = self.secrets.iter().filter_map(|n| policy.secrets.get(n));
            for id in secrets.flat_map(|s| &s.ids).filter_map(IdPattern::exact) {
                let of_versions = self.versions.iter().map(|p| &p.connections);
                let users = of_versions.flat_map(|all| all.for_identity(id));
                self.connections.extend(users.map(|c| &c.name[..]));
            }
        }
    }

    /// Adds the secrets that may fit the selected connections; for a pattern, the first one.
    fn add_secrets_of_connections(&mut self) {
        let connections = self.versions.into_iter().flat_map(|policy| {
            let names = self.connections.iter();
            names.filter_map(|name| policy.connection(name))
        });
        for (local, remote) in connections.flat_map(keyed) {
            for policy in self.versions {
                let named = policy.secrets.for_identities(local, remote.exact());
                let matched = remote
                    .exact()
                    .is_none()
                    .then(|| first_naming(policy, remote));
                let all = named.chain(matched.flatten());
                self.secrets.extend(all.map(|secret| &secret.name[..]));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::change, *};
    use crate::parse;
    use evergate_model::UnixMillis;

    /// Every so many subsets of the entries are tried.
    const STEP: usize = 29;

    const ENTRIES: [&str; 12] = [
        "connections.a = { local.id = 'gw', remote.id = 'a.test' }",
        "connections.b = { local.id = 'gw', remote.id = 'b.test' }",
        "connections.b2 = { local.id = 'gw', remote.id = 'b.test' }",
        "connections.c = { local.id = 'gw', remote.id = 'c.example' }",
        "connections.at = { local.id = 'gw', remote_addrs = ['192.0.2.1'] }",
        "connections.at2 = { local.id = 'gw', remote_addrs = ['192.0.2.1'] }",
        "connections.any = { local.id = 'gw', remote.id = '*.test' }",
        "secrets.x = { ids = ['gw', 'x.example'], secret = 'k' }",
        "secrets.a = { ids = ['gw', 'a.test'], secret = 'k' }",
        "secrets.bc = { ids = ['gw', 'b.test', 'c.example'], secret = 'k' }",
        "secrets.c = { ids = ['c.example'], secret = 'k' }",
        "secrets.ours = { ids = ['gw'], secret = 'k' }",
    ];

    /// The policy with the entries whose bits are set.
    fn policy(bits: usize) -> Policy {
        let lines = (0..ENTRIES.len()).filter(|n| bits >> n & 1 == 1);
        let text = Vec::from_iter(lines.map(|n| ENTRIES[n])).join("\n");
        parse(&text, ".".as_ref()).unwrap().policy
    }

    fn caused([before, after]: [&Policy; 2]) -> BTreeSet<String> {
        let texts = |policy| change(policy, UnixMillis(0)).into_iter().map(|c| c.text);
        &BTreeSet::from_iter(texts(after)) - &BTreeSet::from_iter(texts(before))
    }

    #[test]
    fn an_excerpt_has_the_new_concerns_of_the_whole_policy() {
        for bits in (0..1 << ENTRIES.len()).step_by(STEP) {
            let before = policy(bits);
            for entry in 0..ENTRIES.len() {
                let after = policy(bits ^ 1 << entry);
                if let Some(excerpts) = excerpts(&before, &after) {
                    let whole = caused([&before, &after]);
                    assert_eq!(caused(excerpts.each_ref()), whole, "{bits:b}, {entry}");
                }
            }
        }
    }

    #[test]
    fn an_excerpt_leaves_other_sites_out() {
        let site = |n| {
            format!(
                "[connections.s{n}]\nremote.id = 's{n}'\n[secrets.s{n}]\nids = ['s{n}']\nsecret = 'k'\n"
            )
        };
        let sites = |count| parse(&String::from_iter((0..count).map(site)), ".".as_ref());
        let [before, after] = [99, 100].map(|count| sites(count).unwrap().policy);
        let [_, excerpt] = excerpts(&before, &after).unwrap();
        assert_eq!((excerpt.connections.len(), excerpt.secrets.len()), (2, 2));
    }
}
