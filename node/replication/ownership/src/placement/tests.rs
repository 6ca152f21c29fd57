use super::*;

fn owner(name: &str) -> Owner {
    Owner {
        member: name.into(),
        incarnation: 1,
    }
}

fn live(names: &[&str]) -> Vec<Candidate> {
    let candidate = |n: &&str| Candidate {
        owner: owner(n),
        uplink_health: UplinkHealth::default(),
        draining: false,
        placement: MemberPlacement::default(),
    };
    names.iter().map(candidate).collect()
}

fn free(gateway: u32) -> GatewayPlacement {
    GatewayPlacement {
        gateway: GatewayId(gateway),
        epoch: 7,
        holding: Holding::Free,
        siblings: None,
        sas: 0,
    }
}

fn held(gateway: u32, by: &str) -> GatewayPlacement {
    GatewayPlacement {
        holding: Holding::Held(owner(by)),
        ..free(gateway)
    }
}

fn assign(gateway: u32, to: &str) -> PlacementAction {
    PlacementAction::Assign {
        gateway: GatewayId(gateway),
        epoch: 7,
        to: owner(to),
    }
}

fn hand_over(gateway: u32, from: &str, to: &str) -> PlacementAction {
    PlacementAction::Move {
        gateway: GatewayId(gateway),
        epoch: 7,
        from: owner(from),
        to: owner(to),
    }
}

fn planned(placements: &[GatewayPlacement], candidates: &[Candidate]) -> Vec<PlacementAction> {
    plan(placements, candidates, &BTreeMap::new(), true)
}

#[test]
fn a_takeover_avoids_a_member_that_has_just_started() {
    let mut members = live(&["a", "b"]);
    assert_eq!(planned(&[free(1)], &members), [assign(1, "a")]);
    members[1].uplink_health.is_observed = true;
    assert_eq!(planned(&[free(1)], &members), [assign(1, "b")]);
    assert_eq!(planned(&[free(1)], &members[..1]), [assign(1, "a")]);
}

#[test]
fn the_gateways_of_a_dead_member_spread_over_the_survivors() {
    let placements = [
        held(1, "b"),
        held(2, "c"),
        free(3),
        free(4),
        free(5),
        held(6, "b"),
    ];
    assert_eq!(
        planned(&placements, &live(&["b", "c"])),
        [assign(3, "c"), assign(4, "b"), assign(5, "c")]
    );
}

#[test]
fn the_order_of_what_is_given_does_not_matter() {
    let mut placements = vec![held(1, "a"), free(2), free(3), free(4)];
    let mut candidates = live(&["a", "b", "c"]);
    let before = planned(&placements, &candidates);
    placements.reverse();
    candidates.reverse();
    assert_eq!(planned(&placements, &candidates), before);
    assert_eq!(before, [assign(2, "b"), assign(3, "c"), assign(4, "a")]);
}

#[test]
fn what_may_still_be_served_is_left_alone() {
    let uncertain = GatewayPlacement {
        holding: Holding::Uncertain,
        ..free(1)
    };
    assert_eq!(planned(&[uncertain], &live(&["a"])), []);
    assert_eq!(planned(&[free(1)], &[]), []);
}

#[test]
fn a_difference_of_one_moves_nothing_and_two_moves_one() {
    let mut placements = vec![held(1, "a"), held(2, "a"), held(3, "b")];
    assert_eq!(planned(&placements, &live(&["a", "b"])), []);
    placements.push(held(4, "a"));
    assert_eq!(
        planned(&placements, &live(&["a", "b"])),
        [hand_over(4, "a", "b")]
    );
    assert_eq!(
        plan(&placements, &live(&["a", "b"]), &BTreeMap::new(), false),
        []
    );
}

