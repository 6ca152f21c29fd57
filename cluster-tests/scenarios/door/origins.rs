//! Every guard of the door, with every origin.

use super::{alone, parsed, with_entry};
use evergate_changes::{Change, Guard, Origin, Refused, admit};
use evergate_cluster_tests::bad_changes::{BAD_CHANGES, PRESENT};
use evergate_config::PolicyTable;
use evergate_ike::{
    certificate::KnownCrls,
    policy::{Authority, Managed, Policy, RemoteAuth},
};
use evergate_model::{Secret, UnixMillis};
use evergate_state::{Command, Compromise, Entry, FormatVersion, MemberCapabilities, State};
use std::{array, sync::Arc};

/// A bad change as the door gets it, and the state that it meets.
struct Case {
    guard: String,
    verdict: &'static str,
    state: State,
    change: Change,
}

impl Case {
    /// `commands` follow those that set the policy `before`.
    fn new(
        guard: &str,
        verdict: &'static str,
        [before, after]: [Policy; 2],
        more: Vec<Command>,
    ) -> Self {
        let mut commands = vec![set_policy(0, before)];
        commands.extend(more);
        let (mut state, at) = (State::new(), UnixMillis(0));
        state.apply(&Entry { at, commands });
        let present = (state.policy_version(), Arc::clone(state.policy()));
        Self {
            guard: guard.to_owned(),
            verdict,
            change: Change::whole(present, after, Origin::Edit, "test"),
            state,
        }
    }
}

fn set_policy(expected: u64, policy: Policy) -> Command {
    Command::unguarded_policy(expected, Arc::new(policy))
}

fn with(more: &str) -> Policy {
    parsed(&format!("{PRESENT}\n{more}")).policy
}

fn authority() -> Authority {
    Authority {
        crl_uris: Vec::new(),
        name: "ca".to_owned(),
        certificate: Vec::new(),
        subject: Vec::new(),
        issuer: Vec::new(),
        key_hash: Default::default(),
        not_before: UnixMillis(0),
        not_after: UnixMillis(0),
        crl: None,
        ocsp_uris: Vec::new(),
    }
}

fn of_the_table() -> impl Iterator<Item = Case> {
    BAD_CHANGES.iter().map(|bad| {
        let versions = [with(""), with_entry(&with(""), bad)];
        let mut case = Case::new(bad.guard, bad.verdict, versions, Vec::new());
        case.change.ambiguities = alone(bad).ambiguities;
        case
    })
}

/// The changes that are bad because of the cluster, or of the way by which they come.
fn of_the_cluster() -> Vec<Case> {
    let plain = |guard, verdict, after| Case::new(guard, verdict, [with(""), after], Vec::new());
    let mut stale = plain("Version", "version", with("[retransmit]\ntries = 3"));
    stale.change.version = 0;
    let mut hook = plain(
        "Hook",
        "no hook",
        with("[connections.c.children.n]\nupdown = '/bin/true'"),
    );
    hook.change.hook_refusal = Some("restart it".to_owned());
    let mut local = with("");
    local.authorities.push(Authority {
        crl_uris: vec!["file:///etc/shadow".to_owned()],
        ..authority()
    });

    let with_certificates = |more| {
        let mut policy = with(&format!("[connections.open.children.n]\n{more}"));
        policy.authorities.push(authority());
        let open = policy.connections.iter_mut().last();
        open.expect("it was added above").auth.remote = RemoteAuth::Pubkey {
            constraint: Default::default(),
            authorities: Default::default(),
            certificates: Vec::new(),
            raw_keys: Vec::new(),
            ipseckey: None,
            revocation: Default::default(),
        };
        policy
    };
    let erin = || with_certificates("[users.erin]");
    let removed = vec![set_policy(1, with_certificates(""))];

    let key = || with("[secrets.s]\nsecret = 'known'");
    let compromise = Command::DeclareCompromise(Box::new(Compromise {
        member: "m".to_owned(),
        date: UnixMillis(0),
        secrets: array::from_fn(|_| Secret::new(vec![7; 32])),
    }));
    let replaced = vec![compromise, set_policy(1, with(""))];

    let (member, incarnation) = ("m".to_owned(), 1);
    let no_relay = vec![
        Command::RegisterMember {
            member: member.clone(),
            incarnation,
        },
        Command::DescribePlane {
            member,
            incarnation,
            capabilities: MemberCapabilities::ALL.without(MemberCapabilities::RELAY),
        },
    ];
    let shared = with("[gateways.g]\nouter = ['192.0.2.2/32']\nshared = true");

    let managed = |tries| {
        let mut policy = parsed(&format!("[retransmit]\ntries = {tries}")).policy;
        let object = "ConfigMap timers".to_owned();
        let record = Managed {
            object,
            ..Managed::default()
        };
        policy
            .managed
            .insert(PolicyTable::Retransmit.key(), "", record);
        policy
    };
    let finalised = vec![Command::RaiseFormatVersion(FormatVersion::LATEST)];
    let always_up = with("[connections.c]\nalways_up = true\nremote.id = 'c'\nchildren.n = {}");
    vec![
        stale,
        hook,
        plain("LocalPath", "a path on one member", local),
        Case::new("RemovedName", "user forget", [erin(), erin()], removed),
        Case::new("Exposure", "compromised", [key(), key()], replaced),
        Case::new("Relay", "cannot relay", [with(""), shared], no_relay),
        Case::new(
            "Owner",
            "ConfigMap timers",
            [managed(3), managed(4)],
            finalised,
        ),
        Case::new(
            "Consent",
            "without naming",
            [always_up, with("")],
            Vec::new(),
        ),
    ]
}

/// Whether the door lets a change of this origin pass a guard. The reasons are beside the guards.
fn is_exempt(guard: &str, origin: Origin) -> bool {
    use Origin::*;
    match guard {
        "Version" => origin == User,
        "Owner" => matches!(origin, Controller | Upkeep | User),
        "Group" | "RemovedName" => matches!(origin, Rollback | Upkeep),
        "LocalPath" => matches!(origin, Rollback | Upkeep | Reload | Start),
        "Hook" => matches!(origin, Start | Upkeep),
        // Without a tunnel, only a file can leave a connection out by mistake.
        "Consent" => !matches!(origin, Document | Reload),
        _ => false,
    }
}

#[test]
fn every_origin_meets_every_guard() {
    let cases = Vec::from_iter(of_the_table().chain(of_the_cluster()));
    // No file has a setting of format 3 yet. The state's own tests cover that gate.
    for guard in Guard::ALL.iter().filter(|guard| **guard != Guard::Format) {
        let name = format!("{guard:?}");
        assert!(
            cases.iter().any(|case| case.guard == name),
            "no bad change for {name}"
        );
    }
    for Case {
        guard,
        verdict,
        state,
        change,
    } in &cases
    {
        for &origin in Origin::ALL {
            let mut change = Change {
                origin,
                ..change.clone()
            };
            if origin == Origin::Controller {
                // A state of the previous format cannot store this, and so all is the controller's.
                change
                    .given
                    .managed
                    .insert("alerts", "", Managed::default());
            }
            let refused = admit(state, change, KnownCrls::default(), UnixMillis(0)).err();
            let found = refused.as_ref().and_then(Refused::guard);
            let expected = (!is_exempt(guard, origin)).then(|| guard.clone());
            assert_eq!(
                found.map(|own| format!("{own:?}")),
                expected,
                "{origin:?}: {refused:?}"
            );
            let said = refused.map(|refused| refused.to_string());
            assert!(
                said.as_ref().is_none_or(|said| said.contains(verdict)),
                "{said:?}"
            );
        }
    }
}
