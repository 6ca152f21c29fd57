//! Events, alerts, the audit log, tokens and the history of the policy.

use super::*;
use crate::{
    Alert, ApiRole, ApiToken, AuditEntry, AuditResult, Event, EventKind, MAX_API_TOKENS,
    MAX_AUDIT_ENTRIES, MAX_AUDIT_REFUSALS, MAX_EVENTS, MAX_REVISIONS, Refusal,
};

pub(super) fn report(count: usize) -> Command {
    let event = Event::new(UnixMillis(1), EventKind::IkeUp, "a", "up".into()).of_gateway(GW, 1);
    let event = Arc::new(event);
    Command::ReportEvents(vec![event; count])
}

pub(super) fn alerts(subjects: &[&str]) -> Command {
    let alert = |subject: &&str| Alert {
        name: "member-unreachable".into(),
        subject: (*subject).into(),
        text: (*subject).into(),
        since: UnixMillis(1),
    };
    Command::SetAlerts(subjects.iter().map(alert).collect())
}

pub(super) fn audit(id: usize, refused: Option<bool>) -> Command {
    Command::Audit(Arc::new(AuditEntry {
        id: id as u128,
        at: UnixMillis(1),
        member: "a".into(),
        caller: "token t".into(),
        role: "reader".into(),
        from: "192.0.2.9:1".into(),
        request_id: "r".into(),
        call: "Rekey".into(),
        arguments: String::new(),
        result: refused.map(|refused| AuditResult {
            code: 0,
            text: String::new(),
            refused,
        }),
    }))
}

pub(super) fn token(name: &str, until: u64) -> Command {
    Command::AddApiToken {
        name: name.into(),
        token: ApiToken {
            digest: [3; 32],
            role: ApiRole::Operator,
            until: UnixMillis(until),
            creator: "root".into(),
            parent: None,
            chain: Vec::new(),
        },
    }
}

fn kinds_after(state: &State, number: u64) -> Vec<(&'static str, String)> {
    let events = state.events_after(number);
    events
        .map(|(_, e)| (e.kind().label(), e.unpack().reason))
        .collect()
}

#[test]
fn numbers_go_on_when_old_events_are_forgotten() {
    let mut state = State::new();
    apply(&mut state, report(MAX_EVENTS + 5));
    let state = restored(&state);
    let last = MAX_EVENTS as u64 + 5;
    let first_after = |n| state.events_after(n).next().map(|(number, _)| number);
    assert_eq!(state.last_event(), last);
    assert_eq!([0, 5, 6].map(first_after), [Some(6), Some(6), Some(7)]);
    assert_eq!([last, u64::MAX].map(first_after), [None, None]);
    assert_eq!(state.events_after(0).count(), MAX_EVENTS);
}

#[test]
fn apply_notes_each_change_of_members_and_owners_once() {
    let mut state = State::new();
    for command in [
        register("a", 1),
        register("a", 1),
        register("b", 1),
        assign(GW, "a", 1, 0),
        assign(GW, "a", 1, 0),
        assign(GW, "b", 1, 1),
        register("b", 2),
        assign(GW, "b", 2, 2),
    ] {
        apply(&mut state, command);
    }
    let expected = [
        ("member-joined", ""),
        ("member-joined", ""),
        ("gateway-assigned", "unowned"),
        ("gateway-assigned", "handover"),
        ("member-restarted", ""),
        ("gateway-assigned", "takeover"),
    ];
    let expected = expected.map(|(kind, reason)| (kind, reason.to_owned()));
    assert_eq!(kinds_after(&state, 0), expected);
}

#[test]
fn an_alert_is_raised_and_cleared_once_whoever_reports_it() {
    let mut state = State::new();
    for subjects in [&["a"][..], &["a"], &["b", "a", "b"], &["b"]] {
        apply(&mut state, alerts(subjects));
    }
    let kinds: Vec<_> = kinds_after(&state, 0).iter().map(|k| k.0).collect();
    assert_eq!(kinds, ["alert-raised", "alert-raised", "alert-cleared"]);
    assert!(matches!(state.alerts(), [only] if only.subject == "b"));
}