#[test]
fn a_member_that_comes_gets_its_share_and_then_there_is_rest() {
    let placements: Vec<GatewayPlacement> = (0..6)
        .map(|n| held(n, if n % 2 == 0 { "a" } else { "b" }))
        .collect();
    let candidates = live(&["a", "b", "c"]);
    let moves = planned(&placements, &candidates);
    assert_eq!(moves, [hand_over(5, "b", "c"), hand_over(4, "a", "c")]);
    // No further moves are planned while these are pending.
    let moving = [(GatewayId(5), owner("c")), (GatewayId(4), owner("c"))].into();
    assert_eq!(plan(&placements, &candidates, &moving, true), []);
    // Once released, they go to their intended target regardless of load.
    let mut given = placements;
    given[4] = free(4);
    let now = plan(&given, &candidates, &moving, true);
    assert_eq!(now, [assign(4, "c")]);
}

#[test]
fn a_destination_that_died_is_none() {
    let moving = [(GatewayId(1), owner("c"))].into();
    let now = plan(&[free(1)], &live(&["a", "b"]), &moving, true);
    assert_eq!(now, [assign(1, "a")]);
}

#[test]
fn a_draining_member_gives_all_and_gets_nothing() {
    let mut candidates = live(&["a", "b", "c"]);
    candidates[0].draining = true;
    let placements = [
        held(1, "a"),
        held(2, "a"),
        held(3, "b"),
        held(4, "c"),
        free(5),
    ];
    assert_eq!(
        planned(&placements, &candidates),
        [
            assign(5, "b"),
            hand_over(1, "a", "c"),
            hand_over(2, "a", "b")
        ]
    );
    // With no other member, a draining one is better than none.
    assert_eq!(
        planned(&[free(5), held(1, "a")], &candidates[..1]),
        [assign(5, "a")]
    );
}

#[test]
fn another_process_of_a_member_is_another_candidate() {
    let old = GatewayPlacement {
        holding: Holding::Uncertain,
        ..free(1)
    };
    let mut candidates = live(&["a"]);
    candidates[0].owner.incarnation = 2;
    assert_eq!(planned(&[old], &candidates), []);
    let now = planned(&[free(1)], &candidates);
    let PlacementAction::Assign { to, .. } = &now[0] else {
        panic!("{now:?}")
    };
    assert_eq!(to.incarnation, 2);
}

fn placed(name: &str, zone: &str, weight: u32) -> Candidate {
    let zone = zone.to_owned();
    Candidate {
        placement: MemberPlacement { zone, weight },
        ..live(&[name]).remove(0)
    }
}

/// The ownership after all planned actions.
fn after(placements: &[GatewayPlacement], actions: &[PlacementAction]) -> Vec<GatewayPlacement> {
    let mut placements = placements.to_vec();
    for action in actions {
        let (PlacementAction::Assign {
            gateway: which, to, ..
        }
        | PlacementAction::Move {
            gateway: which, to, ..
        }) = action;
        for placement in placements.iter_mut().filter(|s| s.gateway == *which) {
            placement.holding = Holding::Held(to.clone());
        }
    }
    placements
}

fn count(placements: &[GatewayPlacement], name: &str) -> usize {
    let has = |s: &&GatewayPlacement| s.holding == Holding::Held(owner(name));
    placements.iter().filter(has).count()
}

#[test]
fn gateways_are_spread_by_weight() {
    let placements: Vec<GatewayPlacement> = (0..8).map(free).collect();
    let candidates = [placed("a", "", 100), placed("b", "", 300)];
    let then = after(&placements, &planned(&placements, &candidates));
    assert_eq!((count(&then, "a"), count(&then, "b")), (2, 6));
    // With equal weights, exactly two gateways move.
    let even = [placed("a", "", 100), placed("b", "", 100)];
    assert_eq!(planned(&then, &even).len(), 2);
}

#[test]
fn as_few_as_can_be_are_in_one_zone() {
    let candidates = [
        placed("a1", "a", 100),
        placed("a2", "a", 100),
        placed("b1", "b", 100),
        placed("b2", "b", 100),
    ];
    let placements: Vec<GatewayPlacement> = (0..2).map(free).collect();
    let then = after(&placements, &planned(&placements, &candidates));
    assert_eq!((count(&then, "a1"), count(&then, "b1")), (1, 1));
    // The zone b is gone, then back: one of two moves.
    let gone = [held(0, "a1"), free(1)];
    let then = after(&gone, &planned(&gone, &candidates[..2]));
    assert_eq!((count(&then, "a1"), count(&then, "a2")), (1, 1));
    let back = planned(&then, &candidates);
    assert_eq!(back.len(), 1, "{back:?}");
    assert_eq!(planned(&after(&then, &back), &candidates), []);
}

