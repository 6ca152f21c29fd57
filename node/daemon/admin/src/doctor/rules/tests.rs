use super::*;

fn well(applied: u64) -> MemberReport {
    MemberReport {
        report: Ok(Examination {
            unix_ms: 10_000,
            leader: "m1".into(),
            applied,
            lease_ms: 350,
            remaining_ms: None,
            free_bytes: 10 << 30,
            total_bytes: 20 << 30,
            ..Examination::default()
        }),
        local_ms: 10_010,
    }
}

/// Three members, and a gateway owned by `m1`.
fn cluster() -> ClusterFacts {
    let names = || ["m1", "m2", "m3"].map(str::to_owned);
    let mut members: BTreeMap<String, MemberReport> =
        names().into_iter().map(|n| (n, well(5_000))).collect();
    change(&mut members, "m1", |told| {
        told.addresses = vec!["192.0.2.2".into()]
    });
    ClusterFacts {
        asked: "m1".into(),
        voters: names().into(),
        returning: BTreeSet::new(),
        stopped: BTreeSet::new(),
        members,
        gateways: vec![OwnedGateway {
            name: "east".into(),
            owner: Some("m1".into()),
            addresses: vec!["192.0.2.2".into()],
            shared: vec![],
        }],
        draining: vec![],
        zones: BTreeMap::new(),
        abilities: names()
            .into_iter()
            .map(|n| (n, MemberCapabilities::ALL))
            .collect(),
        first_keys: names().into_iter().map(|n| (n, KeyId([1; 8]))).collect(),
        is_detached: false,
        on_two_paths: BTreeSet::new(),
        watches_for_successor: ["east".into()].into(),
        relies_on_promises: true,
        shared: vec![],
    }
}

fn change(
    members: &mut BTreeMap<String, MemberReport>,
    name: &str,
    how: impl FnOnce(&mut Examination),
) {
    how(members.get_mut(name).unwrap().report.as_mut().unwrap());
}

/// Returns the subject, member and text of each finding, but for those on redundancy.
fn found(facts: &ClusterFacts) -> Vec<(String, String, String)> {
    let all = judge(facts)
        .into_iter()
        .filter(|f| f.subject != "redundancy");
    all.map(|f| (f.subject, f.member, f.text)).collect()
}

fn only(facts: &ClusterFacts, subject: &str, member: &str, text: &str) {
    let all = found(facts);
    let this = all
        .iter()
        .any(|(s, m, t)| s == subject && m == member && t.contains(text));
    assert!(this && all.len() == 1, "{all:?}");
}

#[test]
fn a_leaders_renewals_are_judged_by_its_own_shorter_lease() {
    let mut facts = cluster();
    change(&mut facts.members, "m1", |told| {
        told.remaining_ms = Some(90);
        told.own_lease_limit_ms = Some(150);
    });
    assert_eq!(found(&facts), []);
}

#[test]
fn leases_that_differ_are_reported() {
    let mut facts = cluster();
    change(&mut facts.members, "m2", |told| told.lease_ms = 150);
    only(&facts, "lease", "", "m1 350 ms, m2 150 ms, m3 350 ms");
}

#[test]
fn a_shared_address_belongs_on_all_members_and_each_needs_a_gateway() {
    let address = || vec!["192.0.2.2".to_owned()];
    let sibling = |owner: &str| OwnedGateway {
        name: format!("of-{owner}"),
        owner: Some(owner.into()),
        addresses: address(),
        shared: address(),
    };
    let mut facts = cluster();
    facts.gateways = vec![sibling("m1"), sibling("m2")];
    for name in ["m2", "m3"] {
        change(&mut facts.members, name, |told| told.addresses = address());
    }
    only(&facts, "relay", "m3", "owns none of its gateways");
    facts.gateways.push(sibling("m3"));
    assert_eq!(found(&facts), []);
    change(&mut facts.members, "m2", |told| told.addresses.clear());
    only(&facts, "address", "m2", "missing from the interfaces");
}

#[test]
fn nothing_is_wrong_with_a_cluster_that_is_well() {
    assert_eq!(found(&cluster()), []);
}

