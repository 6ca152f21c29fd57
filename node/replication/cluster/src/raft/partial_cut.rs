//! A cut between the leader and one of three voters, both of which reach the third.
//!
//! The voter that is cut off learns of no new SA or owner, and so cannot relay. If the third voter
//! leads, all have the log again. That voter therefore stops holding its vote for a moment, and an
//! ordinary election follows. To leases this is the same as lost lease heartbeats.

use super::{Cluster, lease_heartbeat::LeaseHeartbeats};
use evergate_catalog::log;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

evergate_catalog::limits! {
    /// Time for which a voter asks for pre-votes before it counts as cut off from the leader. The
    /// leader connects sooner to a voter that has restarted.
    const CUT_OFF: Duration = Duration::from_secs(2);
    /// Time between a voter's attempts to replace a leader that another voter does not hear. Each
    /// may interrupt the leader's own gateways.
    const ATTEMPT_PAUSE: Duration = Duration::from_secs(30);
}

impl Cluster {
    /// Stands for election whenever another voter is cut off from the leader alone, provided that
    /// this `is_wanted`. Runs until the future is dropped.
    pub async fn lead_during_partial_cuts(&self, is_wanted: impl Fn() -> bool) {
        let Some(peers) = &self.0.peers else {
            return;
        };
        let lease_heartbeats = peers.lease_heartbeats();
        loop {
            lease_heartbeats.refused_candidate().notified().await;
            let leader = self.leader().borrow().clone();
            if keeps_asking(lease_heartbeats).await
                && *self.leader().borrow() == leader
                && self.follows_and_reaches_all()
                && is_wanted()
            {
                log!(
                    LeaderUnheard,
                    "another voter does not hear the leader, so this member stands for election"
                );
                let span = self.timing().election_max + lease_heartbeats.election_time() * 4;
                let term = leader.map_or(0, |leader| leader.term);
                lease_heartbeats.withhold(term, Instant::now() + span);
                sleep(ATTEMPT_PAUSE).await;
            }
        }
    }

    /// Whether this member follows as one of three voters, and reaches both others. Among more
    /// voters, two votes would elect nobody.
    fn follows_and_reaches_all(&self) -> bool {
        let paths = self.paths();
        let mut voters = self.members();
        voters.retain(|member| member.voter);
        let others = voters.iter().filter_map(|voter| paths.get(&voter.name));
        let reached = others.filter(|paths| paths.iter().any(|path| path.down_for.is_none()));
        !self.is_leader() && voters.len() == 3 && reached.count() == 2
    }
}

/// Whether requests for pre-votes go on for [`CUT_OFF`].
async fn keeps_asking(lease_heartbeats: &LeaseHeartbeats) -> bool {
    let began = Instant::now();
    while began.elapsed() < CUT_OFF {
        let next = lease_heartbeats.refused_candidate().notified();
        if timeout(CUT_OFF / 2, next).await.is_err() {
            return false;
        }
    }
    true
}