#[test]
fn the_gateways_of_a_dead_zone_go_over_all_others() {
    let placements = [
        held(1, "a1"),
        held(2, "b1"),
        held(3, "b2"),
        free(4),
        free(5),
        free(6),
    ];
    let candidates = [
        placed("a1", "a", 100),
        placed("b1", "b", 100),
        placed("b2", "b", 100),
    ];
    let then = after(&placements, &planned(&placements, &candidates));
    assert_eq!(["a1", "b1", "b2"].map(|m| count(&then, m)), [2, 2, 2]);
}

mod properties {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

    fn members() -> impl Strategy<Value = Vec<Candidate>> {
        let one = (
            prop_oneof![Just(""), Just("x"), Just("y"), Just("z")],
            prop_oneof![Just(100_u32), Just(50), 1..1000_u32],
        );
        prop::collection::vec(one, 1..=NAMES.len()).prop_map(|all| {
            let named = NAMES.iter().zip(all);
            named
                .map(|(name, (zone, weight))| placed(name, zone, weight))
                .collect()
        })
    }

    fn moved(actions: &[PlacementAction]) -> BTreeSet<GatewayId> {
        let of = |a: &PlacementAction| match a {
            PlacementAction::Assign { gateway, .. } | PlacementAction::Move { gateway, .. } => {
                *gateway
            }
        };
        actions.iter().map(of).collect()
    }

    fn settled(gateways: u32, members: &[Candidate]) -> Vec<GatewayPlacement> {
        let placements: Vec<GatewayPlacement> = (0..gateways).map(free).collect();
        let placements = after(&placements, &planned(&placements, members));
        after(&placements, &planned(&placements, members))
    }

    proptest! {
        #[test]
        fn all_are_assigned_in_balance_and_then_there_is_rest(members in members(), gateways in 0..60_u32) {
            let placements = settled(gateways, &members);
            prop_assert_eq!(planned(&placements, &members), []);
            for from in &members {
                for to in &members {
                    let of = |c: &Candidate, more| (count(&placements, &c.owner.member) as u64 + more, u64::from(c.placement.weight));
                    let (n, w) = of(from, 0);
                    let (m, v) = of(to, 1);
                    prop_assert!(n * v <= m * w, "{} has {n} for {w}, {} would have {m} for {v}", from.owner.member, to.owner.member);
                }
            }
        }

        #[test]
        fn a_member_that_goes_moves_nothing_but_its_own(
            all in members(), gateways in 0..60_u32, which in 0..7_usize
        ) {
            let equal: Vec<Candidate> = all.iter().map(|c| placed(&c.owner.member, "", 100)).collect();
            let gone = equal[which % equal.len()].owner.clone();
            let placements = settled(gateways, &equal);
            let rest: Vec<Candidate> = equal.into_iter().filter(|c| c.owner != gone).collect();
            prop_assume!(!rest.is_empty());
            let own: BTreeSet<GatewayId> = placements.iter().filter(|s| s.holding == Holding::Held(gone.clone())).map(|s| s.gateway).collect();
            let without: Vec<GatewayPlacement> = placements.iter().map(|s| if own.contains(&s.gateway) { free(s.gateway.0) } else { s.clone() }).collect();
            let actions = planned(&without, &rest);
            prop_assert_eq!(moved(&actions), own);
            prop_assert_eq!(planned(&after(&without, &actions), &rest), []);
        }

        #[test]
        fn a_member_that_comes_gets_its_share_and_nothing_else_moves(count_before in 1..6_usize, gateways in 0..60_u32) {
            let before = live(&NAMES[..count_before]);
            let all = live(&NAMES[..=count_before]);
            let placements = settled(gateways, &before);
            let actions = planned(&placements, &all);
            let new_member = owner(NAMES[count_before]);
            let to_new_member = |a: &PlacementAction| matches!(a, PlacementAction::Move { to, .. } if *to == new_member);
            prop_assert!(actions.iter().all(to_new_member));
            prop_assert_eq!(actions.len(), gateways as usize / (count_before + 1));
        }
    }
}

