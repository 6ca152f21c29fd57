use super::*;
use crate::{Counters, MAX_EPOCH, MAX_EXTENSION, Refusal, SnapshotError, Usage};

/// Applies a command that must be refused, and checks that it left nothing behind.
pub(super) fn refused(state: &mut State, command: Command) -> Refusal {
    let before = state.clone();
    let Outcome::Refused(why) = apply(state, command) else {
        panic!("not refused")
    };
    assert_eq!(*state, before);
    why
}

#[test]
fn each_taking_is_a_new_epoch_and_the_former_one_is_refused() {
    let mut state = taken();
    assert_eq!(take(&mut state, GW), Outcome::Epoch { epoch: 2 });
    let stale = Refusal::StaleEpoch {
        gateway: GW,
        given: 1,
        current: 2,
    };
    assert_eq!(refused(&mut state, put(1, vec![closed(1, 1)])), stale);
    let counters = vec![];
    assert_eq!(
        refused(
            &mut state,
            Command::Counters {
                gateway: GW,
                epoch: 1,
                counters
            }
        ),
        stale
    );
    assert_eq!(
        refused(
            &mut state,
            Command::RemoveSas {
                gateway: GW,
                epoch: 1,
                sas: vec![]
            }
        ),
        stale
    );
    assert_eq!(
        refused(
            &mut state,
            Command::ExtendReservations {
                gateway: GW,
                epoch: 1,
                children: vec![]
            }
        ),
        stale
    );
    let gateway = state.gateway(GW).unwrap();
    assert_eq!(
        (gateway.epoch, gateway.owner.clone().map(|o| o.member)),
        (2, Some("a".into()))
    );
}

#[test]
fn a_gateway_that_nobody_took_has_no_epoch() {
    let mut state = State::new();
    let stale = Refusal::StaleEpoch {
        gateway: GW,
        given: 0,
        current: 0,
    };
    assert_eq!(refused(&mut state, put(0, vec![closed(1, 1)])), stale);
}

#[test]
fn the_last_epoch_cannot_be_left() {
    let mut state = taken();
    state.body.gateways.get_mut(&GW).unwrap().epoch = MAX_EPOCH;
    assert_eq!(
        refused(&mut state, assign(GW, "a", 1, MAX_EPOCH)),
        Refusal::Limit("epochs of a gateway")
    );
}

#[test]
fn records_are_put_all_or_none() {
    let mut state = taken();
    let why = refused(&mut state, put(1, vec![closed(1, 1), closed(2, 2)]));
    assert_eq!(
        why,
        Refusal::StaleRevision {
            sa: SaId(2),
            given: 2,
            current: 0
        }
    );
    assert_eq!(
        apply(&mut state, put(1, vec![closed(1, 1), closed(1, 2)])),
        Outcome::Applied
    );
    assert_eq!(state.sa(SaId(1)).unwrap().revision, 2);
    for given in [0, 1, 2, 4] {
        let why = refused(&mut state, put(1, vec![closed(1, given)]));
        assert_eq!(
            why,
            Refusal::StaleRevision {
                sa: SaId(1),
                given,
                current: 2
            }
        );
    }
}

#[test]
fn an_sa_stays_with_its_gateway() {
    let mut state = taken();
    let other = GatewayId(2);
    take(&mut state, other);
    apply(&mut state, put(1, vec![closed(1, 1)]));
    let stolen = Record {
        gateway: other,
        ..closed(1, 2)
    };
    let wrong = Refusal::WrongGateway {
        sa: SaId(1),
        given: other,
    };
    assert_eq!(refused(&mut state, put(1, vec![stolen.clone()])), wrong);
    assert_eq!(
        refused(
            &mut state,
            Command::RemoveSas {
                gateway: other,
                epoch: 1,
                sas: vec![SaId(1)]
            }
        ),
        wrong
    );
    let mixed = put(1, vec![closed(1, 2), stolen]);
    assert!(matches!(
        refused(&mut state, mixed),
        Refusal::WrongGateway { .. }
    ));
}

