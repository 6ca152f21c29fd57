//! Objects beside the operator's entries, and the guards that both meet.

use super::*;

#[test]
fn each_side_replaces_only_its_own_entries() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1), site("b", 2)]);
    cluster.apply_file(&own_tables("x", 9)).unwrap();
    assert_eq!(cluster.names(CONNECTIONS), "a b x");
    cluster.reconcile(&[site("b", 2), site("c", 3)]);
    assert_eq!(cluster.names(CONNECTIONS), "b x c");
    assert_eq!(cluster.names(PolicyTable::Secrets), "psk/b x psk/c");
    let before = cluster.policy();
    cluster.reconcile(&[site("b", 2), site("c", 3)]);
    assert!(Arc::ptr_eq(&before, &cluster.policy()));
    cluster.apply_file("[connections]\n[secrets]").unwrap();
    assert_eq!(cluster.names(CONNECTIONS), "b c");
}

#[test]
fn every_table_has_entries_of_both_sides() {
    let text = "retransmit.tries = 3\nalgorithms.profile = 'rfc8247'\nalerts.webhook = 'https://a.test'\n\
        gateways.g.outer = ['192.0.2.2/24']\ninterfaces.i = {}\npools.p.addrs = '10.99.0.0/24'\n\
        secrets.s.secret = 'k'\nppks.k = { ids = ['k'], secret = 'k' }\nusers.u = {}\n\
        radius.r = { servers = ['::1'], secret = 'k' }\nacme.a = { names = ['a.test'], accept_terms = true }\n\
        access.r = { everybody = true, to = ['10.1.0.0/24'] }\nconnections.c = {}";
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1)]);
    let with_a = |text: &str| text.replace("connections.c = {}", "connections.c.remote.id = 'c'");
    cluster.apply_file(&with_a(text)).unwrap();
    let before = cluster.policy();
    assert_eq!(cluster.reconcile(&[site("a", 1)]), BTreeMap::new());
    assert_eq!(cluster.policy(), before);
    // All of them can be the controller's too.
    let cluster = Cluster::new();
    assert_eq!(
        cluster.reconcile(&[config_map("all", text)]),
        BTreeMap::new()
    );
    let before = cluster.policy();
    let named = PolicyTable::ALL.iter().filter(|table| table.has_names());
    let empty = String::from_iter(named.map(|table| format!("[{}]\n", table.key())));
    cluster.apply_file(&empty).unwrap();
    assert!(cluster.apply_file("[retransmit]").is_err());
    assert!(cluster.reconcile(&[config_map("all", "[broken")])[&0].fell_back);
    assert_eq!(cluster.policy(), before);
}

#[test]
fn an_object_cannot_take_the_name_the_network_or_the_identity_of_the_operators_site() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1)]);
    cluster.apply_file(&own_tables("x", 9)).unwrap();
    let thief = user("thief", "x.test", "there");
    let rejections = cluster.reconcile(&[site("x", 7), site("y", 9), thief, site("z", 8)]);
    assert!(rejections[&0].reason.contains("belongs to the operator"));
    assert!(rejections[&1].reason.contains("cannot be told apart"));
    assert!(rejections[&2].reason.contains("identity of a site"));
    assert_eq!(cluster.names(CONNECTIONS), "x z");
}

#[test]
fn the_operator_can_only_disable_a_managed_entry_and_that_lasts() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1), site("b", 2)]);
    let moved = |policy: &mut Policy| {
        let first = policy.connections.remove(0);
        policy.connections.push(first);
    };
    for refused in [
        cluster.edit(|policy| policy.connections[1].encap = true),
        cluster.edit(|policy| drop(policy.secrets.remove(1))),
        cluster.edit(moved),
        cluster.apply_file(&own_tables("b", 3)),
    ] {
        std::assert_matches!(refused, Err(Refused::Managed { .. }));
    }
    let switch = |disabled| cluster.edit(|policy| policy.connections[0].disabled = disabled);
    switch(true).unwrap();
    let invalid = connection("a", json!({ "dpdDelay": "soon" }), None);
    for sources in [[site("a", 3)], [invalid], [site("a", 1)]] {
        cluster.reconcile(&sources);
        assert_ne!(
            cluster.policy().is_disabled("connections", "a"),
            Some(false)
        );
    }
    switch(false).unwrap();
    cluster.reconcile(&[site("a", 1)]);
    assert!(!cluster.policy().connections[0].disabled);
    cluster.reconcile(&[connection("a", json!({ "disabled": true }), None)]);
    assert!(switch(false).is_err());
}

