//! Accounts, sign-ins and devices of the portal.

use super::{apply, apply_at};
use crate::{
    Command, DeviceLink, EnrolledDevice, FormatVersion, Invitation, LoginScope,
    MAX_PORTAL_SESSIONS, MAX_WRONG_CODES, Outcome, PeopleCommand, PortalSession, ProviderGrant,
    Refusal, Restriction, SignInProof,
    SignInRefusal::{self, Barred, NameTaken, Spent, TooManyDevices, UnknownDevice},
    State, Subject, WRONG_CODE_INTERVAL,
};
use evergate_ike::policy::{Policy, User};
use evergate_model::{
    Secret, UnixMillis,
    portal::{Portal, ProfileSettings},
};
use std::{sync::Arc, time::Duration};

/// The lifetime of a sign-in, the time that follows it, and the end of links and nonces, in
/// milliseconds.
const FRESH: u64 = 10_000;
const GRACE: u64 = 1_000_000_000;
const LINKS_END: u64 = 5_000;

/// The tokens of alice's invitation, her first session and her link.
const INVITATION: u8 = 100;
const SESSION: u8 = 101;
const LINK: u8 = 102;

type Ordered = Result<(), SignInRefusal>;

fn commands() -> [Command; 2] {
    [
        Command::ChangePeople("alice".into(), Box::new(invite())),
        Command::SetSignInEndpoints(vec!["192.0.2.1:443".parse().unwrap()]),
    ]
}

/// Applies a change, and checks that a refusal leaves nothing behind.
fn change(state: &mut State, at: u64, user: &str, change: PeopleCommand) -> Ordered {
    let before = state.body.people.clone();
    let command = Command::ChangePeople(user.into(), Box::new(change));
    match apply_at(state, at, command) {
        Outcome::Applied => Ok(()),
        Outcome::Refused(Refusal::SignIn(why)) => {
            assert!(state.body.people == before);
            Err(why)
        }
        other => panic!("{other:?}"),
    }
}

fn alice(state: &mut State, at: u64, wanted: PeopleCommand) -> Ordered {
    change(state, at, "alice", wanted)
}

fn secret(byte: u8) -> Secret {
    Secret::new(vec![byte; 20])
}

fn invite() -> PeopleCommand {
    PeopleCommand::Invite(Invitation {
        digest: [INVITATION; 32],
        until: UnixMillis(LINKS_END),
        totp: secret(0),
    })
}

fn sign_in(proving: SignInProof, session: u8) -> PeopleCommand {
    let digest = [session; 32];
    let until = UnixMillis(u64::MAX);
    PeopleCommand::SignIn(proving, PortalSession { digest, until })
}

fn accept(token: u8, password: u8) -> PeopleCommand {
    let proving = SignInProof::Invitation {
        digest: [token; 32],
        password: secret(password),
        step: 0,
    };
    sign_in(proving, SESSION)
}

/// A sign-in with alice's first password, whose session has the number of the step.
fn code(step: u8) -> PeopleCommand {
    let proving = SignInProof::Code {
        password: secret(1),
        step: step.into(),
    };
    sign_in(proving, step)
}

fn by_provider(id: &str, nonce: u8) -> PeopleCommand {
    let proving = SignInProof::Provider {
        subject: Subject {
            issuer: "https://id.example".into(),
            id: id.into(),
        },
        groups: vec!["staff".into()],
        nonce: ([nonce; 32], UnixMillis(LINKS_END)),
        grant: ProviderGrant::default(),
    };
    sign_in(proving, nonce)
}

fn link() -> PeopleCommand {
    let link = DeviceLink {
        digest: [LINK; 32],
        until: UnixMillis(LINKS_END),
        label: "phone".into(),
        format: "apple".into(),
    };
    PeopleCommand::Link([SESSION; 32], link)
}

fn add(by: u8, login: &str) -> PeopleCommand {
    PeopleCommand::AddDevice {
        by: [by; 32],
        login: login.into(),
        device: EnrolledDevice {
            owner: "somebody else".into(),
            label: "phone".into(),
            format: "apple".into(),
            nt_hash: secret(2),
            created: UnixMillis(0),
            last_login: None,
        },
    }
}

