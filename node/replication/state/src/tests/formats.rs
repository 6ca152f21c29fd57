//! Data written in earlier format versions is still readable and means the same.
//!
//! Each release freezes the entries of a history and the snapshot that they lead to. Each format
//! version therefore has a history of its own: [`history`] is that of the first.

use super::*;
use crate::{
    Counters, Enrolment, EnrolmentStage, FormatVersion, KeyId, MemberCapabilities, MemberKeys,
    MemberPlacement, Migration, SnapshotError, Usage,
};
use evergate_ike::policy::{GatewayConfig, RedirectPolicy, SharedSecret};
use evergate_testkit::frozen::{Sample, check_samples};

fn begin() -> Vec<Command> {
    let policy = Arc::new(Policy {
        secrets: vec![SharedSecret {
            name: "s".into(),
            ids: vec![],
            secret: Secret::new(b"a secret".to_vec()),
        }]
        .into(),
        pools: vec![pool("p", "10.0.0.1", "10.0.0.9")],
        gateways: vec![GatewayConfig {
            id: GW,
            name: "east".into(),
            outer: vec!["192.0.2.1/24".parse().unwrap()],
            inner: vec![],
            forwarded: None,
            hook: None,
            shared: false,
        }],
        ..Policy::default()
    });
    vec![
        register("a", 1),
        register("b", 7),
        Command::DescribePlane {
            member: "a".into(),
            incarnation: 1,
            capabilities: MemberCapabilities::ALL.without(MemberCapabilities::TCP),
        },
        Command::AnnounceFormatVersion {
            member: "a".into(),
            incarnation: 1,
            version: FormatVersion(1),
        },
        Command::RaiseFormatVersion(FormatVersion(1)),
        assign(GW, "a", 1, 0),
        Command::SetPolicy {
            author: "root".into(),
            expected: 0,
            policy,
        },
        rotate(SecretPurpose::Cookies, 0, 2),
        rotate(SecretPurpose::Cookies, 1, 1),
        Command::Evacuate {
            gateways: vec![GW],
            to: RedirectPolicy::Load,
        },
        Command::SetDraining {
            member: "b".into(),
            draining: true,
        },
    ]
}

fn sas() -> Vec<Command> {
    let mut waiting = established(4, 1, "d", vec![child(1003, true)], vec![]);
    waiting.outbound = pending(5, [RequestKind::Liveness]);
    vec![
        put(
            1,
            vec![established(1, 1, "p", vec![child(1000, true)], vec![])],
        ),
        put(1, vec![established(2, 1, "q", vec![], vec![]), waiting]),
        put(1, vec![closed(3, 1)]),
        Command::LeaseAddresses {
            epoch: 1,
            sa: SaId(2),
            gateway: GW,
            identity: identity("q"),
            pools: vec!["p".into()],
            v4: Some(ip("0.0.0.0")),
            v6: None,
            takes_over: false,
            terms: Box::default(),
        },
        Command::ReleaseGateway {
            gateway: GatewayId(9),
            epoch: 1,
        },
    ]
}

fn reports() -> Vec<Command> {
    let usage = Usage {
        bytes: 5000,
        packets: 7,
    };
    vec![
        Command::Counters {
            gateway: GW,
            epoch: 1,
            counters: vec![Counters {
                sa: SaId(1),
                inbound_next: 4,
                outbound_next: 2,
            }],
        },
        Command::ReportReplayEdges {
            gateway: GW,
            epoch: 1,
            edges: vec![(1000, 40)],
        },
        Command::ReportUsage {
            gateway: GW,
            epoch: 1,
            usage: vec![(1000, usage)],
        },
        Command::ReportIkeUsage {
            gateway: GW,
            epoch: 1,
            usage: vec![(SaId(1), usage)],
        },
        Command::ExtendReservations {
            gateway: GW,
            epoch: 1,
            children: vec![(1000, 100_000)],
        },
        Command::AssignInTerm {
            term: 3,
            gateway: GW,
            member: "a".into(),
            incarnation: 1,
            expected_epoch: 1,
        },
        Command::RemoveSas {
            gateway: GW,
            epoch: 2,
            sas: vec![SaId(3)],
        },
        Command::RemoveMember {
            member: "b".into(),
            incarnation: 7,
        },
    ]
}

fn keys() -> Vec<Command> {
    vec![Command::AnnounceKeys {
        member: "a".into(),
        incarnation: 1,
        keys: MemberKeys {
            has: vec![KeyId([1; 8]), KeyId([2; 8])],
            needs: vec![KeyId([2; 8])],
        },
    }]
}

