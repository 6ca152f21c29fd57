//! Child SAs for each CPU (RFC 9611).

use super::bench::{End, Pair};
use crate::{
    policy::Connection,
    record::{ChildRecord, ChildState},
    sa::{Failure, IkeEvent, SaCommand},
    wire::NotifyType,
};
use std::time::Duration;

fn per_cpu(c: &mut Connection) {
    c.children[0].per_cpu_sas = true;
}

/// Lets the ends finish with these numbers of CPUs.
fn run(pair: &mut Pair, cpus: [u16; 2]) {
    for _ in 0..2 {
        pair.settle();
        for (end, cpus) in [&mut pair.a, &mut pair.b].into_iter().zip(cpus) {
            end.sas.values_mut().for_each(|sa| sa.set_cpus(cpus));
        }
        pair.pass(Duration::from_secs(30));
    }
    pair.check_agreement();
}

fn connected(
    a: impl FnOnce(&mut Connection),
    b: impl FnOnce(&mut Connection),
    cpus: [u16; 2],
) -> Pair {
    let mut pair = Pair::with(a, b);
    pair.connect();
    run(&mut pair, cpus);
    pair
}

/// Checks that each end has one group: a fallback SA, and one SA for each of `count` CPUs.
#[track_caller]
fn has_group(pair: &Pair, count: u16) {
    for end in [&pair.a, &pair.b] {
        let places: Vec<_> = end.children().iter().map(|c| c.per_cpu.unwrap()).collect();
        assert!(places.iter().all(|place| place.group == places[0].group));
        assert!(end.children().iter().all(|c| c.state == ChildState::Live));
        let mut cpus: Vec<_> = places.iter().map(|place| place.cpu).collect();
        cpus.sort_unstable();
        assert_eq!(
            cpus,
            Vec::from_iter([None].into_iter().chain((0..count).map(Some)))
        );
    }
}

fn spi_of(end: &End, cpu: Option<u16>) -> u32 {
    end.children()
        .iter()
        .find(|c| c.cpu() == cpu)
        .unwrap()
        .spi_in
}

fn failures(end: &End) -> Vec<&Failure> {
    let failures = end.events.iter().filter_map(|event| match event {
        IkeEvent::Failed { what } => Some(what),
        _ => None,
    });
    failures.collect()
}

#[test]
fn there_are_as_many_as_the_larger_end_has_cpus() {
    for (cpus, count) in [
        ([4, 2], 4),
        ([2, 5], 5),
        ([3, 3], 3),
        ([0, 3], 3),
        ([1, 1], 0),
    ] {
        let pair = connected(per_cpu, per_cpu, cpus);
        has_group(&pair, count);
        assert!(failures(&pair.a).is_empty() && failures(&pair.b).is_empty());
    }
}

#[test]
fn both_ends_have_to_want_them() {
    for pair in [
        connected(per_cpu, |_| {}, [4, 4]),
        connected(|_| {}, per_cpu, [4, 4]),
    ] {
        for end in [&pair.a, &pair.b] {
            assert!(matches!(
                end.children(),
                [ChildRecord { per_cpu: None, .. }]
            ));
        }
    }
}

#[test]
fn one_too_many_is_refused_and_not_asked_for_again() {
    let limited = |c: &mut Connection| {
        per_cpu(c);
        c.children[0].max_per_cpu_sas = 2;
    };
    let mut pair = connected(per_cpu, limited, [8, 8]);
    pair.pass(Duration::from_secs(3600));
    has_group(&pair, 2);
    assert_eq!(
        failures(&pair.a),
        [&Failure::PeerRefused(NotifyType::TS_MAX_QUEUE)]
    );
    pair.command(false, SaCommand::RekeyChild(spi_of(&pair.a, Some(1))));
    run(&mut pair, [8, 8]);
    has_group(&pair, 2);
    assert_eq!(failures(&pair.a).len(), 1, "the limit is not for rekeys");
}