fn remove(login: &str, keep: Option<u8>) -> PeopleCommand {
    PeopleCommand::RemoveDevice {
        login: login.into(),
        keep: keep.map(|session| [session; 32]),
    }
}

fn set_user(state: &mut State, name: &str, user: Option<User>) {
    let command = Command::SetUser {
        name: name.into(),
        expected: state.added_user(name).cloned().map(Box::new),
        user: user.map(Box::new),
    };
    assert_eq!(apply(state, command), Outcome::Applied);
}

/// A cluster with a portal, to which alice is invited.
fn invited() -> State {
    let mut state = State::new();
    let mut policy = Policy::default();
    let raise = Command::RaiseFormatVersion(FormatVersion::SECOND);
    apply(&mut state, raise);
    policy.access.portal = Some(Portal {
        url: "https://portal.example".into(),
        title: "VPN".into(),
        connection: "people".into(),
        gateway_address: None,
        sign_in_lifetime: Duration::from_millis(FRESH),
        sign_in_grace: Duration::from_millis(GRACE),
        refusal_grace: None,
        max_devices: 2,
        approve_devices: false,
        profile: ProfileSettings::default(),
    });
    let command = Command::SetPolicy {
        author: String::new(),
        expected: state.policy_version(),
        policy: Arc::new(policy),
    };
    assert_eq!(apply(&mut state, command), Outcome::Applied);
    set_user(&mut state, "alice", Some(User::default()));
    alice(&mut state, 0, invite()).unwrap();
    state
}

fn signed_in() -> State {
    let mut state = invited();
    alice(&mut state, 0, accept(INVITATION, 1)).unwrap();
    state
}

fn has_session(state: &State, session: u8) -> bool {
    let account = state.account("alice").unwrap();
    account.has_session(&[session; 32], state.clock())
}

fn restriction(state: &State, at: u64) -> Option<Restriction> {
    state
        .access_limits(&state.principal_of_user("alice"), &[], UnixMillis(at))
        .restriction
}

#[test]
fn an_invitation_works_once_and_only_in_time() {
    let state = &mut invited();
    let right = || accept(INVITATION, 1);
    assert_eq!(alice(&mut state.clone(), LINKS_END, right()), Err(Spent));
    assert_eq!(alice(state, 0, accept(7, 1)), Err(Spent));
    assert_eq!(change(state, 0, "bob", right()), Err(Spent));
    assert_eq!(change(state, 0, "bob", invite()), Err(Barred));
    assert_eq!(alice(state, 0, right()), Ok(()));
    assert_eq!(alice(state, 0, right()), Err(Spent));
}

#[test]
fn a_code_works_once_and_only_with_the_current_password() {
    let state = &mut signed_in();
    let steps = [0, 2, 2, 1].map(|step| alice(state, 0, code(step)));
    assert_eq!(steps, [Err(Spent), Ok(()), Err(Spent), Err(Spent)]);
    alice(state, 0, invite()).unwrap();
    alice(state, 0, accept(INVITATION, 9)).unwrap();
    assert_eq!(alice(state, 0, code(3)), Err(Spent));
    assert!(!has_session(state, 2));
}

#[test]
fn whoever_knows_the_password_gets_few_guesses_at_the_code() {
    let state = &mut signed_in();
    for _ in 1..MAX_WRONG_CODES {
        alice(state, 0, PeopleCommand::CountWrongCode).unwrap();
    }
    assert_eq!(alice(state, 0, code(1)), Ok(()));
    for _ in 0..5 {
        alice(state, 0, PeopleCommand::CountWrongCode).unwrap();
    }
    assert_eq!(alice(state, 0, code(2)), Err(Spent));
    let later = (UnixMillis(0) + WRONG_CODE_INTERVAL).0;
    assert_eq!(alice(&mut state.clone(), later, code(2)), Ok(()));
    let user = Some("alice".into());
    let source = None;
    let unblock = Command::ForgetLoginFailures(LoginScope { user, source });
    apply(state, unblock);
    assert_eq!(alice(state, 0, code(2)), Ok(()));
}

#[test]
fn a_sign_in_lapses_and_its_sessions_do_not_return() {
    assert_eq!(restriction(&invited(), FRESH), None);
    let state = &mut signed_in();
    assert_eq!(restriction(state, FRESH - 1), None);
    assert_eq!(restriction(state, FRESH), Some(Restriction::SignInLapsed));
    assert_eq!(alice(state, FRESH, add(SESSION, "a")), Err(Spent));
    alice(state, FRESH, code(1)).unwrap();
    assert_eq!(restriction(state, FRESH), None);
    assert!(has_session(state, 1) && !has_session(state, SESSION));
}

