//! Expiry, last login, monthly volume and the history of addresses.

use super::*;
use crate::{RecordCommand, Refusal, user_records::end_of_month};
use evergate_ike::policy::{Audience, Bucket, Quota, User};

const DAY: u64 = 86_400_000;

fn quota() -> Quota {
    Quota {
        name: "q".into(),
        audience: Audience::default(),
        rate: None,
        monthly_volume: Some(100),
        shared: false,
    }
}

pub(super) fn upgraded() -> State {
    let mut state = taken();
    let mut policy = Policy::default();
    policy.access.quotas.push(quota());
    policy.users.insert("alice".into(), User::default());
    let command = Command::SetPolicy {
        author: String::new(),
        expected: state.policy_version(),
        policy: Arc::new(policy),
    };
    assert_eq!(apply(&mut state, command), Outcome::Applied);
    state
}

fn change(change: RecordCommand) -> Command {
    Command::ChangeRecords(Box::new(change))
}

fn expire(name: &str, at: Option<u64>) -> Command {
    change(RecordCommand::SetExpiry {
        name: name.into(),
        at: at.map(UnixMillis),
        entry: None,
    })
}

fn tunnel(id: u64, who: &str, authenticated: u64) -> Command {
    put(1, vec![of_peer(id, who, authenticated)])
}

fn of_peer(id: u64, who: &str, authenticated: u64) -> Record {
    let mut record = established(id, 1, who, vec![], vec![ip("10.0.0.1")]);
    if let Phase::Established(e) = &mut record.phase {
        e.authenticated = UnixMillis(authenticated);
    }
    record
}

fn holdings(state: &State) -> Vec<(&str, u64, Option<u64>)> {
    let all = state.holdings_before(None).map(|(_, holding)| holding);
    all.map(|h| (h.holder.user.as_str(), h.since.0, h.until.map(|at| at.0)))
        .collect()
}

#[test]
fn a_user_is_barred_by_the_first_entry_after_the_date() {
    let mut state = upgraded();
    let unknown = Outcome::Refused(Refusal::StaleUser("bob".into()));
    assert_eq!(apply(&mut state, expire("bob", Some(1))), unknown);
    apply(&mut state, expire("alice", Some(5000)));
    // The cluster was down for three seconds.
    apply(&mut state, calendar::set_offset(3000, 0));
    let mut state = restored(&state);
    assert_eq!(state.next_expiry(), Some(UnixMillis(2000)));
    let version = state.users_version();
    apply_at(&mut state, 1999, Command::nothing());
    assert!(!state.is_barred("alice") && state.users_version() == version);
    apply_at(&mut state, 2000, Command::nothing());
    assert!(state.is_barred("alice") && state.users_version() != version);
    assert_eq!(state.next_expiry(), None);
    assert!(state.next_generation().is_barred("alice"));
    apply(&mut state, expire("alice", None));
    assert!(!state.is_barred("alice"));
}

#[test]
fn a_report_counts_once_and_only_in_its_month() {
    let mut state = upgraded();
    let alice = &state.principal_of_user("alice");
    let mut report = |at, number, bytes| {
        let version = state.access_changes();
        let command = change(RecordCommand::AddVolumes {
            gateway: GW,
            epoch: 1,
            number,
            volumes: vec![(Bucket::User("alice".into()), bytes)],
        });
        apply_at(&mut state, at, command);
        let renews = state.volume_renews(&quota(), alice, UnixMillis(at));
        let used = state.volume_used(None, alice, UnixMillis(at));
        (
            used,
            renews.map(|at| at.0),
            state.access_changes() != version,
        )
    };
    report(0, 1, 30);
    assert_eq!(report(0, 2, 30), (60, None, false));
    assert_eq!(report(0, 2, 30), (60, None, false));
    assert_eq!(report(0, 3, 40), (100, Some(31 * DAY), true));
    assert_eq!(report(0, 4, 1), (101, Some(31 * DAY), false));
    assert_eq!(report(31 * DAY, 5, 7), (7, None, true));
    assert_eq!(state.volume_used(None, alice, UnixMillis(59 * DAY)), 0);
}