#[test]
fn each_thing_that_is_wrong_is_said_by_itself() {
    let with = |name: &str, how: fn(&mut Examination)| {
        let mut facts = cluster();
        change(&mut facts.members, name, how);
        facts
    };
    only(
        &with("m2", |t| t.unix_ms += 7_300),
        "clock",
        "m2",
        "7.2 s ahead of that of m1",
    );
    only(
        &with("m1", |t| t.remaining_ms = Some(90)),
        "lease",
        "m1",
        "only 90 ms",
    );
    only(
        &with("m1", |t| t.remaining_ms = Some(0)),
        "lease",
        "m1",
        "no lease",
    );
    only(
        &with("m3", |t| t.applied -= 2_000),
        "replication",
        "m3",
        "log entries behind",
    );
    only(
        &with("m2", |t| t.addresses = vec!["192.0.2.2".into()]),
        "address",
        "m2",
        "is on interfaces of m2",
    );
    only(
        &with("m1", |t| t.addresses.clear()),
        "address",
        "m1",
        "missing from the interfaces",
    );
    only(
        &with("m2", |t| t.kernel = vec!["a rule is missing".into()]),
        "kernel",
        "m2",
        "a rule is missing",
    );
    only(
        &with("m2", |t| t.cut_off = vec!["10.9.0.0/24".into()]),
        "network",
        "m2",
        "10.9.0.0/24",
    );
    only(
        &with("m2", |t| t.free_bytes = 5 << 20),
        "disk",
        "m2",
        "5 MiB",
    );
    only(
        &with("m2", |t| t.certificate_ends_ms = t.unix_ms + 1000),
        "certificate",
        "m2",
        "expires in 0 hours",
    );
    only(
        &with("m2", |t| t.certificate_ends_ms = 1),
        "certificate",
        "m2",
        "expired",
    );
    only(
        &with("m2", |t| t.failure = "disk full".into()),
        "failure",
        "m2",
        "disk full",
    );
    only(
        &with("m2", |t| t.leader = "m2".into()),
        "quorum",
        "m1",
        "disagree about the leader: m1, m2",
    );
    only(
        &with("m2", |t| t.leader.clear()),
        "quorum",
        "m2",
        "knows no leader",
    );
}

#[test]
fn what_is_replicated_tells_of_more() {
    let mut facts = cluster();
    facts.gateways[0].owner = None;
    change(&mut facts.members, "m1", |t| t.addresses.clear());
    only(&facts, "gateway", "", "gateway east has no owner");
    let mut facts = cluster();
    facts.first_keys.insert("m2".into(), KeyId([2; 8]));
    only(&facts, "keys", "", "differ in their first cluster key");
    let mut facts = cluster();
    facts.abilities.insert(
        "m3".into(),
        MemberCapabilities::ALL.without(MemberCapabilities::TCP),
    );
    only(&facts, "abilities", "m3", "TCP");
    let mut facts = cluster();
    facts.draining.push("m2".into());
    only(&facts, "placement", "m2", "drained");
    let mut facts = cluster();
    let text = "nobody uses it".to_owned();
    facts
        .shared
        .push((Subject::Policy, Severity::Warning, text));
    only(&facts, "policy", "", "nobody uses it");
    let mut facts = cluster();
    change(&mut facts.members, "m2", |t| {
        let text = "nobody reaches it".to_owned();
        let subject = "link".to_owned();
        t.findings = vec![Finding {
            subject,
            text,
            ..Finding::default()
        }];
    });
    only(&facts, "link", "m2", "nobody reaches it");
}

#[test]
fn lost_members_are_counted() {
    let mut facts = cluster();
    let silent = || MemberReport {
        report: Err(AdminError::Unavailable("connection refused".into())),
        local_ms: 0,
    };
    facts.returning.insert("m2".into());
    let said = found(&facts);
    assert!(
        said.len() == 2
            && said
                .iter()
                .any(|(_, m, t)| m == "m2" && t.contains("is catching up")),
        "{said:?}"
    );
    facts.returning.clear();
    facts.members.insert("m2".into(), silent());
    let said = found(&facts);
    assert!(
        said.len() == 2 && said[1].2.contains("one more failure"),
        "{said:?}"
    );
    facts.members.insert("m3".into(), silent());
    let said = found(&facts);
    assert!(
        said.len() == 4
            && said[3].2.contains("this member is isolated")
            && said
                .iter()
                .any(|(_, _, t)| t.contains("2 of 3 voters do not answer")),
        "{said:?}"
    );
    facts.members.insert("m3".into(), well(5_000));
    facts.gateways[0].owner = Some("m2".into());
    change(&mut facts.members, "m1", |t| t.addresses.clear());
    assert!(
        found(&facts)
            .iter()
            .any(|(_, m, t)| m == "m2" && t.contains("which does not answer"))
    );
}