#[test]
fn an_outage_prolongs_no_sign_in_and_no_invitation() {
    let missed = |state: &mut State, millis: i64| {
        apply_at(state, 0, super::calendar::set_offset(millis, 0));
    };
    let state = &mut invited();
    missed(state, LINKS_END.cast_signed());
    assert_eq!(alice(state, 0, accept(INVITATION, 1)), Err(Spent));
    let state = &mut signed_in();
    alice(state, FRESH / 2, code(1)).unwrap();
    missed(state, 4000);
    let end = FRESH / 2 + FRESH;
    assert_eq!(state.fresh_until("alice"), Some(UnixMillis(end - 4000)));
    missed(state, -4000);
    assert_eq!(state.fresh_until("alice"), Some(UnixMillis(end)));
}

#[test]
fn no_rollback_brings_back_the_sign_ins_of_a_removed_portal() {
    let state = &mut signed_in();
    for policy in [Arc::default(), Arc::clone(state.policy())] {
        let command = Command::SetPolicy {
            author: String::new(),
            expected: state.policy_version(),
            policy,
        };
        assert_eq!(apply_at(state, 0, command), Outcome::Applied);
    }
    assert_eq!(state.fresh_until("alice"), None);
}

#[test]
fn the_end_of_an_old_sign_in_leaves_the_new_one() {
    let state = &mut signed_in();
    let old = state.account("alice").unwrap().sign_in.as_ref().unwrap().at;
    alice(state, 0, code(1)).unwrap();
    let late = PeopleCommand::EndSignIn(Some(old));
    assert_eq!(alice(state, 0, late), Err(Spent));
    let version = state.access_changes();
    alice(state, 0, PeopleCommand::EndSignIn(None)).unwrap();
    assert_eq!(restriction(state, 0), Some(Restriction::SignInLapsed));
    assert!(state.access_changes() != version && !has_session(state, 1));
}

#[test]
fn a_further_session_displaces_the_oldest() {
    let state = &mut signed_in();
    for step in (1..=u8::MAX).take(MAX_PORTAL_SESSIONS) {
        alice(state, 0, code(step)).unwrap();
    }
    assert!(has_session(state, 1) && !has_session(state, SESSION));
}

#[test]
fn a_link_adds_one_device_and_only_in_time() {
    let state = &mut signed_in();
    alice(state, 0, link()).unwrap();
    let late = alice(&mut state.clone(), LINKS_END, add(LINK, "a"));
    assert_eq!(late, Err(Spent));
    assert_eq!(alice(state, 0, add(LINK, "a")), Ok(()));
    assert_eq!(state.enrolled_device("a").unwrap().owner, "alice");
    assert_eq!(alice(state, 0, add(LINK, "b")), Err(Spent));
    assert_eq!(alice(state, 0, add(SESSION, "a")), Err(NameTaken));
    assert_eq!(alice(state, 0, add(SESSION, "b")), Ok(()));
    assert_eq!(alice(state, 0, add(SESSION, "c")), Err(TooManyDevices));
}

#[test]
fn only_a_device_that_is_added_under_the_setting_awaits_approval() {
    let ask_for_approval = |state: &mut State, wanted: bool| {
        let mut policy = Policy::clone(state.policy());
        policy.access.portal.as_mut().unwrap().approve_devices = wanted;
        let command = Command::SetPolicy {
            author: String::new(),
            expected: state.policy_version(),
            policy: Arc::new(policy),
        };
        apply(state, command);
    };
    let approve = |login: &str| PeopleCommand::ApproveDevice(login.into());
    let state = &mut signed_in();
    alice(state, 0, add(SESSION, "a")).unwrap();
    ask_for_approval(state, true);
    alice(state, 0, add(SESSION, "b")).unwrap();
    ask_for_approval(state, false);
    assert!(!state.awaits_approval("a") && state.awaits_approval("b"));
    assert!(state.next_generation().awaits_approval("b"));
    assert_eq!(alice(state, 0, approve("c")), Err(UnknownDevice));

    let ends: [fn(&mut State); 4] = [
        |state| alice(state, 0, PeopleCommand::ApproveDevice("b".into())).unwrap(),
        |state| alice(state, 0, remove("b", None)).unwrap(),
        |state| set_user(state, "alice", None),
        |state| drop(apply(state, Command::ResetAccounts)),
    ];
    for end in ends {
        let mut after = state.clone();
        end(&mut after);
        assert_eq!(after.unapproved_devices(), 0);
    }
}

