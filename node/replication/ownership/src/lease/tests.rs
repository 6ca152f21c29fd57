//! Tests of individual rules; `simulation` tests them together.

mod simulation;

use super::*;

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn at(n: u64) -> BootTime {
    BootTime(ms(n))
}

fn owner(name: &str) -> Owner {
    Owner {
        member: name.into(),
        incarnation: 1,
    }
}

const G1: GatewayId = GatewayId(1);
const G2: GatewayId = GatewayId(2);

/// Round numbers: own leases of a leader end 60 ms after its quorum lease.
fn timing() -> LeaseTiming {
    LeaseTiming {
        grant: ms(150),
        election_timeout_max: ms(30),
        ..LeaseTiming::default()
    }
}

fn grantor(former: Option<&str>) -> Grantor {
    Grantor::new(
        timing(),
        5,
        owner("l"),
        former.map(owner),
        timing().terms(),
        at(1000),
    )
}

fn holder() -> Holder {
    Holder::new(timing(), owner("a"))
}

fn answer(request: &RenewalRequest) -> Grant {
    Grant {
        id: request.id,
        term: 5,
        leader: owner("l"),
        gateways: request.gateways.clone(),
    }
}

#[test]
fn a_grant_counts_from_when_it_was_asked_for() {
    let mut holder = holder();
    let request = holder.request(at(100), vec![(G1, 3)]);
    assert!(!holder.may_act(G1, 3, at(100)));
    holder.granted(&answer(&request)); // whenever that comes
    assert!(holder.may_act(G1, 3, at(249)));
    assert_eq!(holder.remaining(G1, 3, at(200)), ms(50));
    assert!(!holder.may_act(G1, 3, at(250)));
    assert!(!holder.may_act(G1, 2, at(200)), "another epoch");
    assert!(!holder.may_act(G2, 3, at(200)), "another gateway");
}

#[test]
fn answers_out_of_order_shorten_nothing_and_lengthen_nothing() {
    let mut holder = holder();
    let first = holder.request(at(100), vec![(G1, 3)]);
    let second = holder.request(at(140), vec![(G1, 3)]);
    holder.granted(&answer(&second));
    holder.granted(&answer(&first));
    holder.granted(&answer(&second));
    assert_eq!(holder.remaining(G1, 3, at(140)), ms(150));
    let forged = Grant {
        id: 99,
        ..answer(&second)
    };
    holder.granted(&forged);
    assert_eq!(holder.remaining(G1, 3, at(140)), ms(150));
}

#[test]
fn what_was_given_up_does_not_come_back_with_an_answer_under_way() {
    let mut holder = holder();
    let request = holder.request(at(100), vec![(G1, 3)]);
    holder.drop_gateway(G1);
    holder.granted(&answer(&request));
    assert!(!holder.may_act(G1, 3, at(100)));
}

#[test]
fn only_owners_are_granted_what_is_theirs() {
    let mut grantor = grantor(None);
    let request = holder().request(at(0), vec![(G1, 3), (G2, 1)]);
    let epoch_of = |g| (g == G1).then_some(3);
    let grant = grantor
        .grant(&request, at(1001), at(2000), epoch_of)
        .unwrap();
    assert_eq!(grant.gateways, [(G1, 3)]);
    assert_eq!((grant.id, grant.term), (request.id, 5));
    let late = grantor.grant(&request, at(2000), at(2000), epoch_of);
    assert_eq!(late, Err(Denied::NoQuorum));
    grantor.stop();
    let stopped = grantor.grant(&request, at(1002), at(2000), epoch_of);
    assert_eq!(stopped, Err(Denied::Stopped));
    assert!(!grantor.reassign(G1, 3, None, at(9000)));
}

