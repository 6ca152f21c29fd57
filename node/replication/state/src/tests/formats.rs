//! Data written in earlier format versions is still readable and means the same.
//!
//! Each release freezes the entries of a history and the snapshot that they lead to. Each format
//! version therefore has a history of its own: [`history`] is that of the first.

use super::*;
use crate::{
    Counters, Enrolment, EnrolmentStage, FormatVersion, KeyId, MemberCapabilities, MemberKeys,
    MemberPlacement, Usage,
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
            version: FormatVersion::FIRST,
        },
        Command::RaiseFormatVersion(FormatVersion::FIRST),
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

fn after(entries: &[Entry]) -> State {
    let mut state = State::new();
    for entry in entries {
        state.apply_in_term(entry, Some(3));
    }
    state
}

#[test]
fn frozen_samples_are_compatible() {
    let entries = history();
    let state = after(&history());
    assert_eq!(state.format_version(), FormatVersion::FIRST);
    assert_eq!(state.sas().len(), 3);
    assert_eq!(state.epoch(GW), 2);
    assert_eq!(state.policy().secrets[0].secret.expose(), b"a secret");
    let log = postcard::to_stdvec(&entries).unwrap();
    let second = second_format::history();
    let samples: [Sample; 4] = [
        ("entries-1", log, |bytes| {
            postcard::from_bytes::<Vec<Entry>>(bytes).is_ok_and(|read| read == history())
        }),
        ("snapshot-1", state.to_snapshot(), |bytes| {
            State::from_snapshot(bytes).is_ok_and(|read| read == after(&history()))
        }),
        (
            "entries-2",
            postcard::to_stdvec(&second).unwrap(),
            |bytes| {
                let read = postcard::from_bytes::<Vec<Entry>>(bytes);
                read.is_ok_and(|read| read == second_format::history())
            },
        ),
        ("snapshot-2", after(&second).to_snapshot(), |bytes| {
            let expected = after(&second_format::history());
            State::from_snapshot(bytes).is_ok_and(|read| read == expected)
        }),
    ];
    check_samples("state", &samples).unwrap();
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
    };
    let entries = [history(), second_format::history()].concat();
    let commands = entries.iter().flat_map(|entry| &entry.commands);
    let seen = std::collections::BTreeSet::from_iter(commands.map(known));
    assert_eq!(seen, (0..69).collect());
}

#[test]
fn a_later_setting_is_named_with_its_version() {
    let mut policy = Policy {
        connections: vec![samples::connection()].into(),
        ..Policy::default()
    };
    assert_eq!(FormatVersion::needed_by(&policy), None);
    let needs = |policy: &Policy, key: &str| {
        let needed = FormatVersion::needed_by(policy);
        assert_eq!(needed, Some((FormatVersion::SECOND, key.to_owned())));
    };
    let connection = &mut policy.connections[0];
    connection.name = "office".into();
    connection.children = vec![samples::child_config()];
    let child = &mut connection.children[0];
    child.name = "lan".into();
    let network = "10.1.0.0/16".parse().unwrap();
    child.nat.netmap.insert(network, network);
    needs(&policy, "connections.office.children.lan.netmap");
    policy.connections[0].route_all = true;
    needs(&policy, "connections.office.route_all");
}
