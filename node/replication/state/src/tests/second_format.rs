//! A history with each command of format version 2, which leaves something in each part of that
//! version's snapshot. Release 0.2.0 has frozen its bytes, so it must not change.

use super::*;
use crate::{
    ApiRole, ApiToken, CertificateRecord, CertifiedKey, Compromise, ConsoleSession,
    ConsoleSessionCommand, ConsoleSessionKind, DeviceLink, EnrolledDevice, Enrolment,
    EnrolmentStage, FormatVersion, Invitation, Issuer, MovedSa, Owner, PeopleCommand, PkiChange,
    PolicyProposal, PortalSession, ProviderGrant, RecordCommand, SaMove, SignInProof, Subject,
    Tenure, TokenClaim, Traffic,
};
use evergate_ike::policy::{
    Audience, Bucket, Connection, GatewayConfig, Quota, SharedSecret, User,
};
use evergate_model::{
    KeyDigest, MemberKey,
    portal::{Portal, ProfileSettings},
};
use evergate_permit::Permit;
use std::time::Duration;

const SIBLING: GatewayId = GatewayId(2);

/// The end of all tokens, which is after the last entry.
const UNTIL: UnixMillis = UnixMillis(9_000_000);

const HOUR: Duration = Duration::from_secs(3600);

/// The entries, a second apart. No command of them is refused.
pub(super) fn history() -> Vec<Entry> {
    let entries = [
        begin(),
        compromise(),
        sas(),
        hosts(),
        pki(),
        console(),
        local_account(),
        accounts_of_a_provider(),
        records(),
    ];
    let entry = |(commands, n): (_, u64)| Entry {
        at: UnixMillis(n * 1000),
        commands,
    };
    entries.into_iter().zip(1..).map(entry).collect()
}

fn secret(byte: u8) -> Secret {
    Secret::new(vec![byte; 20])
}

/// A policy with a connection, a key and a user of each of these names.
fn policy(names: &[&str]) -> Arc<Policy> {
    let gateway = |id: GatewayId| GatewayConfig {
        id,
        name: format!("g{}", id.0),
        outer: vec![ip("192.0.2.1").into()],
        inner: vec![],
        forwarded: None,
        hook: None,
        shared: true,
    };
    let connection = |name: &&str| Connection {
        name: (*name).into(),
        always_up: true,
        children: vec![samples::child_config()],
        ..samples::connection()
    };
    let key = |name: &&str| SharedSecret {
        name: (*name).into(),
        ids: vec![],
        secret: Secret::new(name.as_bytes().to_vec()),
    };
    let mut policy = Policy {
        gateways: vec![gateway(GW), gateway(SIBLING)],
        connections: names.iter().map(connection).collect(),
        secrets: names.iter().map(key).collect(),
        ..Policy::default()
    };
    for name in names {
        policy.users.insert((*name).into(), User::default());
    }
    policy.access.quotas.push(Quota {
        name: "q".into(),
        audience: Audience::default(),
        rate: None,
        monthly_volume: Some(1000),
        shared: false,
    });
    policy.access.portal = Some(Portal {
        url: "https://vpn.example".into(),
        title: "VPN".into(),
        connection: "bern".into(),
        gateway_address: None,
        sign_in_lifetime: HOUR,
        sign_in_grace: HOUR,
        refusal_grace: None,
        max_devices: 5,
        approve_devices: true,
        profile: ProfileSettings::default(),
    });
    Arc::new(policy)
}

/// A new cluster, and two patches: the second adds a site, removes one, and is on trial.
fn begin() -> Vec<Command> {
    let mut commands = vec![
        register("a", 1),
        Command::AnnounceFormatVersion {
            member: "a".into(),
            incarnation: 1,
            version: FormatVersion::SECOND,
        },
    ];
    let first = policy(&["bern", "chur"]);
    let changes = [
        (0, Arc::default(), Arc::clone(&first), None),
        (1, first, policy(&["bern", "davos"]), Some(HOUR)),
    ];
    for (expected, before, after, confirm_within) in changes {
        let proposal = PolicyProposal {
            keeps_trial: false,
            expected,
            before,
            after,
            author: "root".into(),
            confirm_within,
        };
        commands.extend(proposal.commands(Permit::issue(), 77 + expected));
    }
    commands
}

/// These commands would delete much of what follows them.
fn compromise() -> Vec<Command> {
    vec![
        Command::DeclareCompromise(Box::new(Compromise {
            member: "stolen".into(),
            date: UnixMillis(7),
            secrets: [1, 2, 3].map(secret),
        })),
        Command::ResetAccounts,
    ]
}

