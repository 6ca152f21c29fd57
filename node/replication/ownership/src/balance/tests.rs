//! Peers that all come to the first of three gateways.

use super::*;

const IDS: [GatewayId; 3] = [GatewayId(0), GatewayId(1), GatewayId(2)];
const HERE: GatewayId = IDS[0];
const ANY: Reachable<'_> = &|_| true;

fn members(sas: [u32; 3]) -> Vec<LoadedMember> {
    let member = |(id, sas)| LoadedMember {
        weight: 100,
        load: MemberLoad::default(),
        gateways: vec![LoadedGateway {
            id,
            sas,
            is_open: true,
        }],
    };
    IDS.into_iter().zip(sas).map(member).collect()
}

fn balancer(sas: [u32; 3], change: impl FnOnce(&mut Vec<LoadedMember>)) -> Balancer {
    let mut balancer = Balancer::default();
    let mut members = members(sas);
    change(&mut members);
    balancer.update(members, Duration::ZERO);
    balancer
}

/// Places these requests with no news from the state, and counts them by gateway.
fn burst(balancer: &mut Balancer, requests: std::ops::Range<u64>) -> [u32; 3] {
    let mut counts = [0; 3];
    for request in requests {
        let to = balancer.place(HERE, request, ANY).unwrap_or(HERE);
        counts[IDS.iter().position(|id| *id == to).unwrap()] += 1;
    }
    counts
}

#[track_caller]
fn assert_near(counts: [u32; 3], wanted: [u32; 3]) {
    let mut both = counts.iter().zip(wanted);
    assert!(
        both.all(|(count, wanted)| count.abs_diff(wanted) <= 7),
        "{counts:?}"
    );
}

#[test]
fn a_burst_is_spread_by_weight_and_by_every_kind_of_load() {
    let spread = |sas, change: fn(&mut LoadedMember)| {
        burst(&mut balancer(sas, |all| change(&mut all[2])), 0..300)
    };
    assert_near(spread([0; 3], |_| {}), [100; 3]);
    assert_near(spread([0, 0, 90], |_| {}), [130, 130, 40]);
    assert_near(spread([0; 3], |m| m.weight = 200), [75, 75, 150]);
    assert_near(spread([0; 3], |m| m.load.megabits = 90), [130, 130, 40]);
    assert_near(spread([0; 3], |m| m.load.setups = 140), [130, 130, 40]);
    assert_near(spread([0; 3], |m| m.load.cpu = 75), [120, 120, 60]);
    assert_near(spread([0; 3], |m| m.load.cpu = u32::MAX), [143, 143, 14]);
}

#[test]
fn the_gateways_of_one_member_are_kept_even() {
    let mut balancer = balancer([0; 3], |all| {
        let gone = all.remove(2);
        all[0].gateways.extend(gone.gateways);
    });
    assert_near(burst(&mut balancer, 0..300), [75, 150, 75]);
}

#[test]
fn a_small_difference_moves_nobody() {
    for (sas, to) in [
        ([1, 0, 0], None),
        ([105, 100, 100], None),
        ([108, 101, 100], Some(IDS[2])),
    ] {
        assert_eq!(balancer(sas, |_| {}).place(HERE, 0, ANY), to);
    }
}

#[test]
fn a_retransmission_gets_the_same_answer_and_counts_once() {
    let mut balancer = balancer([0; 3], |_| {});
    let mut answer = |request| balancer.place(HERE, request, ANY);
    let first: Vec<_> = (0..30).map(&mut answer).collect();
    assert!((0..30).rev().map(answer).eq(first.into_iter().rev()));
    assert_eq!(
        balancer.expected.values().map(Expected::count).sum::<u32>(),
        30
    );
}

#[test]
fn peers_that_have_arrived_are_not_counted_twice() {
    let mut balancer = balancer([100, 100, 0], |_| {});
    assert_eq!(burst(&mut balancer, 0..50), [0, 0, 50]);
    balancer.update(members([100, 100, 50]), Duration::from_secs(1));
    assert_eq!(burst(&mut balancer, 50..90), [0, 0, 40]);
}

#[test]
fn forged_requests_skew_nothing_for_long() {
    let mut balancer = balancer([100, 100, 0], |_| {});
    burst(&mut balancer, 1000..20_000);
    assert_near(burst(&mut balancer, 0..300), [100; 3]);
    assert_eq!(balancer.shed(HERE, 0, ANY), None);
    balancer.update(members([100, 100, 0]), Duration::from_secs(10));
    assert_eq!(burst(&mut balancer, 300..390), [0, 0, 90]);
}

#[test]
fn nobody_is_sent_where_it_cannot_be_served() {
    let mut balancer = balancer([100, 50, 0], |_| {});
    assert_eq!(balancer.place(HERE, 0, ANY), Some(IDS[2]));
    let mut draining = members([100, 50, 0]);
    draining[2].gateways[0].is_open = false;
    balancer.update(draining, Duration::ZERO);
    assert_eq!(balancer.place(HERE, 0, ANY), Some(IDS[1]));
    assert_eq!(balancer.place(IDS[2], 1, ANY), Some(IDS[1]));
    assert_eq!(balancer.evacuate(IDS[1], 1, ANY), Some(HERE));
    let reachable = |id| id != IDS[1];
    assert_eq!(balancer.place(HERE, 0, &reachable), None);
    assert_eq!(balancer.evacuate(HERE, 0, &reachable), None);
    assert_eq!(balancer.shed(HERE, 0, &reachable), None);
}

#[test]
fn shedding_starts_late_and_stops_short_of_even() {
    assert!(!balancer([120, 100, 100], |_| {}).is_overloaded(HERE));
    let mut balancer = balancer([300, 0, 0], |_| {});
    assert!(balancer.is_overloaded(HERE) && !balancer.is_overloaded(IDS[1]));
    let moved = (0..300).map_while(|n| balancer.shed(HERE, n, ANY)).count();
    assert!((190..=200).contains(&moved), "{moved}");
}

#[test]
fn traffic_alone_moves_no_established_peer() {
    let mut balancer = balancer([100; 3], |all| all[0].load.megabits = 5000);
    assert_eq!(balancer.shed(HERE, 0, ANY), None);
}