#[test]
fn all_groups_together_leave_room_for_other_children() {
    let three = |c: &mut Connection| {
        per_cpu(c);
        for protocol in ["tcp", "udp"] {
            let mut child = c.children[0].clone();
            child.name = protocol.into();
            child.local_ts[0] = format!("{}[{protocol}]", child.local_ts[0])
                .parse()
                .unwrap();
            child.remote_ts[0] = format!("{}[{protocol}]", child.remote_ts[0])
                .parse()
                .unwrap();
            c.children.push(child);
        }
    };
    let mut pair = Pair::with(three, three);
    pair.connect();
    for name in ["tcp", "udp"] {
        pair.command(false, SaCommand::CreateChild(name.into()));
    }
    run(&mut pair, [64, 64]);
    assert_eq!(pair.b.children().len(), 128);
}

#[test]
fn rekeys_keep_each_place_even_when_they_collide() {
    for esp in ["aes256gcm16-x25519", "aes256gcm16-x25519-ke1_mlkem768"] {
        let timed = |c: &mut Connection| {
            per_cpu(c);
            c.children[0].esp_proposals = vec![esp.parse().unwrap()].into();
        };
        let mut pair = connected(timed, timed, [3, 3]);
        for cpu in [None, Some(1)] {
            for ends in [&[false][..], &[true], &[false, true]] {
                let before = spi_of(&pair.a, cpu);
                for &b in ends {
                    let spi = spi_of(pair.end(b), cpu);
                    pair.command(b, SaCommand::RekeyChild(spi));
                }
                run(&mut pair, [3, 3]);
                has_group(&pair, 3);
                assert_ne!(spi_of(&pair.a, cpu), before);
            }
        }
        for command in [SaCommand::RekeyIke, SaCommand::Reauthenticate] {
            let before = pair.a.established().id;
            pair.command(false, command);
            run(&mut pair, [3, 3]);
            has_group(&pair, 3);
            assert_ne!(pair.a.established().id, before);
        }
    }
}

#[test]
fn a_successor_asks_for_what_it_lacks_and_keeps_the_rest() {
    let mut pair = connected(per_cpu, per_cpu, [2, 2]);
    for (cpus, count) in [(5, 5), (1, 5)] {
        let before = pair.b.children().to_vec();
        pair.b.take_over(pair.now);
        run(&mut pair, [2, cpus]);
        has_group(&pair, count);
        assert!(pair.b.children().starts_with(&before));
    }
}

#[test]
fn a_request_for_one_does_not_end_the_sa_of_a_peer_that_is_away() {
    for takes_over in [false, true] {
        let mut pair = connected(per_cpu, per_cpu, [2, 2]);
        pair.a.dead = true;
        if takes_over {
            pair.b.take_over(pair.now);
        }
        pair.b.sas.values_mut().for_each(|sa| sa.set_cpus(3));
        pair.pass(Duration::from_secs(1800));
        pair.a.dead = false;
        pair.pass(Duration::from_secs(600));
        has_group(&pair, 3);
    }
}

#[test]
fn a_deleted_one_stays_away_and_the_fallback_takes_all_with_it() {
    let mut pair = connected(per_cpu, per_cpu, [3, 3]);
    pair.command(true, SaCommand::DeleteChild(spi_of(&pair.b, Some(2))));
    run(&mut pair, [3, 3]);
    has_group(&pair, 2);
    pair.command(false, SaCommand::DeleteChild(spi_of(&pair.a, None)));
    run(&mut pair, [3, 3]);
    assert!(pair.b.children().is_empty());
}

#[test]
fn one_that_the_peer_makes_an_ordinary_sa_is_deleted() {
    let mut pair = connected(per_cpu, per_cpu, [2, 2]);
    pair.b.policy.connections[0].children[0].per_cpu_sas = false;
    run(&mut pair, [4, 2]);
    has_group(&pair, 2);
    assert_eq!(failures(&pair.a).len(), 1);
}