/// An SA with an address moves to a sibling, which another member then takes over.
fn sas() -> Vec<Command> {
    let children = vec![child(1000, true)];
    let record = established(1, 1, "bern", children, vec![ip("10.0.0.1")]);
    let moved = MovedSa {
        revision: 1,
        traffic: Some(Traffic {
            bytes_in: 900,
            ..Traffic::default()
        }),
        hold_down: Duration::from_secs(30),
    };
    let former = Tenure {
        gateway: SIBLING,
        epoch: 1,
        owner: Owner {
            member: "a".into(),
            incarnation: 1,
        },
    };
    vec![
        assign(GW, "a", 1, 0),
        assign(SIBLING, "a", 1, 0),
        put(1, vec![record]),
        Command::MoveSas(Box::new(SaMove {
            from: (GW, 1),
            to: (SIBLING, 1),
            sas: [(SaId(1), moved)].into(),
            edges: vec![(1000, 77)],
        })),
        register("b", 2),
        assign(SIBLING, "b", 2, 1),
        Command::NoteFormerOwner(former, HOUR),
    ]
}

fn hosts() -> Vec<Command> {
    let enrolment = Enrolment {
        address: String::new(),
        learner: false,
        replaces: None,
        stage: EnrolmentStage::Invited {
            digest: [7; 32],
            until: UNTIL,
        },
    };
    vec![
        Command::Invite {
            member: "c".into(),
            enrolment,
        },
        Command::ClaimTokenWithKey(Box::new(TokenClaim {
            member: "c".into(),
            address: "198.51.100.5:4510".into(),
            digest: [7; 32],
            key: MemberKey {
                digest: KeyDigest([8; 32]),
                is_arbiter: true,
            },
        })),
        Command::DistrustAuthority(KeyDigest([9; 32])),
        Command::NoteBackup(UnixMillis(100)),
    ]
}

fn pki() -> Vec<Command> {
    let certified = |byte| CertifiedKey {
        certificate: vec![byte; 3],
        key: secret(byte),
    };
    let issuer = |byte| Issuer {
        own: certified(byte),
        crl: vec![byte; 2],
        issued: vec![],
    };
    let record = CertificateRecord {
        name: "alice".into(),
        serial: vec![1, 2],
        not_after: UNTIL,
    };
    let changes = [
        PkiChange::Add(issuer(1)),
        PkiChange::Add(issuer(2)),
        PkiChange::Retire,
        PkiChange::Record {
            record,
            calendar: UnixMillis(5),
        },
        PkiChange::SetCrls(vec![vec![3; 4]]),
        PkiChange::SetPortal(certified(4)),
    ];
    // The compromise has made revision 1.
    let command = |(change, revision)| Command::ChangePki(revision, Box::new(change));
    changes.into_iter().zip(1..).map(command).collect()
}

fn subject(id: &str) -> Subject {
    Subject {
        issuer: "https://id.example".into(),
        id: id.into(),
    }
}

fn grant() -> ProviderGrant {
    ProviderGrant {
        refresh_token: Some(secret(5)),
        session: Some("sid".into()),
        issued_at: 6,
        has_groups_from_userinfo: true,
    }
}

fn console() -> Vec<Command> {
    let session = |id, kind| ConsoleSession {
        kind,
        name: format!("admin{id}"),
        created: UnixMillis(6000),
        token: ApiToken {
            digest: [id; 32],
            role: ApiRole::Administrator,
            until: UNTIL,
            creator: "uid 0".into(),
            parent: None,
            chain: vec![],
        },
        credential_until: Some(UNTIL),
        inviters: ["root".to_owned()].into(),
        provider: Some(Box::new((subject("admin"), grant()))),
    };
    let add = |id, kind, source| ConsoleSessionCommand::Add {
        new: session(id, kind),
        source,
    };
    let once = Box::new(session(4, ConsoleSessionKind::Person));
    let changes = [
        add(1, ConsoleSessionKind::Code, None),
        add(2, ConsoleSessionKind::Person, Some([1; 32])),
        add(3, ConsoleSessionKind::Token, None),
        ConsoleSessionCommand::AddOnce(once, ([20; 32], UNTIL)),
        ConsoleSessionCommand::End([2; 32]),
        ConsoleSessionCommand::Revoke("admin3".into()),
    ];
    changes.map(Box::new).map(Command::ChangeConsole).into()
}