#[test]
fn an_spi_is_in_one_record_only() {
    let mut state = taken();
    apply(
        &mut state,
        put(
            1,
            vec![established(1, 1, "p", vec![child(1000, false)], vec![])],
        ),
    );
    assert!(state.spi_in_use(1000) && !state.spi_in_use(1001));
    let thief = |c| put(1, vec![established(2, 1, "q", c, vec![])]);
    assert_eq!(
        refused(&mut state, thief(vec![child(1000, false)])),
        Refusal::SpiInUse(1000)
    );
    assert_eq!(
        refused(
            &mut state,
            thief(vec![child(1001, false), child(1001, false)])
        ),
        Refusal::SpiInUse(1001)
    );
    let mut offering = established(2, 1, "q", vec![], vec![]);
    offering.outbound = pending(
        0,
        [RequestKind::Liveness, RequestKind::CreateChild(offer(1000))],
    );
    assert_eq!(
        refused(&mut state, put(1, vec![offering.clone()])),
        Refusal::SpiInUse(1000)
    );
    offering.outbound = pending(
        0,
        [1002, 1003].map(|spi| RequestKind::CreateChild(offer(spi))),
    );
    apply(&mut state, put(1, vec![offering]));
    for spi in [1002, 1003] {
        assert_eq!(state.spi_owner(spi), Some(SaId(2)));
        assert_eq!(state.reservation(spi), None);
    }
    apply(
        &mut state,
        put(
            1,
            vec![established(2, 2, "q", vec![child(1002, false)], vec![])],
        ),
    );
    assert_eq!(state.reservation(1002), Some(1..(1 << 22) + 1));
}

#[test]
fn the_kind_of_sequence_numbers_of_a_child_stays() {
    let mut state = taken();
    apply(
        &mut state,
        put(
            1,
            vec![established(1, 1, "p", vec![child(1000, true)], vec![])],
        ),
    );
    let other = put(
        1,
        vec![established(1, 2, "p", vec![child(1000, false)], vec![])],
    );
    assert_eq!(refused(&mut state, other), Refusal::SpiInUse(1000));
}

#[test]
fn a_takeover_opens_numbers_that_nobody_had() {
    let mut state = taken();
    let children = vec![child(1000, false), child(1001, true)];
    apply(
        &mut state,
        put(1, vec![established(1, 1, "p", children, vec![])]),
    );
    assert_eq!(state.reservation(1000), Some(1..(1 << 22) + 1));
    assert_eq!(state.reservation(1001), Some(1..(1 << 22) + 1));
    take(&mut state, GW);
    assert_eq!(state.reservation(1000), Some((1 << 22) + 1..(2 << 22) + 1));
    assert_eq!(state.reservation(1001), Some((1 << 22) + 1..(2 << 22) + 1));
    assert_eq!(state.reservation_in(1000, 1), None);
    assert_eq!(state.reservation_in(1000, 2), state.reservation(1000));
}

#[test]
fn an_extension_continues_the_range_and_is_bounded() {
    let mut state = taken();
    apply(
        &mut state,
        put(
            1,
            vec![established(1, 1, "p", vec![child(1000, false)], vec![])],
        ),
    );
    let extend = |children| Command::ExtendReservations {
        gateway: GW,
        epoch: 1,
        children,
    };
    let end = (1u64 << 22) + 1;
    let outcome = apply(
        &mut state,
        extend(vec![(1000, 10), (1000, u64::MAX), (4711, 5)]),
    );
    let next = end + 10;
    assert_eq!(
        outcome,
        Outcome::Reserved(vec![(1000, end..next), (1000, next..next + MAX_EXTENSION)])
    );
    assert_eq!(state.reservation(1000), Some(1..next + MAX_EXTENSION));
}

#[test]
fn a_32_bit_space_ends_and_is_not_begun_again() {
    let mut state = taken();
    apply(
        &mut state,
        put(
            1,
            vec![established(1, 1, "p", vec![child(1000, false)], vec![])],
        ),
    );
    for _ in 0..(1u64 << 32).div_ceil(MAX_EXTENSION) {
        apply(
            &mut state,
            Command::ExtendReservations {
                gateway: GW,
                epoch: 1,
                children: vec![(1000, MAX_EXTENSION)],
            },
        );
    }
    assert_eq!(state.reservation(1000), Some(1..1 << 32));
    take(&mut state, GW);
    assert!(state.reservation(1000).unwrap().is_empty());
}

