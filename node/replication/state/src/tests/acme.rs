//! Orders of certificates by ACME.

use super::*;
use crate::{AcmeAccount, AcmeAttempt, AcmeEntry, AcmeStep, IssuedCertificate, MAX_REVISIONS};
use evergate_ike::policy::AcmeCertificate;
use std::time::Duration;

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;

/// The private key of each certificate.
const KEY: [u8; 32] = [0xa7; 32];

/// A policy with a certificate for these names; without one if there are none.
fn wanting(names: &[&str]) -> Arc<Policy> {
    let wanted = (!names.is_empty()).then(|| AcmeCertificate {
        name: "gw".into(),
        names: names.iter().copied().map(identity).collect(),
        directory: "https://ca.test".into(),
        contact: vec![],
        accept_terms: true,
        profile: None,
        authorities: vec![],
        port: 80,
    });
    Arc::new(Policy {
        acme: Vec::from_iter(wanted),
        ..Policy::default()
    })
}

fn want(state: &mut State, names: &[&str]) {
    let set = Command::SetPolicy {
        expected: state.policy_version(),
        policy: wanting(names),
        author: String::new(),
    };
    assert_eq!(apply(state, set), Outcome::Applied);
}

fn configured() -> State {
    let mut state = taken();
    want(&mut state, &["a.test", "b.test"]);
    state
}

fn entry(state: &State) -> &AcmeEntry {
    state.acme().entry("gw").unwrap()
}

fn advance(number: u64, epoch: u32, step: AcmeStep) -> Command {
    let attempt = AcmeAttempt {
        name: "gw".into(),
        number,
        gateway: GW,
        epoch,
    };
    Command::AdvanceOrder(attempt, Box::new(step))
}

/// Takes a step of the current attempt as the current owner.
fn step(state: &mut State, step: AcmeStep) {
    let command = advance(entry(state).attempt, state.epoch(GW), step);
    assert_eq!(apply(state, command), Outcome::Applied);
}

fn begin() -> AcmeStep {
    AcmeStep::Begin(Secret::new(KEY.into()))
}

fn registered() -> AcmeStep {
    AcmeStep::Registered(AcmeAccount {
        directory: "https://ca.test".into(),
        contact: vec!["it@a.test".into()],
        url: "https://ca.test/account".into(),
        key: Secret::new(vec![3; 32]),
    })
}

/// A certificate that is valid from time zero, and is received at `calendar`.
fn issued(lifetime: u64, calendar: u64) -> AcmeStep {
    let certificate = IssuedCertificate {
        directory: "https://ca.test".into(),
        names: ["a.test", "b.test"].map(identity).into(),
        profile: None,
        chain: vec![vec![0x30, 0]],
        key: Secret::new(KEY.into()),
        not_before: UnixMillis(0),
        not_after: UnixMillis(lifetime),
    };
    AcmeStep::Issued {
        certificate,
        calendar: UnixMillis(calendar),
    }
}

fn failed(retry_after: u64, is_account_gone: bool) -> AcmeStep {
    AcmeStep::Failed {
        error: "refused".into(),
        retry_after: Duration::from_millis(retry_after),
        is_account_gone,
    }
}

/// The milliseconds until the next order, at a calendar time.
fn due_in(state: &State, calendar: u64) -> u64 {
    let wanted = &state.policy().acme[0];
    let left = entry(state).due_in(wanted, state.clock(), UnixMillis(calendar));
    left.as_millis().try_into().unwrap()
}

/// Each step, for the samples of the format. There, `former` is version 5 and the epoch is 2.
pub(super) fn history(former: &Policy) -> Vec<Command> {
    let policy = Policy {
        acme: wanting(&["a.test", "b.test"]).acme.clone(),
        ..former.clone()
    };
    let challenges = [("token".to_owned(), "token.thumbprint".to_owned())];
    vec![
        Command::TryPolicy {
            expected: 5,
            policy: Arc::new(policy),
            author: "root".into(),
            within: Duration::from_secs(60),
        },
        advance(1, 2, registered()),
        advance(1, 2, issued(90 * DAY, 0)),
        Command::RenewCertificate("gw".into()),
        advance(2, 2, failed(DAY, false)),
        advance(3, 2, begin()),
        advance(3, 2, AcmeStep::Placed("https://ca.test/order".into())),
        advance(3, 2, AcmeStep::Challenges(challenges.into())),
        advance(3, 2, AcmeStep::Listening),
    ]
}

#[test]
fn a_certificate_is_renewed_after_a_share_of_its_lifetime() {
    for (lifetime, expected) in [(90 * DAY, 60 * DAY), (6 * DAY, 3 * DAY), (20_000, 10_000)] {
        let mut state = configured();
        assert_eq!(due_in(&state, 0), 0);
        step(&mut state, issued(lifetime, 0));
        let due = [0, expected - 1, expected].map(|calendar| due_in(&state, calendar));
        assert_eq!(due, [expected, 1, 0]);
    }
}

#[test]
fn advice_brings_a_renewal_forward_but_causes_no_series_of_orders() {
    const LIFETIME: u64 = 96 * 86_400_000;
    let mut state = configured();
    step(&mut state, issued(LIFETIME, 0));
    let due_in = |state: &State, advised, calendar| {
        let wanted = &state.policy().acme[0];
        let (advised, calendar) = (Some(UnixMillis(advised)), UnixMillis(calendar));
        let left = entry(state).due_as_advised_in(wanted, advised, state.clock(), calendar);
        u64::try_from(left.as_millis()).unwrap()
    };
    assert_eq!(due_in(&state, LIFETIME / 2, 0), LIFETIME / 2);
    assert_eq!(due_in(&state, LIFETIME, 0), LIFETIME / 3 * 2);
    assert_eq!(due_in(&state, 0, 0), LIFETIME / 64);
    assert_eq!(due_in(&state, 0, LIFETIME / 2), 0);
    step(&mut state, failed(0, false));
    assert_eq!(due_in(&state, 0, LIFETIME / 2), 60_000);
}

