//! Keeps the keys in Raft's membership in line with those that the members have (invariant 15).
//!
//! A member that joins is listed with the key to which its token is bound. Any other key is one
//! that the member has named in its answer to a greeting. That answer comes from a listed key, so a
//! member can change its key. Only a founder, or a member of a cluster that was migrated, has
//! no listed key yet: it is believed for its certificate and its address, once.

use super::{
    Cluster,
    types::{NodeId, RaftNode, is_arbiter},
};
use evergate_model::{KeyDigest, MemberKey};
use evergate_state::Command;
use openraft::async_runtime::WatchReceiver as _;
use std::collections::BTreeMap;

/// The latest report of each member.
pub(super) type KeyReports = BTreeMap<NodeId, KeyReport>;

/// The keys that a member wants listed.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct KeyReport {
    /// The keys that were listed when the member was asked. The report counts only while they are,
    /// or else it could bring back a key that was given up.
    listed: Vec<MemberKey>,
    wanted: Vec<MemberKey>,
}

impl Cluster {
    /// Notes the keys that a node wants listed: one or two, for its own role.
    pub(super) fn note_keys(&self, (id, node): (NodeId, &RaftNode), wanted: Vec<MemberKey>) {
        let has_role = wanted.iter().all(|key| key.is_arbiter == is_arbiter(id));
        if !has_role || !(1..=2).contains(&wanted.len()) {
            return;
        }
        let listed = node.keys.clone();
        let report = KeyReport { listed, wanted };
        let members = self.members();
        let reports = &self.0.key_reports;
        reports.send_if_modified(|all| {
            all.retain(|id, _| members.iter().any(|member| member.id == *id));
            all.insert(id, report.clone()) != Some(report)
        });
    }

    /// The nodes whose members want other keys listed, with those keys.
    pub(super) fn rekeyed(&self) -> BTreeMap<NodeId, RaftNode> {
        let metrics = self.0.raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        let reports = self.0.key_reports.borrow();
        let rekeyed = membership.nodes().filter_map(|(id, node)| {
            let KeyReport { listed, wanted } = reports.get(id)?;
            let keys = (*listed == node.keys && wanted != listed).then(|| wanted.clone())?;
            Some((
                *id,
                RaftNode {
                    keys,
                    ..node.clone()
                },
            ))
        });
        rekeyed.collect()
    }

    /// The keys of the voters that serve gateways, which a new host may show its token.
    pub fn keys_for_joining(&self) -> Vec<KeyDigest> {
        let rekeyed = self.rekeyed();
        let mut all = Vec::new();
        for member in self.serving_members().iter().filter(|m| m.voter) {
            all.extend(
                rekeyed
                    .get(&member.id)
                    .map_or(&member.keys, |node| &node.keys),
            );
        }
        all.extend(
            self.0
                .peers
                .iter()
                .flat_map(|peers| peers.own_keys(self.name())),
        );
        let mut all = Vec::from_iter(all.iter().map(|key: &MemberKey| key.digest));
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Whether this member gives new members the private key of the cluster CA.
    pub fn enrols(&self) -> bool {
        self.0.services.enrolments.get().is_some()
    }

    /// The command that must precede the removal of a host which has had the cluster's secrets.
    pub fn distrust_authority(&self) -> Option<Command> {
        let own = *self.authority_keys().first()?;
        self.enrols().then_some(Command::DistrustAuthority(own))
    }

    /// The keys of the cluster CAs that this member trusts; none for a standalone member.
    pub fn authority_keys(&self) -> Vec<KeyDigest> {
        let peers = self.0.peers.as_ref();
        peers.map_or_else(Vec::new, |peers| peers.authority_keys())
    }
}
