//! A leader's decisions among three members that do as they are told.

use super::*;
use crate::{lease::LeaseTiming, survey::Verdict};
use evergate_ike::policy::{GatewayConfig, Policy};
use evergate_model::UnixMillis;
use evergate_state::{Entry, Outcome};

const ALL: [&str; 3] = ["a", "b", "c"];
const STEP: Duration = Duration::from_millis(10);
const HOLDOVER: Duration = Duration::from_secs(20);

fn owner(member: &str) -> Owner {
    Owner {
        member: member.to_owned(),
        incarnation: 1,
    }
}

struct Scene {
    state: State,
    leadership: Leadership,
    now: BootTime,
    fenced: BTreeSet<Owner>,
}

impl Scene {
    /// Three gateways that nobody has yet, and member `a` as the leader.
    fn new(rebalance: bool) -> Self {
        let timing = LeaseTiming::default();
        let now = BootTime(Duration::from_secs(1));
        let grantor = Grantor::new(timing, 1, owner("a"), None, timing.terms(), now);
        let settings = LeaderSettings {
            contact: timing.renew,
            rebalance,
            holdover: HOLDOVER,
        };
        let mut scene = Self {
            state: State::new(),
            leadership: Leadership::new(grantor, settings, now),
            now,
            fenced: BTreeSet::new(),
        };
        let gateway = |n: u32| GatewayConfig {
            id: GatewayId(n),
            name: format!("g{n}"),
            outer: Vec::new(),
            inner: Vec::new(),
            forwarded: None,
            hook: None,
            shared: false,
        };
        let mut policy = Policy::default();
        policy.gateways.extend((1..=3).map(gateway));
        scene.commit(Command::unguarded_policy(0, policy.into()));
        for Owner {
            member,
            incarnation,
        } in ALL.map(owner)
        {
            scene.commit(Command::RegisterMember {
                member,
                incarnation,
            });
        }
        scene
    }

    /// The same when each member has a gateway.
    fn settled(rebalance: bool) -> Self {
        let mut scene = Self::new(rebalance);
        assert_eq!(scene.run(1000, &ALL), [1, 1, 1]);
        scene
    }

    fn commit(&mut self, command: Command) {
        let at = UnixMillis(0);
        let commands = vec![command];
        let outcomes = self.state.apply(&Entry { at, commands });
        assert!(!matches!(outcomes[0], Outcome::Refused(_)), "{outcomes:?}");
    }

    fn assign(&mut self, gateway: GatewayId, expected_epoch: u32, to: Owner) {
        self.commit(Command::AssignGateway {
            gateway,
            member: to.member,
            incarnation: to.incarnation,
            expected_epoch,
        });
    }

    fn renew(&mut self, member: &str) -> Renewal {
        let owner = owner(member);
        let epoch_of = |gateway| self.state.epoch_of(gateway, &owner);
        let ids = self.state.policy().gateway_ids().into_iter();
        let request = RenewalRequest {
            id: 0,
            owner: owner.clone(),
            gateways: ids.filter_map(|id| Some((id, epoch_of(id)?))).collect(),
            unheard: Duration::ZERO,
            lease: LeaseTiming::default().grant,
        };
        let health = UplinkHealth {
            is_observed: true,
            ..UplinkHealth::default()
        };
        let asked = (&request, health);
        let renewal = self
            .leadership
            .renew(asked, self.now, BootTime::FOREVER, epoch_of);
        renewal.unwrap()
    }

    /// Reports a member's verdict on the third gateway.
    fn report(&mut self, member: &str, verdict: Option<Verdict>) {
        let verdicts = Verdicts::from_iter(verdict.map(|verdict| (GatewayId(3), verdict)));
        self.leadership.report(&owner(member), verdicts);
    }

    fn decide(&mut self) -> Vec<PlacementAction> {
        self.leadership
            .decide(&self.state, ALL.len(), self.fenced.clone(), self.now)
    }

    /// Lets time pass in which these members are heard, and returns how many gateways each has.
    fn run(&mut self, millis: u64, heard: &[&str]) -> [usize; 3] {
        let end = self.now.after(Duration::from_millis(millis));
        while self.now < end {
            for member in heard {
                for HandOver { gateway, epoch, to } in self.renew(member).hand_over {
                    self.assign(gateway, epoch, to);
                }
            }
            for action in self.decide() {
                if let PlacementAction::Assign { gateway, epoch, to } = action {
                    self.assign(gateway, epoch, to);
                    self.leadership.assigned(gateway, epoch, true);
                }
            }
            self.now = self.now.after(STEP);
        }
        ALL.map(|member| self.state.gateways_of(member))
    }
}

