//! Participants and timing of leader elections.

pub use crate::raft_node::RaftNode;
use std::time::Duration;

evergate_catalog::limits! {
    /// Voters. A larger quorum is not worth its latency.
    pub const MAX_VOTERS: usize = 7;
}

/// A member's Raft ID. A member that lost its disk returns with a new one.
pub type NodeId = u64;

/// The longest extension of a vote hold, and the step in which extensions grow.
const MAX_EXTENSION: Duration = Duration::from_secs(1);
const EXTENSION_STEP_MS: u128 = 50;

/// Election timing on a fast network with fast disks; measured round trips and disk writes are
/// added to it. If the leader stops responding, its first successor starts an election after
/// `election_max`, and becomes the leader a few round trips and disk writes later. Should all
/// successors fail, members try again after random times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionTiming {
    /// The interval between lease heartbeats.
    pub heartbeat: Duration,
    /// The minimum time that an election is given to succeed.
    pub election_min: Duration,
    /// The time for which a member keeps following an unresponsive leader.
    pub election_max: Duration,
}

impl ElectionTiming {
    /// The time by which a vote hold to a leader at this distance outlasts `election_max`. A lease
    /// heartbeat is sent when the one before is answered, so a vote hold must last for more than
    /// two round trips.
    pub fn extension(&self, round_trip: Duration) -> Duration {
        if round_trip <= self.election_max / 8 {
            return Duration::ZERO;
        }
        let millis = (round_trip.as_millis() * 3).next_multiple_of(EXTENSION_STEP_MS);
        Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX)).min(MAX_EXTENSION)
    }

    /// The time between lease heartbeats to a voter whose vote holds last this long. Vote holds
    /// that are shorter than this member's own need proportionally more lease heartbeats, or they
    /// would expire between two heartbeats.
    pub fn lease_heartbeat_interval(&self, vote_hold: Duration) -> Duration {
        if vote_hold >= self.election_max {
            return self.heartbeat;
        }
        let share = vote_hold.div_duration_f64(self.election_max);
        self.heartbeat.mul_f64(share).max(Duration::from_millis(1))
    }
}

impl Default for ElectionTiming {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(20),
            election_min: Duration::from_millis(60),
            election_max: Duration::from_millis(100),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_with_shorter_timers_gets_more_lease_heartbeats() {
        let timing = ElectionTiming::default();
        let interval = |ms| {
            timing
                .lease_heartbeat_interval(Duration::from_millis(ms))
                .as_millis()
        };
        assert_eq!([0, 25, 100, 600].map(interval), [1, 5, 20, 20]);
    }

    #[test]
    fn only_a_distant_leader_gets_longer_vote_holds() {
        let timing = ElectionTiming::default();
        let extension = |ms| timing.extension(Duration::from_millis(ms)).as_millis();
        assert_eq!([0, 12, 13, 150, 900].map(extension), [0, 0, 50, 450, 1000]);
    }
}
