//! Whether a restart of a member leaves a majority.
//!
//! A package asks this of the member that it replaces, so only calls of earlier releases are used.

use evergate_proto::admin::Member;

/// Milliseconds without an acknowledgement after which a voter counts as absent: four of Raft's
/// heartbeats.
const MAX_SILENCE_MS: u64 = 1000;

/// The length of a voter's turn in milliseconds: time to stop, and to be missed by the leader.
const TURN_MS: u64 = 4000;

/// The time at the start of its turn in which a voter may begin to restart.
const BEGIN_MS: u64 = 1000;

/// Says why the member `own` should not restart at this time of the calendar.
pub(super) fn obstacle(members: &[Member], own: &str, unix_ms: u64) -> Option<String> {
    let voters = Vec::from_iter(members.iter().filter(|member| member.voter));
    let place = voters.iter().position(|voter| voter.name == own)?;
    // Of two voters, the one that stops leaves its vote to the other.
    if voters.len() < 3 {
        return None;
    }
    let is_heard = |voter: &Member| voter.acknowledged_ms.is_some_and(|ms| ms < MAX_SILENCE_MS);
    let others = voters.iter().filter(|voter| voter.name != own);
    let absent = others.filter(|voter| !is_heard(voter));
    let absent = Vec::from_iter(absent.map(|voter| voter.name.as_str()));
    if voters.len() - 1 - absent.len() <= voters.len() / 2 {
        let absent = absent.join(", ");
        return Some(format!(
            "there is no majority without {own}: no leader hears {absent}"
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
    fn voters(count: usize, absent: usize) -> Vec<Member> {
        let voter = |n| Member {
            name: format!("m{n}"),
            voter: true,
            acknowledged_ms: Some(if n + absent > count { 5000 } else { 20 }),
            ..Member::default()
        };
        (1..=count).map(voter).collect()
    }

    #[test]
    fn a_voter_of_three_or_more_waits_for_a_majority_of_others() {
        let waits = |count, absent| obstacle(&voters(count, absent), "m1", 0).is_some();
        assert!(!waits(1, 0) && !waits(2, 1) && !waits(3, 0) && !waits(5, 1));
        assert!(waits(3, 1) && waits(3, 3) && waits(4, 1) && waits(5, 2));
        assert_eq!(obstacle(&voters(3, 1), "learner", 0), None);
        assert_eq!(obstacle(&voters(3, 1), "m3", 2 * TURN_MS), None);
    }

    #[test]
    fn voters_that_ask_together_go_one_after_the_other() {
        let all = voters(3, 0);
        let first_chance = |own| (BEGIN_MS..).find(|ms| obstacle(&all, own, *ms).is_none());
        let times = ["m2", "m3", "m1"].map(first_chance);
        assert_eq!(times, [1, 2, 3].map(|turn| Some(turn * TURN_MS)));
    }
}
