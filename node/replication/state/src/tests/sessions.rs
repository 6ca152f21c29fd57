//! Sessions begin once and end once, whatever happens to their IKE SAs and owners.

use super::*;
use crate::{
    AUTHORIZATION_WINDOW, AccountingSession, AuthorizationChange, EndCause, MAX_UNSENT_STOPS,
    Refusal, SessionStage, SessionTerms, SessionUpdate, Traffic,
};
use evergate_ike::{
    policy::{GatewayConfig, RadiusGroup},
    record::{AnyPhase, Entitlements, Login},
};
use std::time::Duration;

const KEY: (GatewayId, SaId) = (GW, SaId(1));

fn set_policy(state: &mut State, gateway: GatewayId, accounting: bool) {
    let policy = Policy {
        radius: vec![RadiusGroup {
            name: "corp".into(),
            accounting,
            ..RadiusGroup::default()
        }],
        gateways: vec![GatewayConfig {
            id: gateway,
            name: "east".into(),
            outer: vec![],
            inner: vec![],
            forwarded: None,
            hook: None,
            shared: false,
        }],
        ..Policy::default()
    };
    let command = Command::SetPolicy {
        expected: state.policy_version(),
        policy: Arc::new(policy),
        author: String::new(),
    };
    assert_eq!(apply(state, command), Outcome::Applied);
}

pub(super) fn carol(id: u64, revision: u64) -> Record {
    let mut record = established(id, revision, "carol", vec![], vec![]);
    record.phase.established_mut().unwrap().login = Some(Box::new(Login {
        user: "carol".into(),
        device: identity("phone"),
        radius: Some("corp".into()),
        account: None,
        session: 1,
        grant: Entitlements {
            session_timeout: Some(Duration::from_secs(100)),
            interim_interval: Some(Duration::from_secs(1)),
            ..Entitlements::default()
        },
    }));
    record
}

fn write(state: &mut State, at: u64, records: Vec<Record>) {
    let command = put(state.epoch(GW), records);
    assert_eq!(apply_at(state, at, command), Outcome::Applied);
}

/// A state in which Carol has logged in at 1 s. Any phase but an established one precedes that.
fn logged_in(accounting: bool) -> State {
    let mut state = taken();
    set_policy(&mut state, GW, accounting);
    write(&mut state, 0, vec![closed(1, 1)]);
    write(&mut state, 1000, vec![carol(1, 2)]);
    state
}

fn session(state: &State) -> &AccountingSession {
    state.session(KEY).unwrap()
}

pub(super) fn update(epoch: u32, update: SessionUpdate) -> Command {
    Command::UpdateSessions {
        gateway: GW,
        epoch,
        updates: vec![(KEY.1, update)],
    }
}

fn bytes(bytes_in: u64) -> SessionUpdate {
    SessionUpdate::Traffic(Traffic {
        bytes_in,
        ..Traffic::default()
    })
}

pub(super) fn authorize(id: u8, seconds_left: Option<u64>) -> Command {
    Command::AuthorizeSessions(AuthorizationChange {
        id: [id; 16],
        sessions: vec![KEY],
        terms: seconds_left.map(|seconds| SessionTerms {
            session_timeout: Some(Duration::from_secs(seconds)),
            ..SessionTerms::default()
        }),
    })
}

#[test]
fn a_session_outlasts_rekeys_and_takeovers() {
    let mut state = logged_in(true);
    assert_eq!(session(&state).expires_at, Some(UnixMillis(101_000)));
    let interval = session(&state).interim_interval;
    assert_eq!(interval, Some(Duration::from_secs(60)));
    apply(&mut state, update(1, bytes(500)));
    let mut old = carol(1, 3);
    old.phase.established_mut().unwrap().replaced_by = Some(SaId(2));
    write(&mut state, 2000, vec![old, carol(2, 1)]);
    write(&mut state, 3000, vec![closed(1, 4)]);
    take(&mut state, GW);
    let late = apply(&mut state, update(1, bytes(900)));
    assert!(matches!(late, Outcome::Refused(Refusal::StaleEpoch { .. })));
    apply(&mut state, update(2, bytes(400)));
    // In a collision the old IKE SA may be closed at once.
    let mut old = closed(2, 2);
    if let Phase::Closed(tombstone) = &mut old.phase {
        tombstone.reason = CloseReason::Rekeyed;
    }
    write(&mut state, 4000, vec![old, carol(3, 1)]);

    let session = session(&state);
    assert_eq!((session.sa, session.stage), (SaId(3), SessionStage::Live));
    assert_eq!((session.started.0, session.traffic.bytes_in), (1000, 500));
    assert_eq!(state.sessions().count(), 1);
    assert!(restored(&state) == state);
}

