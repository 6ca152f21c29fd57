//! Tracks followers by their heartbeat acknowledgements.
//!
//! Answers count from the send time of their lease heartbeat or heartbeat, so a late answer does
//! not extend the leader's quorum lease.

use crate::election::NodeId;
use evergate_sync::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

/// The latest heartbeat each member acknowledged, with the leader's vote. Clones share the data.
#[derive(Clone)]
pub struct Acks<Vote>(Arc<Mutex<BTreeMap<NodeId, (Vote, Instant)>>>);

impl<Vote> Default for Acks<Vote> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<Vote: Copy + PartialEq> Acks<Vote> {
    /// Records that a member acknowledged a heartbeat sent at this time under this vote.
    pub fn answered(&self, member: NodeId, vote: &Vote, sent: Instant) {
        let mut latest = self.0.lock();
        latest
            .entry(member)
            .and_modify(|(of, at)| {
                // Responses arrive in any order, but all votes are this leader's and follow one
                // another in time.
                if of == vote {
                    *at = sent.max(*at);
                } else if sent > *at {
                    (*of, *at) = (*vote, sent);
                }
            })
            .or_insert_with(|| (*vote, sent));
    }

    /// Send time of the latest heartbeat that a member has acknowledged.
    pub fn latest(&self, member: NodeId) -> Option<Instant> {
        let latest = self.0.lock();
        latest.get(&member).map(|(_, at)| *at)
    }

    /// Send time of the latest heartbeat acknowledged under this vote by a majority of each set,
    /// counting `own`.
    pub fn quorum(
        &self,
        vote: &Vote,
        own: NodeId,
        sets: &[BTreeSet<NodeId>],
        now: Instant,
    ) -> Option<Instant> {
        let latest = self.0.lock();
        let of = |member: &NodeId| {
            if *member == own {
                return Some(now);
            }
            let (of, at) = latest.get(member)?;
            (of == vote).then_some(*at)
        };
        let acked = |set: &BTreeSet<NodeId>| {
            let mut times: Vec<Option<Instant>> = set.iter().map(of).collect();
            times.sort_unstable();
            // The latest send time that a majority has acknowledged.
            *times.get(times.len().checked_sub(1)? / 2)?
        };
        // A long vote hold is postdated.
        Some(sets.iter().map(acked).min()??.min(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// A leader's vote: term and node.
    fn vote(term: u64) -> (u64, NodeId) {
        (term, 1)
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn a_majority_of_each_set_counts_and_answers_under_other_votes_do_not() {
        let acks = Acks::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let three = [BTreeSet::from([1, 2, 3])];
        let quorum = |sets: &[BTreeSet<NodeId>], term| acks.quorum(&vote(term), 1, sets, at(1000));
        assert_eq!(quorum(&three, 5), None, "nobody answered");
        acks.answered(2, &vote(5), at(10));
        assert_eq!(quorum(&three, 5), Some(at(10)), "itself and one of two");
        acks.answered(3, &vote(5), at(30));
        assert_eq!(quorum(&three, 5), Some(at(30)));
        acks.answered(3, &vote(5), at(20));
        assert_eq!(
            quorum(&three, 5),
            Some(at(30)),
            "a late answer takes nothing away"
        );
        assert_eq!(quorum(&three, 6), None, "another term");
        let five = [BTreeSet::from([1, 2, 3, 4, 5])];
        assert_eq!(quorum(&five, 5), Some(at(10)), "itself and two of four");
        let joint = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        assert_eq!(quorum(&joint, 5), None, "nobody of the other set answered");
        let without = [BTreeSet::from([2, 3, 4])];
        assert_eq!(
            quorum(&without, 5),
            Some(at(10)),
            "a leader that is no voter"
        );
        assert_eq!(quorum(&[BTreeSet::from([1])], 5), Some(at(1000)), "alone");
        acks.answered(2, &vote(6), at(40));
        acks.answered(2, &vote(5), at(35));
        assert_eq!(
            quorum(&three, 6),
            Some(at(40)),
            "of the vote before, and late"
        );
    }
}