#[test]
fn an_ike_rekey_moves_children_with_their_numbers() {
    let mut state = taken();
    apply(
        &mut state,
        put(
            1,
            vec![established(1, 1, "p", vec![child(1000, false)], vec![])],
        ),
    );
    let extend = Command::ExtendReservations {
        gateway: GW,
        epoch: 1,
        children: vec![(1000, 5)],
    };
    apply(&mut state, extend);
    let before = state.reservation(1000);
    let moved = put(
        1,
        vec![
            established(1, 2, "p", vec![], vec![]),
            established(2, 1, "p", vec![child(1000, false)], vec![]),
        ],
    );
    assert_eq!(apply(&mut state, moved), Outcome::Applied);
    assert_eq!(state.reservation(1000), before);
    assert_eq!(state.spi_owner(1000), Some(SaId(2)));
}

#[test]
fn what_closes_or_goes_gives_its_spis_back() {
    let mut state = taken();
    apply(
        &mut state,
        put(
            1,
            vec![established(
                1,
                1,
                "p",
                vec![child(1000, false), child(1001, false)],
                vec![],
            )],
        ),
    );
    apply(
        &mut state,
        put(
            1,
            vec![established(1, 2, "p", vec![child(1001, false)], vec![])],
        ),
    );
    assert_eq!(
        (state.reservation(1000), state.spi_in_use(1000)),
        (None, false)
    );
    apply(&mut state, put(1, vec![closed(1, 3)]));
    assert_eq!(
        (state.reservation(1001), state.spi_in_use(1001)),
        (None, false)
    );
    apply(
        &mut state,
        put(
            1,
            vec![established(2, 1, "p", vec![child(1001, false)], vec![])],
        ),
    );
    let gone = Command::RemoveSas {
        gateway: GW,
        epoch: 1,
        sas: vec![SaId(1), SaId(2), SaId(3)],
    };
    assert_eq!(apply(&mut state, gone), Outcome::Applied);
    assert_eq!(
        (
            state.sas().len(),
            state.spi_in_use(1001),
            state.reservation(1001)
        ),
        (0, false, None)
    );
}

#[test]
fn counters_only_rise() {
    let mut state = taken();
    let mut first = established(1, 1, "p", vec![], vec![]);
    first.outbound = pending(5, [RequestKind::Liveness]);
    apply(&mut state, put(1, vec![first]));
    let mut count = |inbound_next, outbound_next| {
        let counters = vec![
            Counters {
                sa: SaId(1),
                inbound_next,
                outbound_next,
            },
            Counters {
                sa: SaId(99),
                inbound_next,
                outbound_next,
            },
        ];
        apply(
            &mut state,
            Command::Counters {
                gateway: GW,
                epoch: 1,
                counters,
            },
        );
        let r = state.sa(SaId(1)).unwrap();
        (
            r.inbound.next,
            !r.inbound.answered.is_empty(),
            r.outbound.next,
            !r.outbound.pending.is_empty(),
            r.revision,
        )
    };
    assert_eq!(count(1, 4), (2, true, 6, true, 1));
    assert_eq!(count(3, 5), (3, false, 6, true, 1));
    assert_eq!(count(2, 6), (3, false, 6, false, 1));
    assert_eq!(count(2, 7), (3, false, 7, false, 1));
}

#[test]
fn counters_do_not_finish_what_only_a_record_finishes() {
    let mut state = taken();
    let mut first = established(1, 1, "p", vec![], vec![]);
    first.outbound = pending(
        5,
        [RequestKind::CreateChild(offer(1000)), RequestKind::Liveness],
    );
    apply(&mut state, put(1, vec![first.clone(), closed(2, 1)]));
    let counters = [1, 2]
        .map(|sa| Counters {
            sa: SaId(sa),
            inbound_next: 2,
            outbound_next: 6,
        })
        .to_vec();
    apply(
        &mut state,
        Command::Counters {
            gateway: GW,
            epoch: 1,
            counters,
        },
    );
    assert_eq!(**state.sa(SaId(1)).unwrap(), first);
    assert_eq!(**state.sa(SaId(2)).unwrap(), closed(2, 1));
}

