//! Breaks the tie between members that ask for pre-votes at the same time.
//!
//! A pre-vote is not binding, so two such members grant each other's pre-votes. Both then vote for
//! themselves, and the next election waits for a timeout. Taking turns does not prevent that when a
//! message is slower than a turn. So the member that ranks lower does not act on its pre-votes.

use crate::election::NodeId;
use std::{
    cmp::Reverse,
    time::{Duration, Instant},
};

/// A member yields in only one of so many equal periods. A rival that can send but not receive
/// keeps asking, and must not keep all other members from starting an election.
const PERIODS: u32 = 8;

/// The longest time for which a member yields. The measurement of one hung write must not delay an
/// election in which the rival has died.
const LONGEST: Duration = Duration::from_secs(1);

/// A request for pre-votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidacy {
    /// The term in which the sender would be a candidate.
    pub term: u64,
    /// Term and index of the last entry in the sender's log.
    pub log: Option<(u64, u64)>,
    /// The sender of the request.
    pub node: NodeId,
}

impl Candidacy {
    /// The candidacy with the greater rank goes first. Like Raft, the rank prefers the longer log.
    fn rank(&self) -> impl Ord {
        (self.term, self.log, Reverse(self.node))
    }
}

/// The other members that have recently asked this member for a pre-vote.
#[derive(Debug, Default)]
pub struct PreVoteTieBreak {
    /// The highest-ranking candidacy, and the time until which it goes first. The time counts from
    /// the first candidacy of its term.
    best: Option<(Candidacy, Instant)>,
}

impl PreVoteTieBreak {
    /// Notes another member's request. Call it before Raft answers.
    ///
    /// `patience` is the time that the rival gets to win. It must cover the way of the answer, the
    /// rival's write of its own vote, and the way of its request for this member's vote. More
    /// than a second counts as a second.
    pub fn note(&mut self, rival: Candidacy, patience: Duration, now: Instant) {
        let patience = patience.min(LONGEST);
        match &mut self.best {
            Some((best, until))
                if rival.term <= best.term && now < *until + patience * (PERIODS - 1) =>
            {
                if rival.rank() > best.rank() {
                    *best = rival;
                }
            }
            _ => self.best = Some((rival, now + patience)),
        }
    }

    /// Whether this member should ignore the answers to its own request.
    pub fn should_yield(&self, own: Candidacy, now: Instant) -> bool {
        self.best
            .is_some_and(|(best, until)| best.rank() > own.rank() && now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_millis(10);

    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn some_time() -> Instant {
        Instant::now()
    }

    fn candidacy(term: u64, index: u64, node: NodeId) -> Candidacy {
        let log = Some((1, index));
        Candidacy { term, log, node }
    }

    fn yields(own: Candidacy, rival: Candidacy) -> bool {
        let mut tie_break = PreVoteTieBreak::default();
        let now = some_time();
        assert!(!tie_break.should_yield(own, now));
        tie_break.note(rival, PATIENCE, now);
        tie_break.should_yield(own, now)
    }

    #[test]
    fn of_two_exactly_one_yields_and_never_to_one_that_cannot_win() {
        let first = candidacy(2, 7, 5);
        for second in [candidacy(2, 7, 6), candidacy(2, 6, 4), candidacy(1, 8, 4)] {
            assert!(yields(second, first), "{second:?}");
            assert!(!yields(first, second), "{second:?}");
        }
    }

    #[test]
    fn a_rival_that_keeps_asking_leaves_most_of_the_time_to_others() {
        let mut tie_break = PreVoteTieBreak::default();
        let start = some_time();
        let yielded = (0..160).filter(|ms| {
            let now = start + Duration::from_millis(*ms);
            tie_break.note(candidacy(2, 7, 1), PATIENCE, now);
            tie_break.should_yield(candidacy(2, 7, 2), now)
        });
        let expected: Vec<u64> = (0..10).chain(80..90).collect();
        assert_eq!(yielded.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_hung_disk_does_not_make_a_member_yield_for_longer_than_a_second() {
        let mut tie_break = PreVoteTieBreak::default();
        let start = some_time();
        tie_break.note(candidacy(2, 7, 1), Duration::from_secs(30), start);
        let yields = |ms| {
            let now = start + Duration::from_millis(ms);
            tie_break.should_yield(candidacy(2, 7, 2), now)
        };
        assert!(yields(999) && !yields(1000));
    }

    #[test]
    fn a_later_term_begins_anew() {
        let mut tie_break = PreVoteTieBreak::default();
        let start = some_time();
        tie_break.note(candidacy(2, 7, 1), PATIENCE, start);
        tie_break.note(candidacy(3, 7, 1), PATIENCE, start + PATIENCE * 2);
        assert!(tie_break.should_yield(candidacy(3, 7, 2), start + PATIENCE * 2));
    }
}
