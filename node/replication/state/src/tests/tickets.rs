//! Resumption tickets: which are valid, and what using one does.

use super::{
    unique::{authenticate, half_open, with},
    *,
};
use crate::{MAX_SUSPENDED, Refusal, Usage};
use evergate_ike::{
    policy::Unique,
    record::{AnyPhase, AuthBasis, HeldTicket, Resumable, SavedSession, TicketState},
    sa::Displaced,
};

const OLD: SaId = SaId(1);
const EXPIRY: UnixMillis = UnixMillis(3_600_000);
const ADDRESS: &str = "10.0.0.5";
const SPENT: Outcome = Outcome::Refused(Refusal::TicketSpent(OLD));

fn session() -> SavedSession {
    SavedSession {
        sa: OLD,
        connection: "c".into(),
        local_id: identity("us.example"),
        remote_id: identity("a"),
        login: None,
        suite: suite(),
        key: keys().d,
        authenticated: UnixMillis(0),
        full_transcript: false,
        basis: AuthBasis {
            settings: Secret::default(),
            not_after: None,
        },
        proof: Default::default(),
        addresses: vec![ip(ADDRESS)],
        direct_peer: None,
        expires_at: EXPIRY,
    }
}

fn with_ticket(id: u64, revision: u64, ticket: TicketState) -> Record {
    let mut record = established(id, revision, "a", vec![], vec![ip(ADDRESS)]);
    let basis = session().basis;
    record.phase.established_mut().unwrap().resumption =
        Some(Box::new(Resumable { basis, ticket }));
    record
}

fn ticketed(id: u64, revision: u64) -> Record {
    with_ticket(id, revision, TicketState::Issued { expires_at: EXPIRY })
}

fn silent(id: u64, revision: u64) -> Record {
    let mut record = closed(id, revision);
    if let Phase::Closed(closed) = &mut record.phase {
        closed.reason = CloseReason::PeerSilent;
    }
    record
}

fn presenting(id: u64) -> Record {
    let mut record = half_open(id);
    if let Phase::HalfOpen(half) = &mut record.phase {
        half.negotiated.resumes = Some(Box::new(session()));
    }
    record
}

#[track_caller]
fn write(state: &mut State, record: Record) {
    assert_eq!(apply(state, put(1, vec![record])), Outcome::Applied);
}

/// A state in which SAs 2 and 3 present the ticket of [`OLD`].
fn presented() -> State {
    let mut state = with(Unique::Keep);
    let mut old = ticketed(1, 1);
    old.path.remote.set_port(7000);
    for record in [old, presenting(2), presenting(3)] {
        write(&mut state, record);
    }
    state
}

fn complete(state: &mut State, id: u64) -> Outcome {
    apply(state, authenticate(id, "a", false, vec![]))
}

#[test]
fn a_ticket_works_once_and_replaces_its_sa() {
    let mut state = presented();
    assert_eq!(complete(&mut state, 3), Outcome::Displaced(vec![OLD]));
    assert_eq!(state.displaced(OLD), Some(Displaced::Forgotten));
    // Nothing that the old SA still writes brings the ticket back.
    for late in [ticketed(1, 2), silent(1, 3)] {
        write(&mut state, late);
        let before = state.clone();
        assert_eq!(complete(&mut state, 2), SPENT);
        assert_eq!(state, before);
    }
}

#[test]
fn a_ticket_works_at_another_gateway() {
    let mut state = presented();
    let other = GatewayId(2);
    take(&mut state, other);
    for mut record in [presenting(4), established(4, 2, "a", vec![], vec![])] {
        record.gateway = other;
        apply(&mut state, put(1, vec![record]));
    }
    let ending: Vec<_> = state.endings().map(|(_, sa, at, _)| (sa, at)).collect();
    assert_eq!(ending, [(OLD, GW)]);
    assert_eq!(state.displaced(OLD), Some(Displaced::Forgotten));
    assert_eq!(complete(&mut state, 2), SPENT);
}

