//! The bytes here are written as the earlier releases have defined them, without today's tables.

use super::*;
use crate::{
    Credential, PeopleCommand,
    tests::{announce, frozen},
};
use evergate_ike::{
    identity::IdPattern,
    policy::{Audience, Connection, EapServer, Quota, RemoteAuth, RemoteEap},
    samples,
};
use evergate_model::{Secret, UnixMillis};
use serde::Serialize;
use std::sync::Arc;

/// The positions of `ChangePeople` and `ChangeRecords` among the commands.
const PEOPLE: u8 = 58;
const RECORDS: u8 = 60;

fn entry(command: &impl Serialize) -> Vec<u8> {
    let mut bytes = Entry::head(UnixMillis(1000), 1);
    postcard::to_extend(command, &mut bytes).unwrap();
    bytes
}

fn written(command: &Command) -> Vec<u8> {
    let mut bytes = Entry::head(UnixMillis(1000), 1);
    command.encode(FormatVersion::SECOND, &mut bytes).unwrap();
    bytes
}

fn with_quota() -> Policy {
    let mut policy = Policy::default();
    policy.access.quotas.push(Quota {
        name: "guests".into(),
        audience: Audience {
            users: vec!["ann".into()],
            ..Audience::default()
        },
        rate: Some(200_000),
        monthly_volume: None,
        shared: false,
    });
    policy
}

fn set_whole(policy: Policy) -> Vec<u8> {
    written(&Command::SetPolicy {
        expected: 0,
        policy: Arc::new(policy),
        author: String::new(),
    })
}

fn needed(entries: &[&[u8]], lists_keys: bool) -> Option<bool> {
    Migration::needed_by(None, entries, lists_keys).map(|m| m.is_early_layout)
}

/// A snapshot in the early layout: one of format 1, and an account that has signed out.
fn early_snapshot() -> Vec<u8> {
    let none = [0u8; 1];
    let moves = [0u8; 4];
    let credential = Some((0u8, b"hash".to_vec(), b"totp".to_vec(), 7u64));
    let account = (credential, [0u8; 4], vec!["phone"], 0u64);
    let records = (500i64, [0u8; 6], [0u8; 6]);
    let people = (vec![("ann", account)], [0u8; 4], 3u64, records);
    let mut bytes = frozen("snapshot-1");
    bytes[5] = 2;
    postcard::to_extend(&(moves, none, people), &mut bytes).unwrap();
    bytes
}

#[test]
fn the_two_layouts_of_format_2_are_told_apart() {
    let previous = frozen("snapshot-2");
    assert!(!Migration::is_needed_by(&previous));
    assert_eq!(
        State::from_backup(&previous),
        State::from_snapshot(&previous)
    );
    for older in [frozen("snapshot-1"), early_snapshot()] {
        assert!(Migration::is_needed_by(&older));
        assert_eq!(
            State::from_snapshot(&older),
            Err(SnapshotError::NotMigrated)
        );
        let state = State::from_backup(&older).unwrap();
        assert_eq!(state.format_version(), FormatVersion::LATEST);
        assert_eq!(state.policy().secrets[0].secret.expose(), b"a secret");
        let cut = State::from_backup(&older[..older.len() - 1]);
        assert!(matches!(cut, Err(SnapshotError::Damaged(_))));
    }
}

#[test]
fn an_early_account_is_whole_and_not_shut_out() {
    let state = State::from_backup(&early_snapshot()).unwrap();
    let account = state.account("ann").unwrap();
    let credential = Credential::Local {
        password: Secret::new(b"hash".to_vec()),
        totp: Secret::new(b"totp".to_vec()),
        last_step: 7,
    };
    assert_eq!(account.credential, Some(credential));
    assert_eq!(account.devices, ["phone"]);
    assert_eq!(state.calendar_time(UnixMillis(0)), UnixMillis(500));
    assert!(!state.is_shut_out("ann", state.clock()));
}

#[test]
fn a_log_without_a_snapshot_is_judged_by_how_it_began() {
    let [first, second, third] = [1, 2, 3].map(|v| written(&announce("a", 1, v)));
    let plain = set_whole(Policy::default());
    let with_access = set_whole(with_quota());
    let calendar = entry(&(RECORDS, 2u8, 500i64));
    assert_eq!(needed(&[], false), None);
    assert_eq!(needed(&[&first, &second], true), Some(false));
    assert_eq!(needed(&[&second, &plain], false), Some(false));
    assert_eq!(needed(&[&second, &plain], true), None);
    assert_eq!(needed(&[&second, &plain, &with_access], true), Some(true));
    assert_eq!(needed(&[&second, &plain, &calendar], true), Some(true));
    assert_eq!(needed(&[&third, &with_access], false), None);
    let refused = Entry::decode(&first, FormatVersion::LATEST);
    assert_eq!(refused, Err(DecodeError::NotMigrated));
}