#[test]
fn a_silent_owner_is_waited_for() {
    let mut grantor = grantor(None);
    let a = owner("a");
    // No request in this term, so the previous leader's grant may still be valid.
    assert!(!grantor.reassign(G1, 3, Some(&a), at(1151)));
    let request = holder().request(at(0), vec![(G1, 3)]);
    grantor
        .grant(&request, at(1100), at(2000), |_| Some(3))
        .unwrap();
    assert!(grantor.is_live(&a, at(1200)));
    // 150 ms and 1 %.
    assert!(!grantor.reassign(G1, 3, Some(&a), at(1251)));
    assert!(grantor.reassign(G1, 3, Some(&a), at(1252)));
    assert!(!grantor.is_live(&a, at(1252)));
    // The owner is back, but gets no lease for this gateway until the assignment is settled.
    let grant = |g: &mut Grantor| {
        g.grant(&request, at(1260), at(2000), |_| Some(3))
            .unwrap()
            .gateways
    };
    assert_eq!(grant(&mut grantor), []);
    grantor.settled(G1, 3);
    assert_eq!(grant(&mut grantor), [(G1, 3)]);
}

#[test]
fn the_next_end_is_that_of_who_asked_first() {
    let mut grantor = grantor(None);
    assert_eq!(grantor.next_end(at(1100)), None);
    for (name, asked) in [("b", 1130), ("a", 1100)] {
        let mut request = holder().request(at(asked), Vec::new());
        request.owner = owner(name);
        grantor
            .grant(&request, at(asked), at(2000), |_| None)
            .unwrap();
    }
    let first = grantor.next_end(at(1140)).unwrap();
    assert!(grantor.is_live(&owner("a"), at(1251)) && !grantor.is_live(&owner("a"), first));
    let second = grantor.next_end(first).unwrap();
    assert_eq!(first.until(second), ms(30));
    assert!(!grantor.is_live(&owner("b"), second));
    assert_eq!(grantor.next_end(second), None);
}

#[test]
fn a_process_that_hears_no_answers_is_not_kept_alive_by_its_requests() {
    let mut grantor = grantor(None);
    let mut holder = holder();
    let own = || vec![(G1, 3)];
    let granted = |g: &mut Grantor, request: &RenewalRequest, now| {
        g.grant(request, at(now), at(9000), |_| Some(3)).unwrap()
    };
    let first = granted(&mut grantor, &holder.request(at(1000), own()), 1000);
    assert_eq!(first.gateways, own());
    holder.granted(&first);
    // The answers to these are lost.
    let fresh = holder.request(at(1075), own());
    assert_eq!(granted(&mut grantor, &fresh, 1075).gateways, own());
    let late = granted(&mut grantor, &holder.request(at(1080), own()), 1080);
    assert_eq!(late.gateways, []);
    assert!(!grantor.reassign(G1, 3, Some(&owner("a")), at(1226)));
    assert!(grantor.reassign(G1, 3, Some(&owner("a")), at(1227)));
    grantor.settled(G1, 3);
    // Once it receives responses again, it is granted leases again.
    holder.granted(&late);
    let next = holder.request(at(1230), own());
    assert_eq!(granted(&mut grantor, &next, 1230).gateways, []);
    let refused = granted(&mut grantor, &next, 1230);
    holder.granted(&refused);
    let next = holder.request(at(1240), own());
    assert_eq!(granted(&mut grantor, &next, 1240).gateways, own());
}

#[test]
fn nobody_is_not_waited_for_and_a_former_leader_only_as_long_as_its_own_leases_may_run() {
    let mut bounded = grantor(Some("a"));
    // 60 ms and 1 %.
    assert!(!bounded.reassign(G1, 3, Some(&owner("a")), at(1060)));
    assert!(bounded.reassign(G1, 3, Some(&owner("a")), at(1061)));
    assert!(!bounded.reassign(G2, 3, Some(&owner("b")), at(1061)));
    assert!(bounded.reassign(G2, 3, None, at(1000)));
    // Once it has asked in this term, it is treated like any other owner.
    let mut asked = grantor(Some("a"));
    let request = holder().request(at(0), vec![]);
    asked.grant(&request, at(1001), at(2000), |_| None).unwrap();
    assert!(!asked.reassign(G1, 3, Some(&owner("a")), at(1100)));
}

