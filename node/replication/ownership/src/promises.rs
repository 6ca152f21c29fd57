//! Promises: a voter's guarantee to an owner that no leader will reassign its gateways for a while.
//!
//! An owner that cannot see a successor may go on without a lease only while there can be none. A
//! leader reassigns only while a majority [holds its votes](crate::VoteHold), and each vote hold
//! carries the voter's promises. So if half of the voters have promised, every leader either knows
//! of a promise, or relies on an earlier vote hold. The owner learns when those vote holds end, and
//! accepts the promises only if it was protected until then ([`Holder::promised`]).
//!
//! Promises need no disk: a member that restarts waits for as long as a promise lasts. Promises
//! hold for the owner's membership. If the voters change, the last promises run out without binding
//! new voters.
//!
//! [`Holder::promised`]: crate::lease::Holder::promised

use crate::{election::NodeId, leadership::RECONNECT};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Duration of a voter's promise to an owner, as a multiple of the time for which it holds its
    /// vote for the leader. A promise must outlast the preceding hold, and the transit time of the
    /// next promise.
    pub const VOTE_HOLDS_PER_PROMISE: u32 = 3;
}

/// The longest promise that is accepted; far above what any timers yield.
const LONGEST: Duration = Duration::from_secs(600);

/// A voter's answer to an owner, or what several have answered together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Promise {
    /// The promise's duration.
    pub lasts: Duration,
    /// The time until the voter's earlier vote holds end; zero if they have.
    pub vote_held_for: Duration,
    /// The time since the voter's earlier vote holds ended; zero if they have not.
    pub free_since: Duration,
}

impl Promise {
    /// What the voters have promised together, if the others are not a majority of any of the
    /// `sets` of a membership.
    pub fn of_enough(given: &BTreeMap<NodeId, Self>, sets: &[BTreeSet<NodeId>]) -> Option<Self> {
        let is_blocked = |set: &BTreeSet<NodeId>| {
            set.iter().filter(|voter| given.contains_key(voter)).count() * 2 >= set.len()
        };
        let weakest = given.values().copied().reduce(|one, other| Self {
            lasts: one.lasts.min(other.lasts),
            vote_held_for: one.vote_held_for.max(other.vote_held_for),
            free_since: one.free_since.min(other.free_since),
        });
        weakest.filter(|_| sets.iter().all(is_blocked))
    }
}

/// The promises that a member has made or, as a leader, has learnt of. Callers pass only the names
/// of members, which bounds their number.
#[derive(Clone, Debug, Hash)]
pub struct Promises {
    /// The end of the last promise to each owner, by its member's name.
    until: BTreeMap<String, Instant>,
    /// The end of this member's last vote hold.
    vote_held_until: Instant,
    /// The term of that vote hold, and the time since which its leader has had vote holds without a
    /// gap.
    led_since: (u64, Instant),
}

impl Promises {
    /// Creates the promises of a process that starts `now`, and waits for the vote holds of its
    /// predecessor to end.
    pub fn new(now: Instant) -> Self {
        Self {
            until: BTreeMap::new(),
            vote_held_until: now,
            led_since: (0, now),
        }
    }

    /// Notes a vote hold to the leader of `term`. That leader must learn what is [`Self::running`]
    /// after this call.
    pub fn vote_held(&mut self, term: u64, until: Instant, now: Instant) {
        if term != self.led_since.0 || now >= self.vote_held_until {
            self.led_since = (term, now);
        }
        self.vote_held_until = self.vote_held_until.max(until);
    }

    /// Makes a promise to a member. `None` if this voter has had a leader for so long that an owner
    /// without a lease is at fault itself, and should be replaced.
    pub fn give(&mut self, member: &str, lasts: Duration, now: Instant) -> Option<Promise> {
        if now < self.vote_held_until && now >= self.led_since.1 + RECONNECT {
            return None;
        }
        let lasts = lasts.min(LONGEST);
        self.learn(member, lasts, now);
        Some(Promise {
            lasts,
            vote_held_for: self.vote_held_until.saturating_duration_since(now),
            free_since: now.saturating_duration_since(self.vote_held_until),
        })
    }

    /// Notes a promise of which this much is `left`.
    pub fn learn(&mut self, member: &str, left: Duration, now: Instant) {
        self.until.retain(|_, until| now < *until);
        let until = self.until.entry(member.to_owned()).or_insert(now);
        *until = (now + left.min(LONGEST)).max(*until);
    }

    /// The members that have a promise, and what is left of each.
    pub fn running(&self, now: Instant) -> Vec<(String, Duration)> {
        let running = self.until.iter().filter(|(_, until)| now < **until);
        running
            .map(|(member, until)| (member.clone(), *until - now))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn promise(lasts: u64, vote_held_for: u64, free_since: u64) -> Promise {
        Promise {
            lasts: ms(lasts),
            vote_held_for: ms(vote_held_for),
            free_since: ms(free_since),
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn a_voter_promises_unless_it_has_had_a_leader_for_some_time() {
        let start = Instant::now();
        let mut voter = Promises::new(start);
        let at = |time| start + ms(time);
        let led_until = |voter: &mut Promises, times: std::ops::Range<u64>| {
            times
                .step_by(20)
                .for_each(|now| voter.vote_held(1, at(now + 100), at(now)));
        };
        led_until(&mut voter, 0..1001);
        assert_eq!(
            voter.give("a", ms(300), at(1010)),
            Some(promise(300, 90, 0))
        );
        assert_eq!(voter.running(at(1110)), [("a".to_owned(), ms(200))]);
        led_until(&mut voter, 1020..4001);
        assert_eq!(voter.give("a", ms(300), at(4010)), None);
        assert_eq!(voter.running(at(4010)), []);
        assert_eq!(
            voter.give("a", ms(300), at(4150)),
            Some(promise(300, 0, 50))
        );
        led_until(&mut voter, 4200..4201);
        assert!(
            voter.give("a", ms(300), at(4210)).is_some(),
            "it reconnects"
        );
    }

    #[test]
    fn half_of_each_set_must_promise_and_the_weakest_promise_counts() {
        let given = BTreeMap::from([(1, promise(300, 0, 70)), (2, promise(900, 40, 0))]);
        let of = |sets: &[&[NodeId]]| {
            let sets = sets.iter().map(|set| set.iter().copied().collect());
            Promise::of_enough(&given, &sets.collect::<Vec<_>>())
        };
        assert_eq!(of(&[&[1, 2, 3]]), Some(promise(300, 40, 0)));
        assert!(of(&[&[1, 3]]).is_some() && of(&[&[1, 2, 3, 4]]).is_some());
        assert_eq!(of(&[&[1, 2, 3, 4, 5]]), None);
        assert_eq!(of(&[&[1, 2, 3], &[1, 3, 4]]), None, "joint consensus");
    }
}