#[test]
fn what_was_received_only_grows_and_ends_with_the_child() {
    let mut state = taken();
    let report = |epoch, edge| Command::ReportReplayEdges {
        gateway: GW,
        epoch,
        edges: vec![(100, edge), (999, edge)],
    };
    let with_child = established(1, 1, "p", vec![child(100, false)], vec![]);
    apply(&mut state, put(1, vec![with_child]));
    assert_eq!(state.replay_edge(100), None);
    assert_eq!(apply(&mut state, report(1, 50)), Outcome::Applied);
    apply(&mut state, report(1, 40));
    assert_eq!(state.replay_edge(100), Some(50));
    assert_eq!(state.replay_edge(999), None, "there is no such Child SA");
    assert!(matches!(
        apply(&mut state, report(7, 90)),
        Outcome::Refused(Refusal::StaleEpoch { .. })
    ));
    take(&mut state, GW);
    assert_eq!(state.replay_edge(100), Some(50), "a successor knows it");
    apply(&mut state, put(2, vec![closed(1, 2)]));
    assert_eq!(state.replay_edge(100), None);
}

#[test]
fn what_was_carried_only_grows_and_ends_with_the_child() {
    let mut state = taken();
    let report = |epoch, bytes, packets| Command::ReportUsage {
        gateway: GW,
        epoch,
        usage: vec![(100, Usage { bytes, packets }), (999, Usage::default())],
    };
    let with_child = established(1, 1, "p", vec![child(100, false)], vec![]);
    apply(&mut state, put(1, vec![with_child]));
    assert_eq!(apply(&mut state, report(1, 500, 5)), Outcome::Applied);
    apply(&mut state, report(1, 400, 6));
    let known = Usage {
        bytes: 500,
        packets: 6,
    };
    assert_eq!(state.usage(100), known);
    take(&mut state, GW);
    assert_eq!(state.usage(100), known, "a successor knows it");
    assert!(matches!(
        apply(&mut state, report(1, 900, 9)),
        Outcome::Refused(Refusal::StaleEpoch { .. })
    ));
    apply(&mut state, put(2, vec![closed(1, 2)]));
    assert_eq!(state.usage(100), Usage::default());
}

#[test]
fn what_was_carried_together_goes_on_with_the_ike_sa_that_is_rekeyed() {
    let mut state = taken();
    let bytes = |bytes| Usage { bytes, packets: 0 };
    let report = |epoch, sa, n| Command::ReportIkeUsage {
        gateway: GW,
        epoch,
        usage: vec![(SaId(sa), bytes(n)), (SaId(999), bytes(n))],
    };
    apply(
        &mut state,
        put(1, vec![established(1, 1, "p", vec![], vec![])]),
    );
    assert_eq!(apply(&mut state, report(1, 1, 500)), Outcome::Applied);
    apply(&mut state, report(1, 1, 400));
    assert_eq!(state.ike_usage(SaId(1)).all, bytes(500));
    assert_eq!(state.ike_usage(SaId(999)).all, bytes(0));

    let mut replaced = established(1, 2, "p", vec![], vec![]);
    let Phase::Established(e) = &mut replaced.phase else {
        unreachable!()
    };
    e.replaced_by = Some(SaId(2));
    let new = established(2, 1, "p", vec![], vec![]);
    apply(&mut state, put(1, vec![replaced, new]));
    let known = state.ike_usage(SaId(2));
    assert_eq!((known.all, known.since_rekey()), (bytes(500), bytes(0)));
    // A late report for the replaced SA is ignored.
    apply(&mut state, report(1, 1, 900));
    assert_eq!(state.ike_usage(SaId(1)).all, bytes(0));
    apply(&mut state, report(1, 2, 700));
    let known = state.ike_usage(SaId(2));
    assert_eq!((known.all, known.since_rekey()), (bytes(700), bytes(200)));

    take(&mut state, GW);
    assert_eq!(state.ike_usage(SaId(2)), known, "a successor knows");
    assert!(matches!(
        apply(&mut state, report(1, 2, 900)),
        Outcome::Refused(Refusal::StaleEpoch { .. })
    ));
    let again = restored(&state);
    assert_eq!(again.ike_usage(SaId(2)), known);
    apply(&mut state, put(2, vec![closed(2, 2)]));
    assert_eq!(state.ike_usage(SaId(2)).all, bytes(0));
}

