//! Gathers the voters' [promises](evergate_ownership::Promises) for this member, and informs a
//! leader of the promises that it must keep. Neither needs Raft or a disk.

use super::{Cluster, transport::MemberClients};
use evergate_ownership::{Promise, paths::split};
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

impl Cluster {
    /// Asks all voters, on all paths, to promise that no leader reassigns this member's gateways.
    /// `None` if too few have promised within the deadline.
    pub async fn gather_promises(&self, deadline: Duration) -> Option<Promise> {
        let peers = self.0.peers.as_ref()?;
        let membership = self.0.leader_view.borrow().membership.clone();
        let mut given = BTreeMap::new();
        let mut answers = FuturesUnordered::new();
        for id in membership.voter_ids() {
            if id == self.id() {
                given.extend(
                    peers
                        .lease_heartbeats()
                        .promise(self.name())
                        .map(|own| (id, own)),
                );
                continue;
            }
            let node = membership.get_node(&id)?;
            for address in split(&node.address) {
                let asked = peers.ask_promise(id, (&node.name, address), &membership, deadline);
                answers.push(asked.map(move |answer| Some((id, answer.ok()??))));
            }
        }
        loop {
            if let Some(enough) = Promise::of_enough(&given, membership.get_joint_config()) {
                return Some(enough);
            }
            given.extend(answers.next().await?);
        }
    }

    /// The members whose gateways a leader must not reassign now, provided that it calls this after
    /// [`Self::quorum_vote_hold`].
    pub fn promised_members(&self) -> BTreeSet<String> {
        let running =
            |peers: &MemberClients| peers.lease_heartbeats().promises().running(Instant::now());
        let all = self.0.peers.iter().flat_map(running);
        all.map(|(member, _)| member).collect()
    }
}
