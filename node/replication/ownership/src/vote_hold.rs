//! A member's promise to its leader not to elect another leader for a while.
//!
//! Raft's own promise has a fixed duration, and is made only after the disk has caught up. A vote
//! hold needs no disk: a member that restarts waits for as long as a vote hold lasts.

use std::time::{Duration, Instant};

/// A member's promise, and the leaders to which it can still make one.
///
/// Every vote of the member must pass through this type, including votes for itself.
#[derive(Clone, Debug, Hash)]
pub struct VoteHold {
    lasts: Duration,
    /// Leaders of earlier terms may have been replaced with this member's vote.
    term: u64,
    until: Option<Instant>,
    /// Requests for a vote that Raft has not answered yet.
    ballots: usize,
}

impl VoteHold {
    /// A member whose vote holds last this long, and whose stored vote is of this term.
    pub fn new(lasts: Duration, term: u64) -> Self {
        Self {
            lasts,
            term,
            until: None,
            ballots: 0,
        }
    }

    /// Promises the leader of `term` not to vote from `since` on, and returns the end of the vote
    /// hold. `None` if this member has voted in a later term, or may be doing so.
    #[must_use]
    pub fn give(&mut self, term: u64, since: Instant) -> Option<Instant> {
        if self.ballots > 0 || term < self.term {
            return None;
        }
        self.term = term;
        self.until = self.until.max(Some(since + self.lasts));
        self.until
    }

    /// Returns the duration of this member's vote holds.
    pub fn lasts(&self) -> Duration {
        self.lasts
    }

    /// From when a leader may count the vote hold of a member that was asked at `sent`, if it lasts
    /// for `theirs`. A leader calculates with its own duration, so a shorter vote hold is
    /// backdated, and a longer one postdated, less a sixteenth for the drift of clocks.
    pub fn counts_from(&self, sent: Instant, theirs: Duration) -> Option<Instant> {
        match theirs.checked_sub(self.lasts) {
            Some(longer) => sent.checked_add(longer - longer / 16),
            None => sent.checked_sub(self.lasts - theirs),
        }
    }

    /// Whether the member must not vote.
    pub fn binds(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }

    /// Whether the member has taken part in a term after this one.
    pub fn is_past(&self, term: u64) -> bool {
        term < self.term
    }

    /// Raft is asked for a vote. Nothing is promised until [`Self::close_ballot`].
    pub fn open_ballot(&mut self) {
        self.ballots += 1;
    }

    /// Raft has answered; `cast` is the term if it may have voted.
    pub fn close_ballot(&mut self, cast: Option<u64>) {
        self.ballots = self.ballots.saturating_sub(1);
        self.voted(cast.unwrap_or_default());
    }

    /// The member has voted in this term, for itself or another.
    pub fn voted(&mut self, term: u64) {
        self.term = self.term.max(term);
    }

    /// Ends the promise to the leader of this term, which is known not to rely on the promise any
    /// more.
    pub fn release(&mut self, term: u64) {
        if self.term <= term {
            (self.term, self.until) = (term.saturating_add(1), None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn in_term_5() -> (VoteHold, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        let at = move |ms| start + Duration::from_millis(ms);
        (VoteHold::new(Duration::from_millis(100), 5), at)
    }

    #[test]
    fn a_vote_hold_binds_for_its_time_and_is_never_shortened() {
        let (mut vote_hold, at) = in_term_5();
        assert!(!vote_hold.binds(at(0)));
        assert_eq!(vote_hold.give(5, at(20)), Some(at(120)));
        assert_eq!(vote_hold.give(5, at(10)), Some(at(120)));
        assert!(vote_hold.binds(at(119)) && !vote_hold.binds(at(120)));
    }

    #[test]
    fn nothing_is_promised_to_a_leader_that_this_member_may_have_replaced() {
        let (mut vote_hold, at) = in_term_5();
        assert_eq!(vote_hold.give(4, at(0)), None, "the stored vote is later");
        vote_hold.open_ballot();
        assert_eq!(vote_hold.give(5, at(0)), None, "the vote is undecided");
        vote_hold.close_ballot(None);
        assert!(vote_hold.give(5, at(0)).is_some(), "the vote was refused");
        vote_hold.open_ballot();
        vote_hold.close_ballot(Some(6));
        assert_eq!(vote_hold.give(5, at(200)), None);
        assert!(vote_hold.give(6, at(200)).is_some() && vote_hold.is_past(5));
    }

    #[test]
    fn the_vote_hold_of_another_member_is_relied_on_no_longer_than_it_lasts() {
        let (vote_hold, at) = in_term_5();
        let from = |theirs| vote_hold.counts_from(at(500), Duration::from_millis(theirs));
        assert_eq!(
            [40, 100, 900].map(from),
            [440, 500, 1250].map(&at).map(Some)
        );
    }

    #[test]
    fn a_release_frees_from_that_leader_alone_and_for_good() {
        let (mut vote_hold, at) = in_term_5();
        assert!(vote_hold.give(5, at(0)).is_some());
        vote_hold.release(4);
        assert!(vote_hold.binds(at(1)));
        vote_hold.release(5);
        assert_eq!(
            vote_hold.give(5, at(1)),
            None,
            "a lease heartbeat that was under way"
        );
        assert!(!vote_hold.binds(at(1)));
    }
}