#[test]
fn a_clock_that_is_ahead_causes_no_series_of_orders() {
    let mut state = configured();
    step(&mut state, issued(80 * DAY, 365 * DAY));
    assert_eq!(due_in(&state, 365 * DAY), 20 * DAY);
}

#[test]
fn failures_cause_a_bounded_pause_that_outlasts_the_owner() {
    let mut state = configured();
    step(&mut state, registered());
    let pauses = [(); 40].map(|()| {
        step(&mut state, failed(0, false));
        due_in(&state, 0) / MINUTE
    });
    assert_eq!(pauses[..10], [1, 2, 4, 8, 16, 32, 64, 128, 256, 360]);
    assert_eq!(pauses[39], 360);
    assert!(entry(&state).account.is_some());

    step(&mut state, failed(DAY, true));
    assert!(entry(&state).account.is_none());
    let mut state = restored(&state);
    take(&mut state, GW);
    want(&mut state, &["a.test", "b.test"]);
    apply_at(&mut state, MINUTE, Command::nothing());
    assert_eq!(due_in(&state, 0), DAY - MINUTE);

    step(&mut state, issued(8 * MINUTE, 0));
    step(&mut state, failed(0, false));
    assert_eq!(entry(&state).failures, 1);
    assert_eq!(due_in(&state, 4 * MINUTE), MINUTE / 2);
}

#[test]
fn an_operator_ends_a_pause_by_a_renewal_or_by_other_settings() {
    let mut state = configured();
    step(&mut state, issued(90 * DAY, 0));
    want(&mut state, &["b.test", "a.test"]);
    assert_eq!(due_in(&state, 0), 60 * DAY);
    for _ in 0..2 {
        apply(&mut state, Command::RenewCertificate("gw".into()));
        assert_eq!(due_in(&state, 0), 0);
        step(&mut state, failed(0, false));
        assert!((MINUTE..=2 * MINUTE).contains(&due_in(&state, 0)));
    }
    step(&mut state, issued(90 * DAY, 0));
    step(&mut state, failed(DAY, false));
    assert_eq!(due_in(&state, 0), 60 * DAY);
    want(&mut state, &["a.test"]);
    assert_eq!((due_in(&state, 0), entry(&state).failures), (0, 0));
    let unknown = apply(&mut state, Command::RenewCertificate("other".into()));
    assert!(matches!(unknown, Outcome::Refused(_)));
}

#[test]
fn an_order_is_begun_once_and_only_the_owner_continues_it() {
    let mut state = configured();
    let number = entry(&state).attempt;
    let is_taken = |state: &mut State, epoch: u32, step: AcmeStep| {
        apply(state, advance(number, epoch, step)) == Outcome::Applied
    };
    assert!(is_taken(&mut state, 1, begin()));
    assert!(!is_taken(&mut state, 1, begin()));
    take(&mut state, GW);
    assert!(!is_taken(&mut state, 1, failed(0, false)));
    assert!(entry(&state).order.is_some());
    assert!(is_taken(&mut state, 2, AcmeStep::Placed(String::new())));
    want(&mut state, &["c.test"]);
    assert!(entry(&state).order.is_none());
    assert!(!is_taken(&mut state, 2, issued(DAY, 0)));
}

#[test]
fn a_renewal_confirms_no_trial_and_survives_its_rollback() {
    let mut state = configured();
    let on_trial = |state: &mut State, names: &[&str]| {
        let command = Command::TryPolicy {
            expected: state.policy_version(),
            policy: wanting(names),
            author: String::new(),
            within: Duration::from_secs(60),
        };
        apply(state, command);
    };
    on_trial(&mut state, &["a.test", "b.test"]);
    step(&mut state, issued(90 * DAY, 0));
    assert!(state.policy_trial().is_some() && state.policy_version() == 2);
    on_trial(&mut state, &[]);
    let reverted = apply(&mut state, Command::RevertPolicy(3));
    assert_eq!((reverted, due_in(&state, 0)), (Outcome::Applied, 60 * DAY));
}

#[test]
fn a_removed_certificate_leaves_backups_at_once_and_the_state_with_the_history() {
    let has_key = |state: &State| state.to_snapshot().windows(KEY.len()).any(|w| w == KEY);
    let mut state = configured();
    step(&mut state, issued(90 * DAY, 0));
    assert_eq!(due_in(&state.next_generation(), 0), 60 * DAY);
    for _ in 0..MAX_REVISIONS {
        assert!(has_key(&state));
        want(&mut state, &[]);
        assert!(!has_key(&state.next_generation()));
    }
    assert!(!has_key(&state));
}

#[test]
fn after_a_compromise_a_certificate_is_ordered_by_a_new_account() {
    let mut state = configured();
    for each in [begin(), registered(), issued(90 * DAY, 0), begin()] {
        step(&mut state, each);
    }
    apply(&mut state, exposure::declare());
    assert!(entry(&state).account.is_none() && entry(&state).order.is_none());
    assert_eq!(due_in(&state, 0), 0);
    let secrets = state.secrets_in_use().unwrap();
    let exposed = Vec::from_iter(secrets.exposed());
    assert_eq!(exposed, [(crate::SecretKind::AcmeKey, "gw")]);
}