#[test]
fn first_assignments_wait_a_while_for_a_member_that_is_missing() {
    let mut scene = Scene::new(true);
    assert_eq!(scene.run(1990, &["a", "b"]), [0, 0, 0]);
    assert_eq!(scene.run(30, &["a", "b"]), [2, 1, 0]);
}

#[test]
fn a_silent_owner_keeps_its_gateway_for_its_lease_unless_it_is_fenced() {
    let mut scene = Scene::settled(true);
    assert_eq!(scene.run(340, &["a", "b"])[2], 1);
    assert_eq!(scene.run(20, &["a", "b"])[2], 0);
    scene.fenced.insert(owner("b"));
    assert_eq!(scene.run(10, &["a"]), [3, 0, 0]);
}

#[test]
fn an_assignment_of_unknown_outcome_is_repeated_and_its_old_epoch_is_never_granted() {
    let mut scene = Scene::settled(true);
    scene.run(340, &["a", "b"]);
    scene.now = scene.now.after(STEP * 2);
    let begun = scene.decide();
    let [PlacementAction::Assign { gateway, epoch, .. }] = begun[..] else {
        panic!("{begun:?}");
    };
    assert_eq!(scene.decide(), [], "it is being committed");
    scene.leadership.assigned(gateway, epoch, false);
    assert_eq!(scene.decide(), begun);
    assert_eq!(scene.renew("c").grant.gateways, []);
}

#[test]
fn a_member_that_returns_gets_its_share_unless_rebalancing_is_off() {
    for rebalance in [true, false] {
        let mut scene = Scene::settled(rebalance);
        scene.run(1000, &["a", "b"]);
        assert_eq!(scene.run(5000, &ALL)[2], usize::from(rebalance));
    }
}

#[test]
fn a_member_that_flaps_gets_gateways_only_after_a_while_or_as_the_last_one() {
    let flapped = || {
        let mut scene = Scene::settled(true);
        let shares = [(); 3].map(|()| {
            scene.run(2000, &["a", "b"]);
            scene.run(4000, &ALL)[2]
        });
        assert_eq!(shares, [1, 0, 0]);
        scene
    };
    let mut scene = flapped();
    assert_eq!(scene.run(115_000, &ALL)[2], 0);
    assert_eq!(scene.run(2000, &ALL), [1, 1, 1]);
    let mut scene = flapped();
    scene.leadership.leave(owner("a"));
    assert_eq!(scene.run(1000, &["a", "c"]), [0, 0, 3]);
}

#[test]
fn an_operators_move_lasts_and_needs_a_live_member() {
    let mut scene = Scene::settled(true);
    for n in 1..=3 {
        let moved = scene
            .leadership
            .move_to(&scene.state, GatewayId(n), "b", scene.now);
        assert_eq!(moved, Ok(1));
    }
    assert_eq!(scene.run(10_000, &ALL), [0, 3, 0]);
    scene.run(1000, &["a", "b"]);
    let moved = scene
        .leadership
        .move_to(&scene.state, GatewayId(1), "c", scene.now);
    assert_eq!(moved, Err(MoveRefusal::Down));
}

#[test]
fn after_an_outage_a_silent_owner_keeps_its_gateway_for_a_while() {
    let mut scene = Scene::settled(false);
    scene.leadership.await_owners(scene.now);
    assert_eq!(scene.run(2900, &["a", "b"]), [1, 1, 1]);
    assert_eq!(scene.run(200, &["a", "b"])[2], 0);
}

#[test]
fn a_silent_owner_with_a_promise_keeps_its_gateway_unless_it_is_fenced() {
    let mut scene = Scene::settled(false);
    scene.leadership.set_promised(["c".to_owned()].into());
    assert_eq!(scene.run(1000, &["a", "b"]), [1, 1, 1]);
    scene.fenced.insert(owner("c"));
    assert_eq!(scene.run(20, &["a", "b"])[2], 0);
}

#[test]
fn a_member_that_returns_gets_a_sibling_although_nothing_is_rebalanced() {
    let mut scene = Scene::settled(false);
    let mut policy = Policy::clone(scene.state.policy());
    for gateway in &mut policy.gateways {
        (gateway.outer, gateway.shared) = (vec!["192.0.2.2/32".parse().unwrap()], true);
    }
    scene.commit(Command::unguarded_policy(
        scene.state.policy_version(),
        policy.into(),
    ));
    assert_eq!(scene.run(5000, &ALL[..2])[2], 0);
    assert_eq!(scene.run(5000, &ALL), [1, 1, 1]);
}