#[test]
fn a_leaders_own_leases_end_a_known_time_after_its_quorum_lease() {
    let mut holder = holder();
    let own_end = |quorum| timing().own_until(at(quorum));
    assert!(
        at(259) < own_end(200) && own_end(200) < at(260),
        "60 ms without 1 %"
    );
    let before = holder.request(at(150), vec![(G1, 3)]);
    holder.granted(&answer(&before));
    assert!(holder.may_act(G1, 3, at(299)));
    holder.lead(at(200));
    assert!(holder.may_act(G1, 3, at(259)) && !holder.may_act(G1, 3, at(260)));
    let own = holder.request(at(170), vec![(G1, 3)]);
    holder.granted(&answer(&own));
    assert!(!holder.may_act(G1, 3, at(260)));
    holder.lead(at(400));
    let next = holder.request(at(210), vec![(G1, 3)]);
    holder.granted(&answer(&next));
    assert_eq!(holder.remaining(G1, 3, at(210)), ms(150));
    // A late grant to itself must not escape the bound.
    let late = holder.request(at(390), vec![(G1, 3)]);
    holder.follow();
    holder.granted(&answer(&late));
    assert!(!holder.may_act(G1, 3, at(400)));
}

#[test]
fn the_former_leader_is_known_by_its_grants() {
    let mut holder = holder();
    assert_eq!(holder.former_leader(5), None);
    let request = holder.request(at(0), vec![]);
    holder.granted(&answer(&request));
    assert_eq!(holder.former_leader(5), Some(owner("l")));
    assert_eq!(holder.former_leader(6), None, "another may have led since");
}

#[test]
fn processes_of_the_past_are_forgotten() {
    let mut grantor = grantor(None);
    let request = holder().request(at(0), vec![]);
    grantor
        .grant(&request, at(1000), at(2000), |_| None)
        .unwrap();
    grantor.forget(at(1100), |_| false);
    assert_eq!(grantor.live(at(1100)).count(), 1);
    grantor.forget(at(1200), |o| *o == owner("a"));
    assert_eq!(
        grantor.silent_from(&owner("a")),
        at(1000).after(timing().with_drift(ms(150)))
    );
    grantor.forget(at(1200), |_| false);
    assert!(grantor.reassign(G1, 3, Some(&owner("a")), at(1200)));
}

#[test]
fn timings_that_cannot_work_are_refused() {
    assert_eq!(LeaseTiming::default().check(), Ok(()));
    let d = LeaseTiming::default();
    for bad in [
        LeaseTiming { renew: ms(60), ..d },
        LeaseTiming {
            renew: Duration::ZERO,
            ..d
        },
        LeaseTiming {
            drift_ppm: 900_000,
            ..d
        },
        LeaseTiming {
            election_timeout_max: ms(20),
            ..d
        },
        LeaseTiming {
            grant: ms(339),
            ..d
        },
        LeaseTiming {
            election_timeout_max: ms(104),
            ..d
        },
    ] {
        assert!(bad.check().is_err(), "{bad:?}");
    }
    let shortest = LeaseTiming {
        grant: ms(340),
        ..d
    };
    assert_eq!(shortest.check(), Ok(()));
    // The quorum lease ends before the followers' timeout, on any clock within the drift bound.
    assert!(d.quorum_until(at(1000)) < at(1090));
    assert_eq!(BootTime::FOREVER.after(ms(1)), BootTime::FOREVER);
}

#[test]
fn a_cluster_of_one_has_its_lease_for_ever() {
    let nobody = LeaseTerms::default();
    let mut grantor = Grantor::new(LeaseTiming::ALONE, 1, owner("a"), None, nobody, at(5));
    let mut holder = Holder::new(LeaseTiming::ALONE, owner("a"));
    holder.lead(BootTime::FOREVER);
    let request = holder.request(at(10), vec![(G1, 3)]);
    let grant = grantor.grant(&request, at(10), BootTime::FOREVER, |_| Some(3));
    holder.granted(&grant.unwrap());
    let later = BootTime(Duration::from_secs(100 * 365 * 86_400));
    assert!(holder.may_act(G1, 3, later));
    assert!(grantor.is_live(&owner("a"), later));
}