#[test]
fn a_ticket_and_its_volume_outlast_a_silent_peer_and_a_snapshot() {
    let mut state = presented();
    let used = Usage {
        bytes: 9,
        packets: 1,
    };
    apply(
        &mut state,
        Command::ReportIkeUsage {
            gateway: GW,
            epoch: 1,
            usage: vec![(OLD, used)],
        },
    );
    write(&mut state, silent(1, 2));
    let mut state = restored(&state);
    assert_eq!(state.next_generation().issued_ticket(OLD), None);
    assert_eq!(complete(&mut state, 2), Outcome::Applied);
    assert_eq!(state.ike_usage(SaId(2)).all, used);
    assert_eq!(complete(&mut state, 3), SPENT);
}

#[test]
fn a_delete_or_a_rekey_ends_a_ticket() {
    let mut rekeyed = ticketed(1, 2);
    rekeyed.phase.established_mut().unwrap().replaced_by = Some(SaId(9));
    for end in [closed(1, 2), rekeyed] {
        let mut state = presented();
        write(&mut state, end);
        assert_eq!(complete(&mut state, 2), SPENT);
    }
}

#[test]
fn suspended_tickets_are_bounded_and_expire() {
    let mut state = taken();
    let last = MAX_SUSPENDED as u64 + 1;
    for id in 1..=last {
        state.body.sas = [(SaId(id), Arc::new(ticketed(id, 1)))]
            .into_iter()
            .collect();
        state.track_tickets(&silent(id, 2));
    }
    state.body.sas = Default::default();
    assert!(state.issued_ticket(SaId(last - 1)).is_some());
    assert!(state.issued_ticket(SaId(last)).is_none());
    apply_at(&mut state, EXPIRY.0, put(1, vec![]));
    assert!(state.issued_ticket(SaId(last - 1)).is_none());
}

#[test]
fn a_client_keeps_its_ticket_only_after_an_interruption() {
    for (end, is_kept) in [(silent(1, 2), true), (closed(1, 2), false)] {
        let mut state = taken();
        let ticket = Box::new(HeldTicket {
            opaque: vec![1],
            session: session(),
        });
        write(
            &mut state,
            with_ticket(
                1,
                1,
                TicketState::Held {
                    ticket,
                    renew_at: None,
                },
            ),
        );
        assert_eq!(state.held_ticket("c"), None);
        write(&mut state, end);
        assert_eq!(state.held_ticket("c").is_some(), is_kept);
        assert_eq!(state.issued_ticket(OLD), None);
    }
}

#[test]
fn a_resumed_session_gets_its_address_unless_another_sa_has_it() {
    let same_identity = |address| established(7, 1, "a", vec![], vec![ip(address)]);
    let cases = [
        (vec![same_identity("10.0.0.6")], "0.0.0.0", ADDRESS),
        (
            vec![silent(1, 2), same_identity("10.0.0.6"), closed(7, 2)],
            "0.0.0.0",
            ADDRESS,
        ),
        (
            vec![silent(1, 2), same_identity(ADDRESS)],
            ADDRESS,
            "10.0.0.1",
        ),
    ];
    for (meanwhile, requested, expected) in cases {
        let mut state = presented();
        set_pools(&mut state, vec![pool("p", "10.0.0.1", "10.0.0.9")]);
        for record in meanwhile {
            write(&mut state, record);
        }
        let lease = Command::LeaseAddresses {
            epoch: 1,
            sa: SaId(2),
            gateway: GW,
            identity: identity("a"),
            pools: vec!["p".into()],
            v4: Some(ip(requested)),
            v6: None,
            takes_over: false,
            terms: Box::default(),
        };
        assert_eq!(
            apply(&mut state, lease),
            Outcome::Leased(vec![ip(expected)])
        );
    }
}
