//! Finds the SAs that a change of the policy can affect, so that the [`Judge`](super::Judge) need
//! not check the others. Whatever the judge reads of a policy must be accounted for here.

use crate::{
    identity::IdPattern,
    policy::{Policy, name_of, names_of_peer},
    record::{AnyPhase, Record},
};
use std::{collections::BTreeSet, net::IpAddr};

/// A property by which an entry of the policy singles out established SAs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SaLabel {
    /// The name of the SA's connection.
    Connection(String),
    /// The [name](name_of) of an identity of the peer, or that of a user whom it may stand for.
    Peer(String),
    /// The name of an identity of ours.
    Own(String),
    /// The peer's outer address.
    Address(IpAddr),
}

impl Record {
    /// The labels of an established SA; none for any other.
    pub fn labels(&self) -> BTreeSet<SaLabel> {
        let Some(sa) = self.phase.established() else {
            return BTreeSet::new();
        };
        let mut peers = names_of_peer(&sa.remote_id, sa.login.as_deref(), &sa.proof);
        peers.extend(sa.login.as_ref().map(|login| login.user.clone()));
        let rounds = sa.proof.credentials.iter().flat_map(|c| &c.identities);
        let own = rounds.map(|ids| &ids.0).chain([&sa.local_id]);
        let mut labels = BTreeSet::from_iter(peers.into_iter().map(SaLabel::Peer));
        labels.extend(own.map(|id| SaLabel::Own(name_of(id))));
        labels.insert(SaLabel::Connection(self.connection.clone()));
        labels.insert(SaLabel::Address(self.path.remote.ip()));
        labels
    }
}

/// Labels of which each SA has one that may lose its access when one policy follows another.
/// `None` if any SA may.
pub fn labels_affected(before: &Policy, after: &Policy) -> Option<BTreeSet<SaLabel>> {
    let connections = before.connections.difference(&after.connections);
    let secrets = before.secrets.difference(&after.secrets);
    let users = before.users_affected_by(after)?;
    // Any connection may bring CRLs.
    if secrets.is_reordered
        || before.held_crls() != after.held_crls()
        || before.crl_uris().ne(after.crl_uris())
    {
        return None;
    }
    let names = connections.entries().map(|c| c.name.clone());
    let mut labels = BTreeSet::from_iter(names.map(SaLabel::Connection));
    // A connection may take the peers of a later one.
    for connection in connections.new {
        match connection.remote_id.exact() {
            Some(id) if connection.rounds().1 == 1 => labels.extend([SaLabel::Peer(name_of(id))]),
            _ => labels.extend(connection.only_hosts()?.into_iter().map(SaLabel::Address)),
        }
    }
    for secret in secrets.entries() {
        let ids: Option<Vec<_>> = secret.ids.iter().map(IdPattern::exact).collect();
        let ids = ids.filter(|ids| !ids.is_empty())?;
        labels.extend(ids.iter().map(|id| SaLabel::Peer(name_of(id))));
        if let [only] = ids[..] {
            labels.insert(SaLabel::Own(name_of(only)));
        }
    }
    labels.extend(users.into_iter().map(SaLabel::Peer));
    Some(labels)
}