#[test]
fn a_policy_on_trial_is_either_confirmed_or_rolled_back() {
    let named = |name: &str| {
        Arc::new(Policy {
            pools: vec![pool(name, "10.0.0.1", "10.0.0.2")],
            ..Policy::default()
        })
    };
    let set = |expected, name| Command::SetPolicy {
        author: String::new(),
        expected,
        policy: named(name),
    };
    let attempt = |expected, name| Command::TryPolicy {
        author: String::new(),
        expected,
        policy: named(name),
        within: std::time::Duration::from_secs(60),
    };
    let confirm = Command::ConfirmPolicy;
    let revert = Command::RevertPolicy;
    for (commands, expected) in [
        (vec![attempt(1, "b"), revert(2)], "a"),
        (vec![attempt(1, "b"), confirm(2), revert(2)], "b"),
        (vec![attempt(1, "b"), revert(2), confirm(2)], "a"),
        (
            vec![
                attempt(1, "b"),
                attempt(2, "c"),
                revert(2),
                confirm(2),
                revert(3),
            ],
            "a",
        ),
        (
            vec![attempt(1, "b"), set(2, "c"), revert(2), revert(3)],
            "c",
        ),
        (vec![attempt(7, "b"), revert(1)], "a"),
    ] {
        let mut state = State::new();
        for command in [set(0, "a")].into_iter().chain(commands) {
            apply(&mut state, command);
            state = restored(&state);
        }
        assert_eq!(
            (state.policy(), state.policy_trial()),
            (&named(expected), None)
        );
    }
}

#[test]
fn the_policy_is_replaced_by_version() {
    let mut state = State::new();
    let policy = Arc::new(Policy {
        pools: vec![pool("p", "10.0.0.1", "10.0.0.2")],
        ..Policy::default()
    });
    let set = |expected| Command::SetPolicy {
        author: String::new(),
        expected,
        policy: Arc::clone(&policy),
    };
    assert_eq!(
        refused(&mut state, set(1)),
        Refusal::StalePolicy {
            given: 1,
            current: 0
        }
    );
    assert_eq!(apply(&mut state, set(0)), Outcome::Applied);
    assert_eq!((state.policy_version(), state.policy()), (1, &policy));
    assert_eq!(
        refused(&mut state, set(0)),
        Refusal::StalePolicy {
            given: 0,
            current: 1
        }
    );
}

#[test]
fn the_clock_does_not_go_back() {
    let mut state = State::new();
    for (at, clock) in [(5, 5), (3, 5), (9, 9)] {
        apply_at(&mut state, at, rotate(SecretPurpose::Cookies, 0, 1));
        assert_eq!(state.clock(), UnixMillis(clock));
    }
}

#[test]
fn what_is_no_snapshot_is_refused() {
    let mut state = taken();
    apply(
        &mut state,
        put(
            1,
            vec![established(1, 1, "p", vec![child(1000, false)], vec![])],
        ),
    );
    for format in [FormatVersion::SECOND, FormatVersion::THIRD] {
        state.body.format_version = format;
        let whole = state.to_snapshot();
        assert_eq!(State::from_snapshot(&whole).as_ref(), Ok(&state));
        only_the_whole_is_read(&whole);
    }
}

fn only_the_whole_is_read(whole: &[u8]) {
    for n in 0..whole.len() {
        assert!(State::from_snapshot(&whole[..n]).is_err(), "{n} bytes");
    }
    assert!(State::from_snapshot(&[whole, &[0]].concat()).is_err());
    assert_eq!(
        State::from_snapshot(b"something"),
        Err(SnapshotError::NotASnapshot)
    );
    let mut newer = whole.to_vec();
    newer[5] = 200;
    assert_eq!(
        State::from_snapshot(&newer),
        Err(SnapshotError::UnknownFormatVersion(FormatVersion(200)))
    );
    // Any flipped byte gives an error or a state, never a panic.
    for n in 0..whole.len() {
        let mut damaged = whole.to_vec();
        damaged[n] ^= 0xff;
        let _ = State::from_snapshot(&damaged);
    }
}

#[test]
fn debug_shows_no_records() {
    let mut state = taken();
    apply(
        &mut state,
        put(
            1,
            vec![established(1, 1, "p", vec![child(1000, false)], vec![])],
        ),
    );
    let text = format!("{state:?}");
    assert!(text.contains("sas: 1") && !text.contains("key"), "{text}");
}