#[test]
fn refused_calls_do_not_push_changes_out_of_the_audit_log() {
    let mut state = State::new();
    apply(&mut state, audit(0, None));
    apply(&mut state, audit(0, Some(false)));
    for id in 1..=MAX_AUDIT_ENTRIES {
        apply(&mut state, audit(id, Some(true)));
    }
    assert_eq!(state.audit_log().count(), 1 + MAX_AUDIT_REFUSALS);
    let (number, first) = state.audit_log().next().unwrap();
    assert!(number == 1 && first.result.is_some());
    for id in 1..=MAX_AUDIT_ENTRIES {
        apply(&mut state, audit(MAX_AUDIT_ENTRIES + id, Some(false)));
    }
    assert_eq!(state.audit_log().count(), MAX_AUDIT_ENTRIES);
}

#[test]
fn one_caller_does_not_push_the_refusals_of_another_out_of_the_audit_log() {
    let mut state = State::new();
    let mut first = audit(0, Some(true));
    if let Command::Audit(entry) = &mut first {
        Arc::make_mut(entry).caller = "token other".into();
    }
    apply(&mut state, first);
    for id in 1..=2 * MAX_AUDIT_REFUSALS {
        apply(&mut state, audit(id, Some(true)));
    }
    assert_eq!(state.audit_log().count(), MAX_AUDIT_REFUSALS);
    assert_eq!(state.audit_log().next().unwrap().1.caller, "token other");
}

#[test]
fn only_expired_tokens_make_room_and_none_outlives_its_generation() {
    let mut state = State::new();
    apply(&mut state, token("expired", 0));
    for n in 0..MAX_API_TOKENS {
        let added = apply(&mut state, token(&n.to_string(), u64::MAX));
        assert_eq!(added, Outcome::Applied);
    }
    assert_eq!(state.api_tokens().count(), MAX_API_TOKENS);
    for (name, refusal) in [
        ("0", Refusal::ApiTokenExists("0".into())),
        ("more", Refusal::Limit("API tokens")),
    ] {
        let added = apply(&mut state, token(name, u64::MAX));
        assert_eq!(added, Outcome::Refused(refusal));
    }
    assert_eq!(state.next_generation().api_tokens().count(), 0);
}

#[test]
fn the_latest_versions_of_the_policy_are_kept_but_not_backed_up() {
    let mut state = State::new();
    for n in 1..=MAX_REVISIONS + 2 {
        set_pools(
            &mut state,
            vec![pool(&n.to_string(), "10.0.0.1", "10.0.0.9")],
        );
    }
    assert_eq!(state.revisions().count(), MAX_REVISIONS);
    let oldest = state.revisions().last().unwrap();
    assert_eq!((oldest.version, &*oldest.policy.pools[0].name), (3, "3"));
    assert_eq!(state.next_generation().revisions().count(), 1);
}

#[test]
fn the_late_beginning_of_a_call_does_not_erase_its_result() {
    let mut state = State::new();
    apply(&mut state, audit(1, Some(false)));
    apply(&mut state, audit(1, None));
    let results = state.audit_log().map(|(_, entry)| entry.result.is_some());
    assert!(results.eq([true]));
}

#[test]
fn a_token_ends_with_the_token_that_made_it() {
    let made = |id: u8, parent: Option<u8>, until| Command::AddApiToken {
        name: id.to_string(),
        token: ApiToken {
            digest: [id; 32],
            role: ApiRole::Administrator,
            until: UnixMillis(until),
            creator: String::new(),
            parent: parent.map(|id| [id; 32]),
            chain: Vec::new(),
        },
    };
    let ends = |state: &State| Vec::from_iter(state.api_tokens().map(|(_, t)| t.until.0));
    let mut state = State::new();
    let soon = u64::MAX - 1;
    let late = u64::MAX;
    for (id, parent, until) in [(1, None, soon), (2, Some(1), late), (3, Some(2), late)] {
        apply(&mut state, made(id, parent, until));
    }
    apply(&mut state, made(4, None, late));
    assert_eq!(ends(&state), [soon, soon, soon, late]);
    apply(&mut state, Command::RevokeApiToken("1".into()));
    // This call was admitted before the revocation.
    apply(&mut state, made(5, Some(2), late));
    assert_eq!(ends(&state), [late]);
}

#[test]
fn revoked_certificates_are_bounded_and_outlast_a_recovery() {
    let mut state = State::new();
    let most = crate::MAX_API_REVOCATIONS;
    let tags = (0..=most as u128).map(u128::to_be_bytes).collect();
    apply(&mut state, Command::RevokeApiCertificates(tags));
    assert_eq!(state.next_generation().api_revocations().len(), most);
}