#[test]
fn a_gateway_goes_where_its_links_work_and_stays_if_they_work_nowhere() {
    let members = |links: [u8; 3]| {
        let mut all = live(&["a", "b", "c"]);
        for (member, links) in all.iter_mut().zip(links) {
            let lasting = Impairment {
                links,
                ..Impairment::default()
            };
            let recent = lasting;
            let conditions = [1, 2].map(|g| (GatewayId(g), Condition { lasting, recent }));
            member.uplink_health.is_observed = true;
            member.uplink_health.gateways = conditions.into();
        }
        all
    };
    let targets = |placements: &[GatewayPlacement], links, balance| -> Vec<String> {
        let actions = plan(placements, &members(links), &BTreeMap::new(), balance).into_iter();
        let target =
            |(PlacementAction::Assign { to, .. } | PlacementAction::Move { to, .. })| to.member;
        actions.map(target).collect()
    };
    let of_a = [1, 2].map(|gateway| GatewayPlacement {
        holding: Holding::Held(owner("a")),
        ..free(gateway)
    });
    assert_eq!(targets(&of_a, [1, 0, 0], false), ["b", "c"]);
    assert_eq!(targets(&of_a, [1, 1, 0], true), ["c", "c"]);
    assert_eq!(targets(&of_a, [1, 1, 1], false), [""; 0]);
    assert_eq!(targets(&of_a, [0, 1, 1], true), [""; 0]);
    assert_eq!(targets(&[free(1)], [1, 1, 0], false), ["c"]);
    assert_eq!(targets(&[free(1)], [1, 1, 1], false), ["a"]);
}

#[test]
fn nothing_is_balanced_to_a_member_that_still_has_the_fault_that_all_had() {
    let down = Impairment {
        links: 1,
        ..Impairment::default()
    };
    let placements = [held(1, "a"), held(2, "a")];
    let with_faults = |lasting: [Impairment; 2]| {
        let mut members = live(&["a", "b"]);
        for (member, lasting) in members.iter_mut().zip(lasting) {
            let recent = down;
            let conditions = [1, 2].map(|g| (GatewayId(g), Condition { lasting, recent }));
            member.uplink_health.gateways = conditions.into();
        }
        planned(&placements, &members)
    };
    let up = Impairment::default();
    assert_eq!(with_faults([up, down]), []);
    assert_eq!(with_faults([up, up]), [hand_over(2, "a", "b")]);
}

fn shared(placement: GatewayPlacement) -> GatewayPlacement {
    GatewayPlacement {
        siblings: Some(GatewayId(1)),
        ..placement
    }
}

#[test]
fn a_member_without_a_sibling_takes_one_from_a_member_with_two() {
    let mut placements = [held(1, "a"), held(2, "a"), held(3, "b")]
        .map(shared)
        .to_vec();
    placements.push(held(4, "c"));
    let mut members = live(&["a", "b", "c", "d"]);
    members[3].draining = true;
    assert_eq!(planned(&placements, &members), []);
    let moves = spread_siblings(&placements, &members);
    assert_eq!(moves, [hand_over(2, "a", "c")]);
    assert_eq!(spread_siblings(&placements, &members[..2]), []);
    placements[1].sas = 10;
    let moves = spread_siblings(&placements, &members);
    assert_eq!(moves, [hand_over(1, "a", "c")], "the emptier one moves");
}

#[test]
fn no_weight_leaves_a_member_without_a_sibling() {
    let mut members = live(&["a", "b"]);
    members[0].placement.weight *= 5;
    assert_eq!(
        planned(&[free(1), free(2)].map(shared), &members),
        [assign(1, "a"), assign(2, "b")]
    );
    let placements = [held(1, "a"), held(2, "b")];
    assert_eq!(planned(&placements, &members), [hand_over(2, "b", "a")]);
    assert_eq!(planned(&placements.map(shared), &members), []);
}