#[test]
fn a_lost_device_takes_the_other_sessions_and_the_link_with_it() {
    let state = &mut signed_in();
    alice(state, 0, add(SESSION, "a")).unwrap();
    alice(state, 0, link()).unwrap();
    alice(state, 0, code(1)).unwrap();
    change(state, 0, "bob", by_provider("b", 2)).unwrap();
    let foreign = change(state, 0, "bob", remove("a", Some(2)));
    assert_eq!(foreign, Err(UnknownDevice));
    assert_eq!(alice(state, 0, remove("a", Some(2))), Err(Spent));
    assert_eq!(alice(state, 0, remove("a", Some(1))), Ok(()));
    assert_eq!(state.enrolled_device("a"), None);
    let by = [SESSION, LINK, 1].map(|by| alice(state, 0, add(by, "b")));
    assert_eq!(by, [Err(Spent), Err(Spent), Ok(())]);
}

#[test]
fn a_disabled_user_gains_nothing_and_a_removed_one_leaves_nothing() {
    let state = &mut signed_in();
    alice(state, 0, add(SESSION, "a")).unwrap();
    let disabled = User {
        disabled: true,
        ..User::default()
    };
    set_user(state, "alice", Some(disabled));
    for wanted in [code(1), link(), add(SESSION, "b"), invite()] {
        assert_eq!(alice(state, 0, wanted), Err(Barred));
    }
    assert_eq!(restriction(state, 0), Some(Restriction::Barred));
    set_user(state, "alice", None);
    set_user(state, "alice", Some(User::default()));
    assert!(state.account("alice").is_none() && state.enrolled_device("a").is_none());
}

#[test]
fn the_subject_is_the_identity() {
    let state = &mut signed_in();
    assert_eq!(alice(state, 0, by_provider("b", 1)), Err(NameTaken));
    assert_eq!(change(state, 0, "bob", by_provider("b", 1)), Ok(()));
    assert_eq!(state.user("bob").unwrap().groups, ["staff"]);
    // The policy does not have the provider.
    assert_eq!(state.fresh_until("bob"), None);
    assert_eq!(change(state, 0, "bob", by_provider("b", 1)), Err(Spent));
    assert_eq!(change(state, 0, "bob", by_provider("c", 2)), Err(NameTaken));
    assert_eq!(change(state, 0, "bob", invite()), Err(NameTaken));
    let late = change(state, LINKS_END, "bob", by_provider("b", 2));
    assert_eq!(late, Err(Spent));
}

#[test]
fn the_source_of_the_groups_is_noted_for_one_sign_in() {
    let state = &mut invited();
    change(state, 0, "bob", by_provider("b", 1)).unwrap();
    let sign_in = |state: &State| state.account("bob").unwrap().sign_in.clone().unwrap();
    let note = PeopleCommand::NoteGroupsFromUserinfo(sign_in(state).at);
    change(state, 0, "bob", note.clone()).unwrap();
    assert!(sign_in(state).grant.unwrap().has_groups_from_userinfo);
    change(state, 0, "bob", by_provider("b", 2)).unwrap();
    assert_eq!(change(state, 0, "bob", note), Err(Spent));
}

#[test]
fn a_removed_person_does_not_return_under_another_name() {
    let state = &mut invited();
    change(state, 0, "bob", by_provider("b", 1)).unwrap();
    set_user(state, "bob", None);
    assert_eq!(change(state, 0, "bob", by_provider("b", 2)), Err(Barred));
    assert_eq!(change(state, 0, "rob", by_provider("b", 2)), Err(NameTaken));
    apply(state, Command::LiftBar("bob".into()));
    assert_eq!(change(state, 0, "rob", by_provider("b", 2)), Ok(()));
}