#[test]
fn no_entry_of_the_previous_release_passes_for_an_early_one() {
    let entries: Vec<Entry> = Reader {
        layout: &PREVIOUS,
        rest: &frozen("entries-2"),
    }
    .read()
    .unwrap();
    let all: Vec<_> = entries
        .iter()
        .flat_map(|e| &e.commands)
        .map(written)
        .collect();
    assert!(!all.iter().any(|entry| proves_early_layout(entry)));
    let all: Vec<&[u8]> = all.iter().map(Vec::as_slice).collect();
    assert_eq!(needed(&all, false), None);
}

#[test]
fn the_same_bytes_are_read_by_the_layout_of_their_log() {
    let bytes = entry(&(PEOPLE, "ann", 7u8, "phone", None::<u8>));
    let removal = PeopleCommand::RemoveDevice {
        login: "phone".into(),
        keep: None,
    };
    let expected = [Command::ChangePeople("ann".into(), Box::new(removal))];
    assert_eq!(read_entry(&EARLY, &bytes).unwrap().commands, expected);
    assert!(read_entry(&PREVIOUS, &bytes).is_err());
}

#[test]
fn a_migration_ends_only_the_sas_and_awaits_the_other_voters() {
    let old = Migration::read_snapshot(&frozen("snapshot-1")).unwrap();
    let migration = Migration::needed_by(Some(&frozen("snapshot-1")), &[], false).unwrap();
    let new = migration.finish(&old, &[("b", "192.0.2.2:4510")]);
    assert_eq!((old.sas().len(), new.sas().len()), (3, 0));
    assert!(!old.body.api_tokens.is_empty() && new.body.api_tokens == old.body.api_tokens);
    assert!(new.revisions().eq(old.revisions()));
    assert!(new.body.users == old.body.users && new.body.audit == old.body.audit);
    assert_eq!(
        new.enrolments().map(|(name, _)| name).collect::<Vec<_>>(),
        ["b"]
    );
    assert_eq!(State::from_snapshot(&new.to_snapshot()), Ok(new));
}

#[test]
fn a_quota_keeps_the_sources_to_which_it_has_applied() {
    let mut policy = with_quota();
    keep_quotas_in_force(&mut policy);
    assert_eq!(policy, with_quota());
    let office = Connection {
        name: "office".into(),
        access_rules: true,
        ..samples::connection()
    };
    policy.connections = vec![office].into();
    keep_quotas_in_force(&mut policy);
    let sources = [Source::Local, Source::Connection("office".into())];
    assert_eq!(policy.access.quotas[0].audience.sources, sources);
}

#[test]
fn a_quota_for_a_group_keeps_the_users_of_radius() {
    let mut policy = with_quota();
    policy.access.quotas[0].audience = Audience {
        groups: vec!["staff".into()],
        ..Audience::default()
    };
    let mut office = samples::connection();
    office.access_rules = true;
    office.auth.remote = RemoteAuth::Eap(Box::new(RemoteEap {
        server: EapServer::Radius("company".into()),
        id: IdPattern::Any,
        groups: Vec::new(),
    }));
    policy.connections = vec![office].into();
    keep_quotas_in_force(&mut policy);
    let sources = [Source::Local, Source::Radius("company".into())];
    assert_eq!(policy.access.quotas[0].audience.sources, sources);
}

/// A type of a later release has a field and a variant more, each before the old ones.
#[test]
fn a_new_field_or_variant_shifts_nothing() {
    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Usage {
        #[serde(default)]
        errors: u64,
        bytes: u64,
        packets: u64,
    }
    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    enum Role {
        Observer,
        Initiator,
        Responder,
    }
    let usage = Usage {
        errors: 0,
        bytes: 5,
        packets: 7,
    };
    let value = (usage, Role::Responder);
    let mut bytes = Vec::new();
    Writer(&mut bytes).write(&value).unwrap();
    assert_eq!(bytes, [5, 7, 1]);
    let mut reader = Reader {
        layout: &PREVIOUS,
        rest: &bytes,
    };
    assert_eq!(reader.read(), Ok(value));
    assert!(Writer(&mut bytes).write(&Role::Observer).is_err());
}