/// Returns what is named as a single point of failure.
fn single_failures(facts: &ClusterFacts) -> Vec<String> {
    let named = |f: Finding| {
        let (failure, _) = f
            .text
            .strip_prefix("the failure of ")?
            .split_once(" would")?;
        Some(failure.to_owned())
    };
    judge(facts).into_iter().filter_map(named).collect()
}

#[test]
fn the_loss_of_the_majority_stops_only_gateways_without_holdover() {
    let mut facts = cluster();
    assert!(judge(&facts)[0].text.starts_with("no single failure"));
    facts.watches_for_successor.clear();
    assert_eq!(single_failures(&facts), ["the network between members"]);
    facts.on_two_paths.insert("m2".into());
    assert_eq!(single_failures(&facts), [""; 0]);
    let silent = crate::doctor::progress::silent_voter("m3");
    change(&mut facts.members, "m1", |t| {
        t.findings = vec![Subject::Quorum.finding(Severity::Warning, silent)]
    });
    assert_eq!(single_failures(&facts), ["m1", "m2"]);
    facts.watches_for_successor.insert("east".into());
    assert_eq!(single_failures(&facts), ["m1"]);
}

#[test]
fn a_zone_with_the_majority_stops_its_own_gateways_and_those_without_holdover() {
    let mut facts = cluster();
    let zone = |names: [&str; 2]| BTreeMap::from([("a".into(), names.map(String::from).into())]);
    facts.on_two_paths.insert("m2".into());
    facts.zones = zone(["m1", "m2"]);
    assert_eq!(single_failures(&facts), ["zone a"]);
    let points = single_points_of_failure(&facts);
    assert_eq!([&points[0].kind, &points[0].name], ["zone", "a"]);
    facts.zones = zone(["m2", "m3"]);
    assert_eq!(single_failures(&facts), [""; 0]);
    assert_eq!(judge(&facts)[0].remedy, "");
    facts.watches_for_successor.clear();
    assert_eq!(single_failures(&facts), ["zone a"]);
    assert!(judge(&facts)[0].remedy.contains("zones"));
}

#[test]
fn an_owner_needs_a_successor_that_is_fit() {
    let mut facts = cluster();
    for (name, subject) in [("m2", Subject::Link), ("m3", Subject::Workers)] {
        assert_eq!(single_failures(&facts), [""; 0]);
        change(&mut facts.members, name, |t| {
            t.findings = vec![subject.finding(Severity::Error, String::new())]
        });
    }
    assert_eq!(single_failures(&facts), ["m1"]);
}

#[test]
fn an_arbiter_counts_as_a_voter_but_not_as_a_successor() {
    let mut facts = cluster();
    facts.members.remove("m3");
    assert_eq!(found(&facts), []);
    assert_eq!(single_failures(&facts), [""; 0]);
    change(&mut facts.members, "m2", |t| t.failure = "disk full".into());
    assert_eq!(single_failures(&facts), ["m1"]);
    facts.watches_for_successor.clear();
    assert_eq!(single_failures(&facts)[..2], ["m1", "m3"]);
}

#[test]
fn a_routed_gateway_needs_only_its_owner_if_that_is_one_of_two_voters() {
    let mut facts = cluster();
    facts.members.remove("m3");
    facts.voters.remove("m3");
    facts.watches_for_successor.clear();
    assert_eq!(single_failures(&facts), ["m1"]);
    facts.relies_on_promises = false;
    assert_eq!(single_failures(&facts).len(), 3);
}

#[test]
fn a_setting_that_only_one_host_has_is_reported() {
    let mut facts = cluster();
    for name in ["m1", "m2", "m3"] {
        change(&mut facts.members, name, |told| {
            let values = &mut told.shared_settings.get_or_insert_default().values;
            values.insert("cluster.lease".into(), "'2s'".into());
            values.extend((name == "m2").then(|| ("dataplane.mtu".into(), "1300".into())));
        });
    }
    only(
        &facts,
        "file",
        "",
        "dataplane.mtu differs between the files of m1, m3 and of m2",
    );
}
