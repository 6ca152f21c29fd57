//! The restored disks and clones that this member has detected, for the doctor and metrics.

use super::{Cluster, types::NodeId};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Time after its last request to join for which a clone is reported.
const CLONE_GONE: Duration = Duration::from_secs(5);

/// Maximum number of sightings; far more than a cluster has members. Beyond this number, all
/// sightings are forgotten.
const MAX_ADDRESS_USES: usize = 256;

/// The way in which a member was copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyKind {
    /// The member's disk was restored, and the member has not rejoined yet.
    Restored,
    /// Another process asks to join with the member's certificate.
    Clone,
}

/// The node and the time of the last sighting, by member and kind.
#[derive(Default)]
pub(crate) struct Copies(BTreeMap<(String, CopyKind), (NodeId, Instant)>);

impl Copies {
    /// Notes that a node is a copy of a member.
    pub(crate) fn note(&mut self, member: &str, kind: CopyKind, node: NodeId) {
        if self.0.len() >= MAX_ADDRESS_USES {
            self.0.clear();
        }
        self.0
            .insert((member.to_owned(), kind), (node, Instant::now()));
    }
}

impl Cluster {
    /// The members for which this member has detected a copy that is still a fault.
    pub fn copies(&self) -> Vec<(String, CopyKind)> {
        let members = self.members();
        let copies = self.0.log.measurements().copies();
        let lasting = copies.0.iter().filter(|((_, kind), (node, seen))| {
            let is_member = members.iter().any(|member| member.id == *node);
            match kind {
                CopyKind::Restored => is_member,
                CopyKind::Clone => !is_member && seen.elapsed() < CLONE_GONE,
            }
        });
        lasting.map(|(copy, _)| copy.clone()).collect()
    }
}