#[test]
fn an_objects_first_hook_that_cannot_run_needs_force() {
    let cluster = Cluster::new();
    let hooked = || config_map("m", "[connections.m.children.n]\nupdown = '/bin/true'");
    let rejections = cluster.reconcile(&[site("a", 1), hooked()]);
    assert!(rejections.len() == 1 && rejections[&1].reason.contains("hooks are off"));
    assert_eq!(cluster.names(CONNECTIONS), "a");
    assert_eq!(
        cluster.reconcile(&[site("a", 1), forced(hooked())]),
        BTreeMap::new()
    );
    assert!(cluster.policy().has_hooks());
}

#[test]
fn an_object_cannot_take_what_a_trial_has_removed_or_a_user_of_the_api() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1)]);
    cluster.apply_file(&own_tables("x", 9)).unwrap();
    let mut without = Policy::clone(&cluster.policy());
    without.connections.remove(1);
    let on_trial = Change {
        confirm_within: Some(Duration::from_secs(60)),
        ..cluster.change(without, Origin::Edit)
    };
    cluster.pass(on_trial, false).unwrap();
    let carol = UserChange {
        name: "carol".to_owned(),
        before: None,
        after: Some(User::default()),
        expiry: None,
    };
    let admitted = admit_user(&*cluster.state.borrow(), carol, UnixMillis(0)).unwrap();
    cluster.commit(vec![admitted.into_parts().0]);
    let sources = [
        site("x", 7),
        site("y", 9),
        user("carol", "carol", "there"),
        site("b", 2),
    ];
    let rejections = cluster.reconcile(&sources);
    assert_eq!(Vec::from_iter(rejections.keys()), [&0, &1, &2]);
}

#[test]
fn an_earlier_export_brings_no_deleted_object_back() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1), site("b", 2)]);
    cluster.reconcile(&[site("a", 1)]);
    let refused = cluster.apply_file(&own_tables("b", 2)).unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("VpnConnection b no longer defines")
    );
}

#[test]
fn a_second_key_for_a_site_is_refused_whatever_else_changes() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("b", 2), site("f", 3)]);
    let second = || {
        config_map(
            "m",
            "[secrets.q]\nids = ['b.test', '0.0.0.0']\nsecret = 'another'",
        )
    };
    let rejections = cluster.reconcile(&[second(), site("b", 2)]);
    assert!(rejections[&0].reason.contains("evergate.io/force"));
    assert_eq!(cluster.names(PolicyTable::Secrets), "psk/b");
}

#[test]
fn no_object_takes_a_site_that_is_offline_unless_it_is_forced() {
    let own = own_tables("m", 1).replace("secrets/there/psk", "of m");
    let first = "[connections.first]\nremote.id = 'first.test'\n";
    let former = first.to_owned() + &own;
    for taking in [
        former.replace("['m.test']", "['m.test', 'b.test', '0.0.0.0']"),
        format!("{former}[secrets.q]\nids = ['b.test', '%any']\nsecret = 'another'"),
        former.replace("first.test", "b.test"),
        format!("{former}[connections.anybody]"),
    ] {
        let cluster = Cluster::new();
        cluster.reconcile(&[config_map("m", &former), site("b", 2)]);
        // That the site changes in the same round is no consent.
        let rejections = cluster.reconcile(&[config_map("m", &taking), site("b", 3)]);
        assert_eq!(Vec::from_iter(rejections.keys()), [&0], "{taking}");
        assert!(rejections[&0].reason.contains("evergate.io/force"));
        let sources = [forced(config_map("m", &taking)), site("b", 3)];
        assert_eq!(cluster.reconcile(&sources), BTreeMap::new());
    }
}

#[test]
fn a_site_may_trade_the_key_of_its_group_for_its_own() {
    let cluster = Cluster::new();
    let group = || config_map("m", "[secrets.group]\nids = ['*.test']\nsecret = 'of all'");
    let keyless = connection("b", json!({ "remote": { "id": "b.test" } }), None);
    cluster.reconcile(&[group(), keyless]);
    assert_eq!(cluster.reconcile(&[group(), site("b", 2)]), BTreeMap::new());
}

