//! Finds the SAs that a change of the policy can affect, so that the [`Judge`](super::Judge) need
//! not check the others. Whatever the judge reads of a policy must be accounted for here.

use crate::{
    certificate::{Crl, IssuerSerial, KnownCrls},
    identity::IdPattern,
    policy::{Policy, name_of, names_of_peer},
    record::{AnyPhase, Record},
};
use std::{collections::BTreeSet, net::IpAddr};

evergate_catalog::limits! {
    /// New entries of CRLs whose SAs are looked up one by one. With more, all SAs are checked.
    const MAX_NEW_REVOCATIONS: usize = 4096;
}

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
    /// A certificate in the peer's chain.
    Certificate(IssuerSerial),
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
        let serials = sa.proof.chains().flat_map(|(_, chain)| chain.serials());
        labels.extend(serials.map(SaLabel::Certificate));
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
    if secrets.is_reordered || before.crl_uris().ne(after.crl_uris()) {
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
    labels.extend(revoked_by_policy(before, after)?);
    Some(labels)
}

/// The certificates that the CRLs of a policy newly list.
fn revoked_by_policy(before: &Policy, after: &Policy) -> Option<Vec<SaLabel>> {
    let mut new = after.held_crls();
    if before.held_crls() == new {
        return Some(Vec::new());
    }
    let mut all = Vec::new();
    // The authorities are the same, apart from their CRLs.
    for (was, is) in before.authorities.iter().zip(&after.authorities) {
        new.retain(|crl| Some(crl) != is.crl.as_ref());
        if was.crl != is.crl
            && let Some(crl) = is.parsed_crl()
        {
            all.extend(newly_listed(&crl, was.parsed_crl().as_ref())?);
        }
    }
    let known = before.held_crls();
    new.iter().all(|crl| known.contains(crl)).then_some(all)
}

fn newly_listed(crl: &Crl, earlier: Option<&Crl>) -> Option<Vec<SaLabel>> {
    let added = crl.added_since(earlier).take(MAX_NEW_REVOCATIONS + 1);
    let labels = Vec::from_iter(added.map(SaLabel::Certificate));
    (labels.len() <= MAX_NEW_REVOCATIONS).then_some(labels)
}

/// Labels of which each SA has one that may lose its access by fetched CRLs or by statuses that
/// are new since `before`. `None` if any SA may.
pub fn labels_revoked(before: &KnownCrls, after: &KnownCrls) -> Option<BTreeSet<SaLabel>> {
    let reported = after.statuses.revoked_since(&before.statuses);
    let mut labels = BTreeSet::from_iter(reported.map(SaLabel::Certificate));
    for (uri, lists) in &after.fetched {
        let known = before.fetched.get(uri).map_or(&[][..], Vec::as_slice);
        for crl in lists.iter().filter(|crl| !known.contains(crl)) {
            // What a forged CRL has listed is still news in the true one.
            let of_signer = known.iter().filter(|old| old.signer() == crl.signer());
            let verified = of_signer.filter(|old| old.signer().is_some());
            let earlier = verified.max_by_key(|old| old.this_update());
            labels.extend(newly_listed(crl, earlier.map(|old| &**old))?);
        }
    }
    Some(labels)
}