#[test]
fn a_stop_is_fixed_before_it_is_sent_and_kept_until_it_is_acknowledged() {
    let mut state = logged_in(true);
    for early in [SessionUpdate::Settle, SessionUpdate::Stopped] {
        apply(&mut state, update(1, early));
    }
    write(&mut state, 5000, vec![closed(1, 3)]);
    for next in [bytes(700), SessionUpdate::Settle, bytes(800)] {
        apply_at(&mut state, 6000, update(1, next));
    }
    let remove = Command::RemoveSas {
        gateway: GW,
        epoch: 1,
        sas: vec![SaId(1)],
    };
    apply(&mut state, remove);
    let settled = SessionStage::Settled(EndCause::UserRequest, UnixMillis(5000));
    let stage = session(&state).stage;
    let traffic = session(&state).traffic;
    assert_eq!((stage, traffic.bytes_in), (settled, 700));
    assert_eq!(state.unsent_stops(), 1);
    apply(&mut state, update(1, SessionUpdate::Stopped));
    assert_eq!((state.sessions().count(), state.unsent_stops()), (0, 0));
}

#[test]
fn a_stop_for_which_there_is_no_room_is_counted() {
    let mut state = logged_in(true);
    let waiting = session(&state).clone();
    let others = (2..).map(|id| ((GW, SaId(id)), waiting.clone()));
    for (key, session) in others.take(MAX_UNSENT_STOPS) {
        state.body.sessions.all.insert(key, session);
    }
    write(&mut state, 5000, vec![closed(1, 3)]);
    assert_eq!(state.session(KEY), None);
    assert_eq!(
        (state.unsent_stops(), state.lost_stops()),
        (MAX_UNSENT_STOPS, 1)
    );
}

#[test]
fn only_what_radius_knows_of_has_a_session() {
    let mut state = logged_in(false);
    write(&mut state, 2000, vec![closed(1, 3), closed(2, 1)]);
    let site = established(2, 2, "site", vec![], vec![]);
    write(&mut state, 3000, vec![site]);
    assert_eq!(state.sessions().count(), 0);
}

#[test]
fn an_order_is_carried_out_once() {
    let mut state = logged_in(true);
    for at in [2000, 9000] {
        apply_at(&mut state, at, authorize(1, Some(10)));
        assert_eq!(session(&state).expires_at, Some(UnixMillis(12_000)));
    }
    apply(&mut state, authorize(2, None));
    write(&mut state, 9000, vec![closed(1, 3)]);
    let ended = SessionStage::Ended(EndCause::AdminReset, UnixMillis(9000));
    assert_eq!(session(&state).stage, ended);
    apply(&mut state, authorize(3, None));
    let results = |state: &State| [2, 3, 4].map(|id| state.authorization_result(&[id; 16]));
    assert_eq!(results(&state), [Some(true), Some(false), None]);
    let later = UnixMillis(9001) + 2 * AUTHORIZATION_WINDOW;
    apply_at(&mut state, later.0, authorize(4, None));
    assert_eq!(results(&state), [None, None, Some(false)]);
}

#[test]
fn the_stops_of_a_removed_gateway_go_to_another() {
    let mut state = logged_in(true);
    set_policy(&mut state, GatewayId(9), true);
    let adopted = state.session((GatewayId(9), SaId(1))).unwrap();
    let ended = SessionStage::Ended(EndCause::NasRequest, UnixMillis(1000));
    assert_eq!((adopted.stage, state.unsent_stops()), (ended, 1));
}