#[test]
fn a_wrong_date_costs_no_volume_of_the_real_month() {
    const NOW: u64 = 1000 * DAY;
    let report = |number, bytes| {
        change(RecordCommand::AddVolumes {
            gateway: GW,
            epoch: 1,
            number,
            volumes: vec![(Bucket::User("alice".into()), bytes)],
        })
    };
    for days in [-900, 900] {
        let mut state = upgraded();
        let wrong = calendar::set_offset(days * DAY.cast_signed(), NOW);
        for command in [
            report(1, 70),
            wrong,
            report(2, 5),
            calendar::set_offset(days / 2 * DAY.cast_signed(), NOW),
            report(3, 5),
            calendar::set_offset(0, NOW),
        ] {
            apply_at(&mut state, NOW, command);
        }
        let alice = state.principal_of_user("alice");
        assert_eq!(state.volume_used(None, &alice, UnixMillis(NOW)), 70);
    }
}

#[test]
fn months_follow_the_calendar() {
    // The 29th of February 2028, the last day of 2026, and the 1st of February 2100.
    for (day, end) in [(21_243, 21_244), (20_818, 20_819), (47_513, 47_541)] {
        assert_eq!(end_of_month(UnixMillis(day * DAY)).0, end * DAY);
    }
}

#[test]
fn a_holding_lasts_across_the_sas_of_one_peer() {
    let mut state = upgraded();
    apply_at(&mut state, 1000, tunnel(1, "alice", 1000));
    // A rekey, and then a reauthentication that deletes the old SA first.
    let rekey = put(1, vec![closed(1, 2), of_peer(2, "alice", 1000)]);
    assert_eq!(apply_at(&mut state, 3000, rekey), Outcome::Applied);
    assert_eq!(holdings(&state), [("alice", 1000, None)]);
    apply_at(&mut state, 4000, put(1, vec![closed(2, 2)]));
    apply_at(&mut state, 5000, tunnel(3, "alice", 5000));
    let remove = Command::RemoveSas {
        gateway: GW,
        epoch: 1,
        sas: vec![SaId(3)],
    };
    apply_at(&mut state, 6000, remove);
    apply_at(&mut state, 7000, tunnel(4, "bob", 7000));
    let of_alice = ("alice", 1000, Some(6000));
    assert_eq!(holdings(&state), [("bob", 7000, None), of_alice]);
    assert_eq!(holdings(&state.next_generation())[0].2, Some(7000));
    assert_eq!(state.last_login("alice"), Some(UnixMillis(5000)));
    assert_eq!(state.last_login("bob"), None, "bob has no entry");
    set_pools(&mut state, vec![]);
    assert_eq!(state.last_login("alice"), None, "alice was removed");
}

#[test]
fn the_records_tell_a_namesake_from_the_user() {
    let mut state = upgraded();
    let mut policy = Policy::clone(state.policy());
    let mut partners = samples::connection();
    (partners.name, partners.access_rules) = (of_peer(1, "alice", 0).connection, true);
    let namesake = format!("alice of connection:{}", partners.name);
    policy.connections = vec![partners].into();
    let command = Command::SetPolicy {
        author: String::new(),
        expected: state.policy_version(),
        policy: Arc::new(policy),
    };
    assert_eq!(apply(&mut state, command), Outcome::Applied);
    apply_at(&mut state, 1000, tunnel(1, "alice", 1000));
    assert_eq!(holdings(&state), [(&namesake[..], 1000, None)]);
    assert_eq!(state.last_login("alice"), None);
}

#[test]
fn a_change_wakes_only_the_topics_that_include_it() {
    use crate::Topic::{self, Entries, People, Sas};
    let volumes = RecordCommand::AddVolumes {
        gateway: GW,
        epoch: 1,
        number: 1,
        volumes: Vec::new(),
    };
    let reservations = Command::ExtendReservations {
        gateway: GW,
        epoch: 1,
        children: Vec::new(),
    };
    for (command, expected) in [
        (reservations, &[Entries][..]),
        (Command::Terminate(Vec::new()), &[Sas, Entries]),
        (change(volumes), &[People, Sas, Entries]),
        (calendar::set_offset(5, DAY), &Topic::ALL),
        (Command::nothing(), &Topic::ALL),
    ] {
        let before = upgraded();
        let mut after = before.clone();
        apply_at(&mut after, DAY, command);
        let mut woken = Topic::ALL.to_vec();
        woken.retain(|topic| before.version_of(*topic) != after.version_of(*topic));
        assert_eq!(woken, expected);
    }
}