#[test]
fn a_certificate_ends_the_leases_of_one_process_and_no_other() {
    let mut grantor = grantor(Some("former"));
    let request = holder().request(at(0), vec![(G1, 1)]);
    let ask = |grantor: &mut Grantor| grantor.grant(&request, at(1001), at(2000), |_| Some(1));
    ask(&mut grantor).unwrap();
    grantor.set_fenced([owner("a"), owner("former")].into());
    // A request that was under way.
    ask(&mut grantor).unwrap();
    assert_eq!(grantor.live(at(1002)).count(), 0);
    let next = Owner {
        incarnation: 2,
        ..owner("a")
    };
    let mut is_free = |of: Owner| grantor.reassign(G1, 1, Some(&of), at(1002));
    assert!(!is_free(owner("b")), "the dead leader may have granted it");
    assert!(!is_free(next));
    assert!(is_free(owner("a")) && is_free(owner("former")));
}

#[test]
fn a_leader_waits_for_the_lease_of_the_owner_and_not_for_its_own() {
    let slow = LeaseTiming {
        grant: ms(1000),
        election_timeout_max: ms(200),
        ..timing()
    };
    let former = Some(owner("former"));
    let mut grantor = Grantor::new(timing(), 5, owner("l"), former, slow.terms(), at(0));
    let mut holder = Holder::new(slow, owner("a"));
    holder.request(at(0), Vec::new());
    let request = holder.request(at(400), vec![(G1, 3)]);
    let grant = grantor.grant(&request, at(400), at(500), |_| Some(3));
    assert_eq!(grant.unwrap().gateways, [(G1, 3)], "it renews less often");
    for (name, ends) in [("a", 1410), ("unheard", 1010), ("former", 404)] {
        let silent_from = grantor.silent_from(&owner(name));
        assert!((at(ends)..at(ends + 1)).contains(&silent_from), "{name}");
    }
}

#[test]
fn a_lease_follows_distance_and_disks() {
    let suitable = |round_trip, sync, holds_over| {
        timing().suitable_grant(ms(round_trip), ms(sync), holds_over)
    };
    assert_eq!(suitable(1, 5, false), ms(150));
    assert_eq!(suitable(150, 1000, true), ms(250));
    assert_eq!(suitable(30, 100, false), ms(850));
    assert_eq!(suitable(0, 60_000, false), ms(7150));
}

#[test]
fn a_changed_duration_lengthens_no_earlier_request_and_no_request_ends_earlier() {
    let mut holder = holder();
    let short = holder.request(at(0), vec![(G1, 1)]);
    holder.set_duration(ms(1000));
    holder.granted(&answer(&short));
    assert_eq!(holder.remaining(G1, 1, at(0)), ms(150));
    assert_eq!(holder.request(at(100), Vec::new()).lease, ms(1000));
    holder.set_duration(ms(150));
    let later = [200, 1000].map(|now| holder.request(at(now), Vec::new()).lease);
    assert_eq!(later, [ms(900), ms(150)]);
}

#[test]
fn promises_count_only_if_no_vote_hold_has_outlasted_the_owners_protection() {
    let mut holder = holder();
    let request = holder.request(at(0), vec![(G1, 1)]);
    holder.granted(&answer(&request));
    let mut promised_at = |now, vote_held_for, free_since| {
        let promise = crate::Promise {
            lasts: ms(90),
            vote_held_for: ms(vote_held_for),
            free_since: ms(free_since),
        };
        holder.promised(promise, at(now - 5), at(now));
        holder.promised_for(G1, 1, at(now)).as_millis()
    };
    assert_eq!(promised_at(130, 30, 0), 0, "the lease ends at 150");
    assert_eq!(promised_at(135, 10, 0), 84);
    assert_eq!(promised_at(180, 30, 0), 84, "the last promise ends at 219");
    assert_eq!(promised_at(900, 0, 680), 84, "nobody has led since");
    assert_eq!(promised_at(2000, 0, 900), 0, "somebody has");
}