#[test]
fn a_new_sibling_is_rebalanced_once_it_has_an_owner() {
    let sibling = |holding| GatewayPlacement {
        gateway: GatewayId(1),
        epoch: 1,
        holding,
        siblings: Some(GatewayId(1)),
        sas: 0,
    };
    let mut rebalancing = Rebalancing::default();
    let rounds = [Holding::Free, Holding::Uncertain, Holding::Held(owner("a"))];
    let may_move = rounds.map(|holding| rebalancing.note_siblings(&[sibling(holding)]));
    assert_eq!(
        (may_move, rebalancing.pending),
        ([false, false, true], true)
    );
}

#[test]
fn an_idle_leader_decides_again_when_the_first_lease_could_end() {
    let mut scene = Scene::settled(true);
    let since = scene.now;
    assert_eq!(scene.leadership.idle_pause(since.after(STEP), since), None);
    assert!(scene.decide().is_empty());
    let end = since.after(scene.leadership.idle_pause(since, since).unwrap());
    let early = BootTime(end.0 - GRAIN * 2);
    assert!(scene.leadership.is_live(&owner("b"), early));
    assert!(!scene.leadership.is_live(&owner("b"), end));
    scene.now = end;
    scene.renew("a");
    scene.decide();
    assert_eq!(scene.leadership.idle_pause(end, end), None);
}

/// A settled cluster in which `a` and `b` have these verdicts on the gateway of `c`.
fn surveyed(verdicts: [Option<Verdict>; 2]) -> Scene {
    let mut scene = Scene::settled(true);
    for (member, verdict) in ALL.into_iter().zip(verdicts) {
        scene.report(member, verdict);
    }
    scene
}

#[test]
fn a_survey_begins_within_the_lease_and_is_awaited_for_a_while() {
    let mut scene = surveyed([None, None]);
    scene.run(150, &["a", "b"]);
    assert_eq!(scene.renew("a").contested.0, Some([].into()));
    scene.run(50, &["a", "b"]);
    assert_eq!(scene.renew("a").contested.0, Some([GatewayId(3)].into()));
    assert_eq!(scene.run(3000, &["a", "b"]), [1, 1, 1]);
    assert_eq!(scene.run(300, &["a", "b"]), [2, 1, 0]);
}

#[test]
fn a_member_that_abstains_gets_a_gateway_only_when_its_owner_cannot_be_in_holdover() {
    let mut scene = surveyed([Some(Verdict::Abstain); 2]);
    assert_eq!(scene.run(20_000, &["a", "b"]), [1, 1, 1]);
    let moved = scene
        .leadership
        .move_to(&scene.state, GatewayId(3), "a", scene.now);
    assert_eq!(moved, Err(MoveRefusal::Unfit));
    assert_eq!(scene.run(400, &["a", "b"]), [2, 1, 0]);

    let mut scene = surveyed([Some(Verdict::Abstain); 2]);
    scene.fenced.insert(owner("c"));
    assert_eq!(scene.run(10, &["a", "b"]), [2, 1, 0]);
}

#[test]
fn being_able_to_serve_outranks_a_drain_and_a_requested_move() {
    let mut scene = surveyed([None, None]);
    scene.commit(Command::SetDraining {
        member: "b".into(),
        draining: true,
    });
    assert_eq!(scene.run(100, &ALL), [2, 0, 1]);
    let gateway = GatewayId(3);
    scene
        .leadership
        .move_to(&scene.state, gateway, "a", scene.now)
        .unwrap();
    scene.report("a", Some(Verdict::Abstain));
    scene.report("b", Some(Verdict::Serve));
    assert_eq!(scene.run(400, &["a", "b"]), [2, 1, 0]);
}

#[test]
fn a_survey_that_may_be_older_than_the_owners_silence_is_made_again() {
    let first_report = surveyed([Some(Verdict::Serve); 2]);
    let mut heard_since = surveyed([None, None]);
    heard_since.report("a", Some(Verdict::Serve));
    heard_since.run(10, &ALL);
    for mut scene in [first_report, heard_since] {
        assert_eq!(scene.run(400, &["a", "b"]), [1, 1, 1]);
        assert_eq!(scene.renew("a").contested.0, Some([].into()));
        scene.report("a", None);
        assert_eq!(scene.renew("a").contested.0, Some([GatewayId(3)].into()));
        scene.report("a", Some(Verdict::Serve));
        assert_eq!(scene.run(10, &["a", "b"]), [2, 1, 0]);
    }
}
