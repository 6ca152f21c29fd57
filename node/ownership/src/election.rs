//! Participants and timing of leader elections.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum number of voters. A larger quorum is not worth its latency.
pub const MAX_VOTERS: usize = 7;

/// A member's Raft ID. A member that lost its disk returns with a new one.
pub type NodeId = u64;

/// A node's name and address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftNode {
    /// The member's name, which is in its certificate.
    pub name: String,
    /// The `host:port` at which other members reach it.
    pub address: String,
}

/// Election timing. A silent leader's first successor stands after `election_max`, and leads a few
/// round trips and disk writes later. Should all successors fail, members try again after random
/// times between the minimum and maximum timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionTiming {
    /// Heartbeat interval. Responses that take longer are not counted.
    pub heartbeat: Duration,
    /// The shortest time after which a member stands for election.
    pub election_min: Duration,
    /// The maximum election timeout; also how long a member keeps following a silent leader.
    pub election_max: Duration,
}

impl ElectionTiming {
    /// The time between pulses to a voter whose pledges last this long. Shorter ones than this
    /// member's own need more pulses in proportion, or they would run out between two.
    pub fn pulse_interval(&self, pledge: Duration) -> Duration {
        if pledge >= self.election_max {
            return self.heartbeat;
        }
        let share = pledge.div_duration_f64(self.election_max);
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
    fn a_voter_with_shorter_timers_gets_more_pulses() {
        let timing = ElectionTiming::default();
        let interval = |ms| timing.pulse_interval(Duration::from_millis(ms)).as_millis();
        assert_eq!([0, 25, 100, 600].map(interval), [1, 5, 20, 20]);
    }
}