fn members() -> Vec<Command> {
    let enrolment = |stage| Enrolment {
        address: "198.51.100.4:4510".into(),
        learner: true,
        replaces: Some("a".into()),
        stage,
    };
    let invite = |member: &str| Command::Invite {
        member: member.into(),
        enrolment: enrolment(EnrolmentStage::Invited {
            digest: [7; 32],
            until: UnixMillis(9_000_000),
        }),
    };
    vec![
        invite("c"),
        invite("d"),
        Command::ClaimToken {
            member: "c".into(),
            address: "198.51.100.5:4510".into(),
            digest: [7; 32],
        },
        Command::Admit {
            member: "c".into(),
            digest: [7; 32],
            node: 77,
        },
        Command::EndEnrolment {
            member: "c".into(),
            node: Some(77),
        },
        Command::Enrol {
            member: "e".into(),
            enrolment: enrolment(EnrolmentStage::Admitted { node: 78 }),
        },
        Command::PlaceMember {
            member: "a".into(),
            incarnation: 1,
            placement: MemberPlacement {
                zone: "z".into(),
                weight: 50,
            },
        },
        load::report("a", 1),
        Command::Dismiss {
            member: "f".into(),
            node: 79,
        },
    ]
}

fn administration() -> Vec<Command> {
    vec![
        sessions::update(2, crate::SessionUpdate::Accounted),
        sessions::authorize(1, Some(60)),
        Command::ReportSilentServers {
            member: "a".into(),
            incarnation: 1,
            servers: vec!["192.0.2.7:1812".into()],
        },
        Command::ReportAddresses {
            member: "a".into(),
            incarnation: 1,
            addresses: [ip("10.1.0.11")].into(),
            ports: crate::MemberPorts {
                closed: [4510].into(),
                management: [4511].into(),
            },
        },
        declare("a", 1, 350),
        administration::report(2),
        administration::alerts(&["b"]),
        administration::audit(1, Some(false)),
        administration::token("t", 9_000_000),
        administration::token("u", 9_000_000),
        Command::RevokeApiToken("u".into()),
        Command::RevokeApiCertificates(vec![[4; 16]]),
        Command::SetUser {
            name: "carol".into(),
            expected: None,
            user: Some(Box::default()),
        },
        Command::SuspendUser("carol".into()),
        Command::LiftBar("carol".into()),
        Command::AttemptLogin {
            attempt: crate::LoginAttempt {
                user: "carol".into(),
                address: Some([192, 0, 2, 7].into()),
                hides_name: false,
            },
            failed: true,
        },
        Command::Terminate(vec![crate::SaKey::Ike(SaId(1))]),
        Command::RefundLogin {
            attempt: crate::LoginAttempt {
                user: "anonymous".into(),
                address: None,
                hides_name: true,
            },
            count: 2,
        },
        logins::step(9),
        Command::AcceptLogin(Box::new(crate::AcceptedLogin {
            sa: SaId(9),
            user: "carol".into(),
            group: "aaa".into(),
            class: vec![b"staff".to_vec()],
        })),
        Command::AnnounceNas {
            group: "aaa".into(),
            nas: [192, 0, 2, 2].into(),
        },
        Command::UpdateDhcpLease {
            identity: Identity::Fqdn("carol".into()),
            lease: Box::new(leases::from_dhcp(77, 0)),
        },
        Command::ForgetLoginFailures(crate::LoginScope {
            user: Some("dave".into()),
            source: None,
        }),
    ]
}

/// Versions on trial, of which the last still awaits its confirmation.
fn trials() -> Vec<Command> {
    let policy = Arc::clone(
        after(&[Entry {
            at: UnixMillis(1),
            commands: begin(),
        }])
        .policy(),
    );
    let try_after = |expected| Command::TryPolicy {
        expected,
        policy: Arc::clone(&policy),
        author: "root".into(),
        within: std::time::Duration::from_secs(60),
    };
    vec![
        try_after(1),
        Command::ConfirmPolicy(2),
        try_after(2),
        Command::RevertPolicy(3),
        try_after(4),
    ]
}

/// Orders of an ACME certificate, of which the last is in progress.
fn orders() -> Vec<Command> {
    let first = Entry {
        at: UnixMillis(1),
        commands: begin(),
    };
    acme::history(after(&[first]).policy())
}

/// A history that covers every kind of data.
fn history() -> Vec<Entry> {
    let entries = [
        begin(),
        sas(),
        reports(),
        keys(),
        members(),
        administration(),
        trials(),
        orders(),
    ];
    let entries = entries.into_iter().zip(1u64..);
    let entry = |(commands, n)| Entry {
        at: UnixMillis(n * 1000),
        commands,
    };
    entries.map(entry).collect()
}