#[test]
fn no_side_ends_up_behind_the_others_catch_all() {
    let cluster = Cluster::new();
    let anybody = || connection("any", json!({}), None);
    cluster.reconcile(&[site("d", 1), site("f", 2)]);
    cluster
        .apply_file(&(own_tables("e", 9) + "[connections.rest]"))
        .unwrap();
    cluster.reconcile(&[site("f", 2), site("d", 1), site("g", 3)]);
    assert_eq!(cluster.names(CONNECTIONS), "f d e g rest");
    cluster.apply_file(&own_tables("e", 9)).unwrap();
    let sources = [site("f", 2), site("d", 1), anybody()];
    cluster.reconcile(&sources);
    let earlier = Policy::clone(&cluster.policy());
    assert_eq!(cluster.names(CONNECTIONS), "f d e any");
    cluster.apply_file("[connections]").unwrap();
    cluster
        .pass(cluster.change(earlier, Origin::Rollback), false)
        .unwrap();
    assert_eq!(cluster.names(CONNECTIONS), "f d e any");
}

#[test]
fn a_deleted_pool_takes_only_the_controllers_connections_with_it() {
    let cluster = Cluster::new();
    let text = tables("site", 1) + "[connections.people]\nremote.id = 'p'\npools = ['p']";
    let both = [config_map("m", &text), pool("p", "10.99.0.0/24", None)];
    cluster.reconcile(&both);
    cluster
        .apply_file("[connections.own]\nremote.id = 'o'\npools = ['p']")
        .unwrap();
    cluster.reconcile(&both[..1]);
    assert_eq!(cluster.names(CONNECTIONS), "site own");
    assert_eq!(cluster.names(PolicyTable::Pools), "p");
    cluster.apply_file("[connections]").unwrap();
    cluster.reconcile(&both[..1]);
    assert_eq!(cluster.names(PolicyTable::Pools), "");
}

#[test]
fn the_controller_adopts_what_it_has_applied_before_the_upgrade() {
    let cluster = Cluster::of_previous_format();
    cluster.reconcile(&[site("a", 1), site("deleted", 2)]);
    let unowned = Policy::clone(&cluster.policy());
    assert!(unowned.managed.is_empty());
    cluster.finalise();
    let own = evergate_config::parse(&own_tables("x", 9), Path::new(""))
        .unwrap()
        .policy;
    cluster
        .edit(|policy| policy.take_entries(&own, |_, name| name == "x"))
        .unwrap();
    cluster.reconcile(&[site("a", 1)]);
    assert_eq!(cluster.names(CONNECTIONS), "x a");
    let policy = cluster.policy();
    assert!(policy.managed.has("connections", "a") && !policy.managed.has("connections", "x"));
    let rollback = cluster.pass(cluster.change(unowned, Origin::Rollback), false);
    std::assert_matches!(rollback, Err(Refused::BeforeAdoption));
}

#[test]
fn a_rollback_undoes_only_what_the_operator_has_done() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1), site("b", 2)]);
    let earlier = Policy::clone(&cluster.policy());
    let roll_back = || cluster.pass(cluster.change(earlier.clone(), Origin::Rollback), false);
    cluster.reconcile(&[site("a", 1)]);
    assert!(
        roll_back()
            .unwrap_err()
            .to_string()
            .contains("VpnConnection b")
    );
    cluster
        .edit(|policy| policy.connections[0].disabled = true)
        .unwrap();
    cluster.apply_file(&own_tables("x", 9)).unwrap();
    assert!(roll_back().unwrap()[0].contains("not rolled back"));
    assert_eq!(cluster.names(CONNECTIONS), "a");
    cluster.reconcile(&[site("a", 1)]);
    assert!(!cluster.policy().connections[0].disabled);
}

#[test]
fn a_user_who_would_revive_old_certificates_waits_alone_until_the_name_is_free() {
    let cluster = Cluster::new();
    let ca = pki::authority().unwrap();
    cluster.set_file("tls/ca.crt", &ca.certificate);
    let by_certificate = tables("people", 1)
        .replace("id = 'people.test'", "auth = 'pubkey'\nlocal.auth = 'psk'")
        + "[authorities.ca]\ncacert = 'secrets/tls/ca.crt'\n";
    let people = || config_map("m", &by_certificate);
    let erin = || user("erin", "erin", "there");
    assert_eq!(cluster.reconcile(&[people(), erin()]), BTreeMap::new());
    cluster.reconcile(&[people()]);
    let again = [people(), erin(), site("b", 2)];
    let rejections = cluster.reconcile(&again);
    assert_eq!(Vec::from_iter(rejections.keys()), [&1]);
    assert!(rejections[&1].reason.contains("ctl user forget"));
    assert_eq!(cluster.names(CONNECTIONS), "people b");
    cluster.commit(vec![Command::LiftBar("erin".to_owned())]);
    assert_eq!(cluster.reconcile(&again), BTreeMap::new());
}
