//! Whether a restart of a member leaves a majority.

/// The length of a voter's turn in milliseconds: time to stop, and to be missed by the leader.
const TURN_MS: u64 = 4000;

/// The time at the start of its turn in which a voter may begin to restart.
const BEGIN_MS: u64 = 1000;

/// A member or an arbiter that votes.
#[derive(Clone, Copy, Debug)]
pub struct Voter<'a> {
    /// The voter's name.
    pub name: &'a str,
    /// Whether the voter runs and can be reached.
    pub is_present: bool,
}

/// Says why the member `own` should not restart at this time of the calendar.
pub fn obstacle(mut voters: Vec<Voter<'_>>, own: &str, unix_ms: u64) -> Option<String> {
    voters.sort_by_key(|voter| voter.name);
    let place = voters.iter().position(|voter| voter.name == own)?;
    // Of two voters, the one that stops leaves its vote to the other.
    if voters.len() < 3 {
        return None;
    }
    let others = voters.iter().filter(|voter| voter.name != own);
    let absent = others.filter(|voter| !voter.is_present);
    let absent = Vec::from_iter(absent.map(|voter| voter.name));
    if voters.len() - 1 - absent.len() <= voters.len() / 2 {
        let absent = absent.join(", ");
        return Some(format!(
            "there is no majority without {own}: no answer from {absent}"
        ));
    }
    // Hosts that are upgraded at the same moment would each count on the others.
    let turn = unix_ms / TURN_MS % voters.len() as u64;
    let may_begin = turn == place as u64 && unix_ms % TURN_MS < BEGIN_MS;
    (!may_begin).then(|| format!("it is not the turn of {own}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The voters m1, m2 and so on, of which the last `absent` are silent.
    fn voters(count: usize, absent: usize) -> Vec<Voter<'static>> {
        let voter = |(n, name)| Voter {
            name,
            is_present: n + absent < count,
        };
        let names = ["m1", "m2", "m3", "m4", "m5"].into_iter().take(count);
        names.enumerate().map(voter).rev().collect()
    }

    #[test]
    fn a_voter_of_three_or_more_waits_for_a_majority_of_others() {
        let waits = |count, absent| obstacle(voters(count, absent), "m1", 0).is_some();
        assert!(!waits(1, 0) && !waits(2, 1) && !waits(3, 0) && !waits(5, 1));
        assert!(waits(3, 1) && waits(3, 3) && waits(4, 1) && waits(5, 2));
        assert_eq!(obstacle(voters(3, 1), "learner", 0), None);
        assert_eq!(obstacle(voters(3, 1), "m3", 2 * TURN_MS), None);
    }

    #[test]
    fn voters_that_ask_together_go_one_after_the_other() {
        let first_chance = |own| (BEGIN_MS..).find(|ms| obstacle(voters(3, 0), own, *ms).is_none());
        let times = ["m2", "m3", "m1"].map(first_chance);
        assert_eq!(times, [1, 2, 3].map(|turn| Some(turn * TURN_MS)));
    }
}