/// A history with each command of format 3.
fn third_history() -> Vec<Entry> {
    let backup = crate::BackupRecord {
        key: KeyId([1; 8]),
        taken: UnixMillis(500),
        member: "a".into(),
        file: "evergate-1.backup".into(),
        clear_of: None,
    };
    let commands = [
        vec![register("a", 1), announce("a", 1, 3)],
        keys(),
        vec![
            Command::BeginKeyRotation,
            Command::RecordBackup(Box::new(backup)),
            Command::NoteStatuses(vec![revocations::revocation()]),
            revocations::crl("http://ca/", 1, 1),
            Command::NoteMaker([1; 32], Box::default()),
            Command::NoteSites(vec![("c".into(), Default::default())]),
        ],
    ];
    vec![Entry {
        at: UnixMillis(1000),
        commands: commands.concat(),
    }]
}

#[test]
fn the_gate_refuses_only_what_the_previous_release_lacks() {
    let previous = second_format::history();
    let mut state = after(&previous);
    assert!(
        previous
            .iter()
            .all(|entry| state.format_version().check(&entry.commands).is_ok())
    );
    let later = [Command::BeginKeyRotation];
    let said = state
        .format_version()
        .check(&later)
        .unwrap_err()
        .to_string();
    assert!(said.starts_with("this needs version 3"), "{said}");
    state.body.format_version = FormatVersion::THIRD;
    assert_eq!(state.format_version().check(&later), Ok(()));
}

fn after(entries: &[Entry]) -> State {
    let mut state = State::new();
    for entry in entries {
        state.apply_in_term(entry, Some(3));
    }
    state
}

fn encoded(entry: &Entry, format: FormatVersion) -> Vec<u8> {
    let mut bytes = Entry::head(entry.at, entry.commands.len());
    for command in &entry.commands {
        command.encode(format, &mut bytes).unwrap();
    }
    bytes
}

/// Entries in format 2 as a sample has them: counted, and each without its first byte.
fn listed(entries: &[Entry]) -> Vec<u8> {
    let mut bytes = vec![entries.len().try_into().unwrap()];
    for entry in entries {
        bytes.extend(&encoded(entry, FormatVersion::SECOND)[1..]);
    }
    bytes
}

#[test]
fn frozen_samples_are_compatible() {
    let second = second_format::history();
    let samples: [Sample; 4] = [
        ("entries-1", listed(&history()), |bytes| {
            let migration = Migration::needed_by(Some(&frozen("snapshot-1")), &[], false).unwrap();
            let is_read = |entry: &Entry| {
                let read = migration.read_entry(&encoded(entry, FormatVersion::SECOND));
                read.as_ref() == Ok(entry)
            };
            bytes == listed(&history()) && history().iter().all(is_read)
        }),
        // Format 1 is never written again.
        ("snapshot-1", frozen("snapshot-1"), |bytes| {
            let mut expected = after(&history());
            Migration::read_snapshot(bytes).is_ok_and(|read| {
                // It has no place for these.
                expected.body.people = read.body.people.clone();
                read.body == expected.body
            })
        }),
        ("entries-2", listed(&second), |bytes| {
            let entries = second_format::history();
            let is_read = |entry: &Entry| {
                let bytes = encoded(entry, FormatVersion::SECOND);
                Entry::decode(&bytes, FormatVersion::SECOND).as_ref() == Ok(entry)
            };
            bytes == listed(&entries) && entries.iter().all(is_read)
        }),
        ("snapshot-2", after(&second).to_snapshot(), |bytes| {
            let expected = after(&second_format::history());
            State::from_snapshot(bytes).is_ok_and(|read| read == expected)
        }),
    ];
    check_samples("state", &samples).unwrap();
}

#[test]
fn format_3_has_every_command_and_every_part_and_the_previous_release_reads_none() {
    for entries in [history(), second_format::history(), third_history()] {
        for entry in &entries {
            let bytes = encoded(entry, FormatVersion::THIRD);
            let read = Entry::decode(&bytes, FormatVersion::THIRD);
            assert_eq!(read.as_ref(), Ok(entry));
            assert!(Entry::decode(&bytes, FormatVersion::SECOND).is_err());
        }
        let state = after(&entries);
        assert!(restored(&state) == state);
    }
}

#[test]
fn hot_commands_keep_their_positions() {
    let entries = [history(), second_format::history()].concat();
    let hot = entries
        .iter()
        .flat_map(|e| &e.commands)
        .filter(|c| c.is_hot());
    let position = |command| postcard::to_vec(command).unwrap()[0];
    let positions = std::collections::BTreeSet::from_iter(hot.map(position));
    assert_eq!(
        positions,
        [6, 7, 8, 9, 10, 11, 12, 15, 28, 33, 44, 56].into()
    );
}