fn of_person(name: &str, changes: impl IntoIterator<Item = PeopleCommand>) -> Vec<Command> {
    let command = |change| Command::ChangePeople(name.into(), Box::new(change));
    changes.into_iter().map(command).collect()
}

fn sign_in(proof: SignInProof, session: u8) -> PeopleCommand {
    let session = PortalSession {
        digest: [session; 32],
        until: UNTIL,
    };
    PeopleCommand::SignIn(proof, session)
}

/// Ends with an approved device, one that waits, a link and an invitation.
fn local_account() -> Vec<Command> {
    let invite = |token| {
        PeopleCommand::Invite(Invitation {
            digest: [token; 32],
            until: UNTIL,
            totp: secret(6),
        })
    };
    let invited = SignInProof::Invitation {
        digest: [10; 32],
        password: secret(7),
        step: 1,
    };
    let code = SignInProof::Code {
        password: secret(7),
        step: 2,
    };
    let add = |login: &str| PeopleCommand::AddDevice {
        by: [12; 32],
        login: login.into(),
        device: EnrolledDevice {
            owner: "bern".into(),
            label: "phone".into(),
            format: "apple".into(),
            nt_hash: secret(8),
            created: UnixMillis(3),
            last_login: Some(UnixMillis(4)),
        },
    };
    let link = DeviceLink {
        digest: [13; 32],
        until: UNTIL,
        label: "laptop".into(),
        format: "windows".into(),
    };
    let changes = [
        invite(10),
        sign_in(invited, 11),
        sign_in(code, 12),
        PeopleCommand::SignOut([11; 32]),
        add("one"),
        add("two"),
        add("three"),
        PeopleCommand::ApproveDevice("one".into()),
        PeopleCommand::RemoveDevice {
            login: "three".into(),
            keep: Some([12; 32]),
        },
        PeopleCommand::Link([12; 32], link),
        PeopleCommand::CountWrongCode,
        invite(14),
    ];
    of_person("bern", changes)
}

fn accounts_of_a_provider() -> Vec<Command> {
    let by_provider = |id: &str, nonce| {
        let proof = SignInProof::Provider {
            subject: subject(id),
            groups: vec!["staff".into()],
            nonce: ([nonce; 32], UNTIL),
            grant: grant(),
        };
        sign_in(proof, nonce)
    };
    let at = UnixMillis(8000);
    let confirm = PeopleCommand::Confirm {
        at,
        refresh_token: Some(secret(9)),
        groups: Some(vec!["sales".into()]),
    };
    let leaving = [
        by_provider("2", 22),
        PeopleCommand::EndSignIn(Some(at)),
        PeopleCommand::ShutOut(None),
    ];
    let endpoints = vec!["192.0.2.9:443".parse().unwrap()];
    [
        of_person("alice@example.org", [by_provider("1", 21), confirm]),
        of_person("bob@example.org", leaving),
        vec![Command::SetSignInEndpoints(endpoints)],
    ]
    .concat()
}

fn records() -> Vec<Command> {
    let changes = [
        RecordCommand::SetCalendarOffset {
            offset: 500,
            since: UnixMillis(8500),
        },
        RecordCommand::SetExpiry {
            name: "carol".into(),
            at: Some(UNTIL),
            entry: Some((None, User::default())),
        },
        RecordCommand::AddVolumes {
            gateway: GW,
            epoch: 1,
            number: 1,
            volumes: vec![
                (Bucket::User("bern".into()), 70),
                (Bucket::Shared("q".into()), 80),
            ],
        },
    ];
    changes.map(Box::new).map(Command::ChangeRecords).into()
}

#[test]
fn each_command_takes_effect() {
    let mut state = State::new();
    for entry in history() {
        for (outcome, command) in state.apply(&entry).iter().zip(&entry.commands) {
            let is_refused = matches!(outcome, Outcome::Refused(_));
            assert!(!is_refused, "{outcome:?}: {command:?}");
        }
    }
    assert_eq!(state.format_version(), FormatVersion::SECOND);
    assert_eq!(state.moved_since(0).count(), 1);
    assert!(state.has_former_owner(SIBLING, state.clock()));
    assert_eq!(state.holdings_before(None).count(), 1);
    assert_eq!(state.console_sessions().valid(state.clock()).count(), 1);
    assert!(state.policy_trial().is_some() && state.exposure().is_some());
}
