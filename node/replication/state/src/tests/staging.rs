//! Changes of the policy by patches.

use super::{apply, apply_at, register};
use crate::{
    Command, FormatVersion, MAX_POLICY_PART, Outcome, PolicyProposal, Refusal, STAGING_TIMEOUT,
    State,
};
use evergate_ike::{
    policy::{Change, Connection, Policy, User},
    samples,
};
use evergate_permit::Permit;
use std::{ops::Range, sync::Arc, time::Duration};

/// Enough sites for three parts.
const MANY: usize = 600;

fn new_cluster() -> State {
    let mut state = State::new();
    apply(&mut state, register("a", 1));
    let announce = Command::AnnounceFormatVersion {
        member: "a".into(),
        incarnation: 1,
        version: FormatVersion::LATEST,
    };
    apply(&mut state, announce);
    state
}

fn sites(numbers: Range<usize>) -> Policy {
    let site = |n| Connection {
        name: format!("site{n}"),
        children: vec![samples::child_config()],
        ..samples::connection()
    };
    Policy {
        connections: numbers.map(site).collect(),
        ..Policy::default()
    }
}

fn proposal(state: &State, after: Policy) -> PolicyProposal {
    PolicyProposal {
        keeps_trial: false,
        expected: state.policy_version(),
        before: Arc::clone(state.policy()),
        after: Arc::new(after),
        author: "admin".into(),
        confirm_within: None,
    }
}

/// The commands as other members get them.
fn commands(state: &State, proposal: PolicyProposal, change: u64) -> Vec<Command> {
    let own = proposal.commands(Permit::issue(), change);
    let mut bytes = crate::Entry::head(state.clock(), own.len());
    for command in own {
        command.encode(state.format_version(), &mut bytes).unwrap();
    }
    let entry = crate::Entry::decode(&bytes, FormatVersion::LATEST);
    entry.unwrap().commands
}

fn parts(state: &State, after: Policy, change: u64) -> Vec<Command> {
    commands(state, proposal(state, after), change)
}

fn commit(state: &mut State, commands: Vec<Command>) {
    for command in commands {
        assert_eq!(apply(state, command), Outcome::Applied);
    }
}

fn set(state: &mut State, after: Policy) {
    commit(state, parts(state, after, 0));
}

/// The policy in force with another port for one site.
fn with_port(state: &State, port: u16) -> Policy {
    let mut policy = Policy::clone(state.policy());
    let mut site = policy.connection("site5").unwrap().clone();
    site.remote_port = port;
    policy.connections.apply(&Change::Put(Arc::new(site)));
    policy
}

fn size(command: &Command) -> usize {
    postcard::to_vec(command).unwrap().len()
}

#[test]
fn a_change_takes_as_much_room_among_many_sites_as_among_few() {
    let [few, many] = [10, MANY].map(|count| {
        let mut state = new_cluster();
        set(&mut state, sites(0..count));
        let before = state.to_snapshot().len();
        let commands = parts(&state, with_port(&state, 1500), 0);
        let logged: usize = commands.iter().map(size).sum();
        commit(&mut state, commands);
        (logged, state.to_snapshot().len() - before)
    });
    assert_eq!(few, many);
}

#[test]
fn a_large_change_takes_effect_with_its_last_part_also_after_a_snapshot() {
    let mut state = new_cluster();
    set(&mut state, sites(0..3));
    let mut wanted = sites(1..MANY);
    wanted.users.insert("alice".into(), User::default());
    wanted.retransmit.tries = 1;
    let mut all = parts(&state, wanted.clone(), 1);
    assert!(all.len() > 2 && all.iter().all(|part| size(part) < MAX_POLICY_PART + 100));
    let last = all.pop().unwrap();
    for part in all {
        commit(&mut state, vec![part]);
        assert_eq!(**state.policy(), sites(0..3));
        let restored = super::restored(&state);
        assert!(restored == state);
        state = restored;
    }
    commit(&mut state, vec![last]);
    assert_eq!((state.policy_version(), &**state.policy()), (2, &wanted));
}

#[test]
fn the_parts_of_two_changes_do_not_mix() {
    let mut state = new_cluster();
    let first = parts(&state, sites(0..MANY), 1);
    let second = parts(&state, sites(MANY..2 * MANY), 2);
    commit(&mut state, first[..1].into());
    let refused = apply(&mut state, second[0].clone());
    assert_eq!(refused, Outcome::Refused(Refusal::PolicyBeingStaged));

    // The first proposer stalls, and goes on when the second has come as far.
    let later = STAGING_TIMEOUT.as_millis().try_into().unwrap();
    assert_eq!(
        apply_at(&mut state, later, second[0].clone()),
        Outcome::Applied
    );
    for part in [&first[1], &second[2]] {
        let refused = apply(&mut state, part.clone());
        assert_eq!(refused, Outcome::Refused(Refusal::StagingAbandoned));
    }
    commit(&mut state, second[1..].into());
    assert_eq!(**state.policy(), sites(MANY..2 * MANY));
}

#[test]
fn a_small_change_does_not_wait_for_a_large_one_and_is_not_undone_by_it() {
    let mut state = new_cluster();
    set(&mut state, sites(0..2));
    let large = parts(&state, sites(0..MANY), 1);
    commit(&mut state, large[..1].into());
    set(&mut state, sites(0..1));
    assert!(state.body.revisions.staged.is_none());
    for part in large {
        let refused = apply(&mut state, part);
        assert!(matches!(
            refused,
            Outcome::Refused(Refusal::StalePolicy { .. })
        ));
    }
    assert_eq!(**state.policy(), sites(0..1));
}

#[test]
fn a_snapshot_keeps_the_history_and_the_fallback_of_a_trial() {
    let mut state = new_cluster();
    set(&mut state, sites(0..10));
    for port in 1..=12 {
        let mut policy = with_port(&state, port);
        policy.connections.apply(&Change::Move {
            name: policy.connections[0].name.clone(),
            after: Some(policy.connections[9].name.clone()),
        });
        let on_trial = PolicyProposal {
            confirm_within: Some(Duration::from_secs(60)),
            ..proposal(&state, policy)
        };
        let commands = commands(&state, on_trial, 0);
        commit(&mut state, commands);
    }
    let snapshot = state.to_snapshot();
    let mut restored = State::from_snapshot(&snapshot).unwrap();
    assert!(restored == state && restored.to_snapshot() == snapshot);
    commit(&mut restored, vec![Command::RevertPolicy(13)]);
    assert_eq!(**restored.policy(), sites(0..10));
}