#[test]
fn a_missing_part_is_empty_and_an_unknown_one_is_named() {
    let mut bytes = b"EVGS\0\x03\x01\x05clock".to_vec();
    crate::section::write_named(&UnixMillis(7), &mut bytes).unwrap();
    assert_eq!(State::from_snapshot(&bytes).unwrap().clock(), UnixMillis(7));
    bytes[8] = b'f';
    let unknown = SnapshotError::UnknownPart("flock".into());
    assert_eq!(State::from_snapshot(&bytes), Err(unknown));
}

#[test]
fn each_command_is_in_a_history() {
    // A new variant breaks this match: add it to the history of its format version.
    let known = |command: &Command| match command {
        Command::RegisterMember { .. } => 0,
        Command::RemoveMember { .. } => 1,
        Command::SetDraining { .. } => 2,
        Command::AssignGateway { .. } => 3,
        Command::ReleaseGateway { .. } => 4,
        Command::PutSas { .. } => 5,
        Command::Counters { .. } => 6,
        Command::ReportReplayEdges { .. } => 7,
        Command::ReportUsage { .. } => 8,
        Command::RemoveSas { .. } => 9,
        Command::ExtendReservations { .. } => 10,
        Command::LeaseAddresses { .. } => 11,
        Command::SetPolicy { .. } => 12,
        Command::RotateSecret { .. } => 13,
        Command::ReportIkeUsage { .. } => 14,
        Command::DescribePlane { .. } => 15,
        Command::AssignInTerm { .. } => 16,
        Command::AnnounceFormatVersion { .. } => 17,
        Command::RaiseFormatVersion(_) => 52,
        Command::AnnounceKeys { .. } => 18,
        Command::Invite { .. } => 19,
        Command::Admit { .. } => 20,
        Command::Enrol { .. } => 21,
        Command::EndEnrolment { .. } => 22,
        Command::Dismiss { .. } => 23,
        Command::PlaceMember { .. } => 24,
        Command::ReportLoad { .. } => 25,
        Command::Evacuate { .. } => 26,
        Command::ReportEvents(_) => 27,
        Command::SetAlerts(_) => 28,
        Command::Audit(_) => 29,
        Command::AddApiToken { .. } => 30,
        Command::RevokeApiToken(_) => 31,
        Command::SetUser { .. } => 32,
        Command::AttemptLogin { .. } => 33,
        Command::ForgetLoginFailures(_) => 34,
        Command::Terminate(_) => 40,
        Command::RefundLogin { .. } => 43,
        Command::AdvanceHalfOpen { .. } => 42,
        Command::UpdateSessions { .. } => 35,
        Command::AuthorizeSessions(_) => 36,
        Command::ReportSilentServers { .. } => 37,
        Command::ReportAddresses { .. } => 38,
        Command::DeclareLeaseTerms { .. } => 39,
        Command::RevokeApiCertificates(_) => 41,
        Command::LiftBar(_) => 44,
        Command::SuspendUser(_) => 45,
        Command::AcceptLogin(_) => 46,
        Command::AnnounceNas { .. } => 47,
        Command::UpdateDhcpLease { .. } => 48,
        Command::TryPolicy { .. } => 49,
        Command::ConfirmPolicy(_) => 50,
        Command::RevertPolicy(_) => 51,
        Command::ClaimToken { .. } => 53,
        Command::AdvanceOrder(..) => 54,
        Command::RenewCertificate(_) => 55,
        Command::MoveSas(_) => 56,
        Command::ChangeConsole(_) => 57,
        Command::ChangePeople(..) => 58,
        Command::SetSignInEndpoints(_) => 59,
        Command::ChangeRecords(_) => 60,
        Command::ClaimTokenWithKey(_) => 61,
        Command::DistrustAuthority(_) => 62,
        Command::ResetAccounts => 63,
        Command::NoteFormerOwner(..) => 64,
        Command::ChangePki(..) => 65,
        Command::NoteBackup(_) => 66,
        Command::ChangePolicy(_) => 67,
        Command::DeclareCompromise(_) => 68,
        Command::BeginKeyRotation => 69,
        Command::RecordBackup(_) => 70,
        Command::NoteStatuses(_) => 71,
        Command::NoteCrl(_) => 72,
        Command::NoteMaker(..) => 73,
        Command::NoteSites(_) => 74,
    };
    let entries = [history(), second_format::history(), third_history()].concat();
    let commands = entries.iter().flat_map(|entry| &entry.commands);
    let seen = std::collections::BTreeSet::from_iter(commands.map(known));
    assert_eq!(seen, (0..75).collect());
}