#[test]
fn people_are_in_snapshots_but_sign_in_again_in_the_next_generation() {
    let state = &mut signed_in();
    alice(state, 0, add(SESSION, "a")).unwrap();
    for command in commands() {
        assert_eq!(command.format_version(), FormatVersion::SECOND);
        assert_eq!(apply(state, command), Outcome::Applied);
    }
    let read = super::restored(state);
    assert!(read.body.people == state.body.people);
    assert_eq!(read.sign_in_endpoints().len(), 1);
    let next = state.next_generation();
    assert_eq!(restriction(&next, 0), Some(Restriction::SignInLapsed));
    assert!(next.enrolled_device("a").is_some() && !has_session(&next, SESSION));
    assert_eq!(next.account("alice").unwrap().invitation, None);
}

#[test]
fn a_person_is_shut_out_some_time_after_the_last_sign_in_and_until_the_next() {
    let state = &mut signed_in();
    let end = FRESH + GRACE;
    assert_eq!(state.next_expiry(), Some(UnixMillis(end)));
    assert_eq!(restriction(state, end - 1), Some(Restriction::SignInLapsed));
    assert_eq!(restriction(state, end), Some(Restriction::ShutOut));
    let version = state.users_version();
    apply_at(state, end, Command::SetAlerts(Vec::new()));
    assert!(state.is_barred("alice") && state.users_version() != version);
    alice(state, end, code(1)).unwrap();
    assert!(!state.is_barred("alice") && restriction(state, end).is_none());
}

#[test]
fn a_refusal_by_the_provider_shuts_a_person_out_within_a_day_and_until_the_next_sign_in() {
    const END: u64 = 1000 + 12 * 3_600_000;
    let state = &mut signed_in();
    apply(state, Command::RaiseFormatVersion(FormatVersion::THIRD));
    let at = state.account("alice").unwrap().sign_in.as_ref().unwrap().at;
    let of_another = PeopleCommand::EndByProvider(UnixMillis(at.0 + 1));
    assert_eq!(alice(state, 1000, of_another), Err(Spent));
    alice(state, 1000, PeopleCommand::EndByProvider(at)).unwrap();
    assert_eq!(state.next_expiry(), Some(UnixMillis(END)));
    assert_eq!(restriction(state, END - 1), Some(Restriction::SignInLapsed));
    let later = super::restored(state);
    assert_eq!(restriction(&later, END), Some(Restriction::ShutOut));

    let mut lenient = state.policy().access.clone();
    lenient.portal.as_mut().unwrap().refusal_grace = Some(Duration::from_millis(2 * GRACE));
    let shut_out_at = state.account("alice").unwrap().shut_out_at(&lenient);
    assert_eq!(shut_out_at, Some(UnixMillis(FRESH + GRACE)));

    let version = state.users_version();
    apply_at(state, END, Command::SetAlerts(Vec::new()));
    assert!(state.is_barred("alice") && state.users_version() != version);
    alice(state, END, code(1)).unwrap();
    assert!(!state.is_barred("alice") && restriction(state, END).is_none());
}

#[test]
fn a_person_who_is_no_longer_admitted_loses_groups_and_logins_at_once() {
    let state = &mut invited();
    change(state, 0, "bob", by_provider("b", 1)).unwrap();
    let version = state.users_version();
    let cursor = state.access_changes();
    change(state, 0, "bob", PeopleCommand::ShutOut(None)).unwrap();
    assert!(state.is_barred("bob") && state.users_version() != version);
    assert!(state.user_entry("bob").unwrap().groups.is_empty());
    // No other user's rights are looked at.
    assert!(state.access_changed_since(cursor).unwrap().eq(["bob"]));
    change(state, 0, "bob", by_provider("b", 2)).unwrap();
    assert!(!state.is_barred("bob"));
}

#[test]
fn after_a_reset_nothing_that_a_thief_has_read_works() {
    let state = &mut signed_in();
    alice(state, 0, add(SESSION, "device-a")).unwrap();
    apply(state, Command::ResetAccounts);
    assert!(state.enrolled_device("device-a").is_none() && !has_session(state, SESSION));
    assert!(state.is_barred("alice"));
    assert_eq!(alice(state, 0, code(1)), Err(Spent));
    alice(state, 0, invite()).unwrap();
    alice(state, 0, accept(INVITATION, 2)).unwrap();
}
