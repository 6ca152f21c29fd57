//! Rotation of the secrets that all members share.

use super::*;
use crate::SecretPurpose::{Cookies, QcdTokens, Tickets};

fn valid(state: &State, purpose: SecretPurpose) -> Vec<u8> {
    let secrets = state.secrets().of(purpose).valid();
    secrets.map(|secret| secret.expose()[0]).collect()
}

#[test]
fn the_first_of_two_simultaneous_rotations_stands() {
    let mut state = State::new();
    for byte in [1, 2] {
        apply(&mut state, rotate(Tickets, 0, byte));
    }
    assert_eq!(valid(&state, Tickets), [1]);
}

#[test]
fn a_secret_is_due_by_the_replicated_time_and_outlasts_its_period() {
    let mut state = State::new();
    for serial in 0..3 {
        apply_at(&mut state, 1_000, rotate(Cookies, serial.into(), serial));
    }
    let state = restored(&state);
    assert_eq!(valid(&state, Cookies), [2, 1]);
    assert!(!state.secrets().is_due(Cookies, UnixMillis(600_999)));
    assert!(state.secrets().is_due(Cookies, UnixMillis(601_000)));
}

#[test]
fn a_new_generation_renews_all_secrets_and_answers_for_three_former_ones() {
    let mut state = State::new();
    for generation in 1..=5 {
        state = state.next_generation();
        for purpose in SecretPurpose::ALL {
            assert!(state.secrets().is_due(purpose, state.clock()));
            apply(&mut state, rotate(purpose, 0, generation));
        }
    }
    assert_eq!(valid(&state, Cookies), [5]);
    assert_eq!(valid(&state, Tickets), [5]);
    assert_eq!(valid(&state, QcdTokens), [5, 4, 3, 2]);
    assert!(!state.secrets().is_due(QcdTokens, UnixMillis(u64::MAX)));
}
