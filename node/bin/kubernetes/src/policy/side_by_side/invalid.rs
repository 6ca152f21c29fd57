//! What is in force while an object is invalid, or would make another so.

use super::*;

/// The remote networks of the disabled connections.
fn closed_networks(cluster: &Cluster) -> Vec<String> {
    let policy = cluster.policy();
    let closed = policy.connections.iter().filter(|c| c.disabled);
    let networks = closed.flat_map(|c| &c.children).flat_map(|c| &c.remote_ts);
    networks.map(ToString::to_string).collect()
}

/// A connection whose spec has been accepted.
fn settled(name: &str, spec: Value) -> Source {
    connection(name, spec.clone(), Some(&spec))
}

#[test]
fn an_invalid_config_map_holds_nobody_else_up_and_keeps_its_entries() {
    let good = tables("m", 5) + "[pools.p]\naddrs = '10.99.0.0/24'\n";
    let people = || {
        connection(
            "people",
            json!({ "remote": { "id": "p" }, "pools": ["p"] }),
            None,
        )
    };
    for is_finalised in [true, false] {
        for bad in [
            format!("{good}[interfaces.i]\nmtu = 'big'"),
            format!("{good}[oops"),
        ] {
            let cluster = Cluster::of_previous_format();
            if is_finalised {
                cluster.finalise();
            }
            cluster.reconcile(&[config_map("m", &good), site("acme", 1), people()]);
            let rejections = cluster.reconcile(&[config_map("m", &bad), site("b", 2), people()]);
            assert!(
                rejections.len() == 1 && rejections[&0].fell_back,
                "{rejections:?}"
            );
            assert_eq!(cluster.names(CONNECTIONS), "m b people");
            assert_eq!(cluster.names(PolicyTable::Secrets), "m psk/b");
        }
    }
}

#[test]
fn an_invalid_config_map_takes_access_away_all_the_same() {
    let cluster = Cluster::new();
    let [kept, disabled, removed] = [tables("k", 1), tables("d", 2), tables("r", 3)];
    cluster.reconcile(&[config_map(
        "m",
        &[&kept[..], &disabled, &removed, &tables("n", 4)].concat(),
    )]);
    cluster.set_key("the second key");
    let disabled = disabled.replacen('\n', "\ninherit = 'off'\n", 1);
    let kept = kept.replacen('\n', "\ndpd_delay = 'soon'\n", 1);
    let narrowed = tables("n", 4).replace("/16", "/24");
    let template = "[templates.off]\ndisabled = true\n";
    cluster.reconcile(&[config_map(
        "m",
        &[template, &kept, &disabled, &narrowed].concat(),
    )]);
    let policy = cluster.policy();
    assert_eq!(cluster.names(CONNECTIONS), "k d n");
    assert!(format!("{:?}", policy.connections[2]).contains("10.4.0.255"));
    assert!(policy.connections[1].disabled);
    assert_eq!(cluster.keys(), ["the second key"; 3]);

    let accepted = json!({ "remote": { "id": "c" } });
    let invalid = json!({ "disabled": true, "dpdDelay": "soon" });
    cluster.reconcile(&[connection("c", invalid, Some(&accepted))]);
    assert!(cluster.policy().connections[0].disabled);
}

#[test]
fn a_secret_is_followed_whatever_is_wrong_with_its_config_map() {
    let good = tables("m", 1) + "[users.u]\npassword_file = 'secrets/there/psk'\n";
    let displacing = "[secrets.second]\nids = ['b.test', '0.0.0.0']\nsecret = 'k'";
    for bad in [
        format!("{good}[oops"),
        "nonsense".to_owned(),
        format!("{good}[oops]"),
        format!("{good}[secrets.s]\nsecret_file = '/etc/shadow'"),
        format!("{good}{displacing}"),
        good.replace("ids =", "idz = 1\nids ="),
        good.replace("there", "misspelt"),
    ] {
        let cluster = Cluster::new();
        let other = own_tables("b", 2).replace("secrets/there/psk", "of b");
        let reconcile =
            |text: &str| cluster.reconcile(&[config_map("m", text), config_map("o", &other)]);
        reconcile(&good);
        let password = || cluster.policy().users["u"].nt_hash.clone();
        let first = password();
        for key in ["the second key", "the third key"] {
            cluster.set_key(key);
            assert!(reconcile(&bad)[&0].fell_back, "{bad}");
            assert_eq!(cluster.keys(), [key, "of b"], "{bad}");
            assert!(password().is_some() && password() != first, "{bad}");
        }
        fs::remove_dir_all(cluster.secrets.path().join("secrets/there")).unwrap();
        reconcile(&bad);
        assert_eq!(
            (cluster.keys(), password()),
            (vec!["of b".to_owned()], None),
            "{bad}"
        );
        assert_eq!(cluster.names(CONNECTIONS), "m b");
    }
}

#[test]
fn an_emptied_secret_withdraws_its_key() {
    let cluster = Cluster::new();
    let sources = [config_map("m", &tables("m", 1))];
    cluster.reconcile(&sources);
    cluster.set_key("");
    cluster.reconcile(&sources);
    assert!(cluster.keys().is_empty());
    cluster.set_key("the second key");
    assert_eq!(cluster.reconcile(&sources), BTreeMap::new());
    assert_eq!(cluster.keys(), ["the second key"]);
}

#[test]
fn a_narrowing_does_not_wait_for_a_mistake_in_its_own_entry() {
    let narrowed = |policy: &Policy| policy.connections[0].children[0].remote_ts[0].to_string();
    let cluster = Cluster::new();
    cluster.reconcile(&[config_map("m", &tables("m", 1))]);
    let faulty = tables("m", 1).replacen('\n', "\ndpd_delay = 'soon'\n", 1);
    cluster.reconcile(&[config_map("m", &faulty.replace("/16", "/24"))]);
    assert_eq!(narrowed(&cluster.policy()), "10.1.0.0/24");

    let spec = |network: &str, secret: &str| {
        json!({
            "remote": { "id": "c" },
            "psk": { "name": secret, "key": "psk" },
            "children": { "net": { "remoteTs": [network] } },
        })
    };
    let accepted = spec("10.2.0.0/16", "there");
    for (network, left) in [
        ("10.0.0.0/8", "10.2.0.0/16"),
        ("10.3.0.0/16", "10.2.0.0/16"),
        ("10.2.0.0/24", "10.2.0.0/24"),
        // An invalid version does not give back what another has taken.
        ("10.2.0.0/16", "10.2.0.0/24"),
    ] {
        cluster.reconcile(&[connection("c", spec(network, "misspelt"), Some(&accepted))]);
        assert_eq!(narrowed(&cluster.policy()), left);
        assert_eq!(cluster.keys(), ["the first key"]);
    }
}

#[test]
fn an_invalid_config_map_gives_nothing() {
    let former = tables("m", 1) + "[access.web]\nusers = ['a']\nto = ['192.168.0.5']\n";
    let cluster = Cluster::new();
    cluster.reconcile(&[config_map("m", &former)]);
    let before = cluster.policy();
    let wider = former
        .replace("'a'", "'a', 'b'")
        .replace("0.0/16", "0.0/16', '10.7.0.0/16");
    let invalid = wider + &tables("n", 2) + "[users.b]\n[quotas.b]\nusers = ['b']\nrate = 'slow'";
    let rejections = cluster.reconcile(&[config_map("m", &invalid)]);
    assert!(rejections[&0].reason.contains("quotas.b"));
    assert_eq!(cluster.policy(), before);
}

#[test]
fn a_conflict_with_entries_in_force_is_the_fault_of_the_object_that_has_changed() {
    let cluster = Cluster::new();
    let staff = || config_map("b", "[pools.staff]\naddrs = '10.99.0.0/24'");
    cluster.reconcile(&[staff(), site("gone", 1)]);
    let overlapping = config_map("a", "[pools.guests]\naddrs = '10.99.0.0/25'");
    let rejections = cluster.reconcile(&[overlapping, staff(), site("new", 2)]);
    assert_eq!(Vec::from_iter(rejections.keys()), [&0], "{rejections:?}");
    assert_eq!(cluster.names(PolicyTable::Pools), "staff");
    assert_eq!(cluster.names(CONNECTIONS), "new");

    // The member names no line for a connection outside the operator's profile.
    cluster
        .apply_file("algorithms.profile = 'post-quantum'")
        .unwrap();
    let classical = connection(
        "old",
        json!({ "proposals": ["aes128gcm16-prfsha256-x25519"] }),
        None,
    );
    let rejections = cluster.reconcile(&[staff(), classical, site("newer", 3)]);
    assert!(rejections.len() == 1 && rejections[&1].reason.contains("profile"));
    assert_eq!(cluster.names(CONNECTIONS), "newer");
}

#[test]
fn a_config_map_cannot_take_the_name_or_the_addresses_of_a_resource_in_force() {
    let cluster = Cluster::new();
    let staff = || pool("staff", "10.99.0.0/24", Some("10.99.0.0/24"));
    cluster.reconcile(&[staff(), site("d", 1)]);
    let before = cluster.policy();
    for text in [
        "[connections.d]\ndpd_delay = 'soon'",
        "[connections.d]",
        "[pools.guests]\naddrs = '10.99.0.0/25'",
    ] {
        let rejections = cluster.reconcile(&[config_map("m", text), staff(), site("d", 1)]);
        assert_eq!(Vec::from_iter(rejections.keys()), [&0], "{text}");
        assert_eq!(cluster.policy(), before);
    }
}

#[test]
fn a_newcomer_that_would_make_a_resource_invalid_is_refused_in_its_place() {
    let cluster = Cluster::new();
    let spec = json!({ "id": "alice@staff.test", "psk": { "name": "there", "key": "psk" } });
    let alice = || users::source(&object("alice", spec.clone(), Some(&spec)));
    let branch = || settled("branch", json!({ "remote": { "id": "b.test" } }));
    cluster.reconcile(&[alice(), branch()]);
    let before = cluster.policy();
    for (text, victim) in [
        ("algorithms.profile = 'cnsa2'", "VpnConnection branch"),
        (
            "secrets.k = { ids = ['alice@staff.test'], secret = 'k' }",
            "VpnUser alice",
        ),
        (
            "connections.c.remote.id = 'alice@staff.test'",
            "VpnUser alice",
        ),
    ] {
        let rejections = cluster.reconcile(&[config_map("m", text), alice(), branch()]);
        assert_eq!(Vec::from_iter(rejections.keys()), [&0], "{text}");
        assert!(rejections[&0].reason.contains(victim), "{rejections:?}");
        assert_eq!(cluster.policy(), before);
    }
}

#[test]
fn a_resource_whose_pool_or_secret_is_deleted_is_left_out_as_a_whole() {
    let cluster = Cluster::new();
    let psk = json!({ "name": "there", "key": "psk" });
    let people = || {
        settled(
            "people",
            json!({ "remote": { "id": "p" }, "pools": ["p"], "psk": psk }),
        )
    };
    let both = || [pool("p", "10.99.0.0/24", Some("10.99.0.0/24")), people()];
    cluster.reconcile(&both());
    assert!(!cluster.reconcile(&[people()])[&0].fell_back);
    assert!(cluster.keys().is_empty() && cluster.policy().connections.is_empty());
    assert_eq!(cluster.reconcile(&both()), BTreeMap::new());
    fs::remove_dir_all(cluster.secrets.path().join("secrets/there")).unwrap();
    assert!(!cluster.reconcile(&both())[&1].fell_back);
    assert!(cluster.keys().is_empty() && cluster.policy().connections.is_empty());
}

#[test]
fn a_bad_certificate_ends_nothing_a_further_ca_waits_and_a_replaced_one_goes() {
    let [first, second] = [(); 2].map(|()| pki::authority().unwrap());
    let own = pki::issue(&first, "gw.example").unwrap();
    let crl = pki::extend_list(&first, None, &[]).unwrap();
    let file = |key: &str| json!({ "name": "tls", "key": key });
    let spec = json!({ "cacert": file("ca.crt"), "crl": file("ca.crl") });
    let as_resource = |is_valid: bool| {
        let mut new = spec.clone();
        if !is_valid {
            new["crlUris"] = json!(["htp:/x"]);
        }
        let authority: VpnAuthority = object("ca", new, Some(&spec));
        Source::of_resource(&authority, Kind::Authority, Fragment::authority)
    };
    let in_config_map = |is_valid: bool| {
        let text = "[authorities.ca]\ncacert = 'secrets/tls/ca.crt'\ncrl = 'secrets/tls/ca.crl'\n";
        config_map("m", &[text, if is_valid { "" } else { "[oops" }].concat())
    };
    let peers = json!({
        "local": { "auth": "pubkey", "tlsSecret": "tls" },
        "remote": { "auth": "pubkey" },
        "children": { "net": { "remoteTs": ["10.6.0.0/16"] } },
    });
    let both = first.certificate.clone() + &second.certificate;
    for authority in [&as_resource as &dyn Fn(bool) -> Source, &in_config_map] {
        let cluster = Cluster::new();
        let reconcile =
            |is_valid| cluster.reconcile(&[authority(is_valid), settled("peers", peers.clone())]);
        let restore = || {
            cluster.set_file("tls/ca.crt", &first.certificate);
            cluster.set_file("tls/ca.crl", &crl);
            cluster.set_file("tls/tls.crt", &own.certificate);
            cluster.set_file("tls/tls.key", &own.key);
            assert_eq!(reconcile(true), BTreeMap::new());
            assert!(!cluster.policy().connections[0].disabled);
        };
        for (key, contents, is_valid) in [
            ("ca.crl", "garbage", true),
            ("ca.crt", "garbage", true),
            ("tls.crt", "garbage", true),
            ("tls.key", &second.key, true),
            ("ca.crt", &both, false),
        ] {
            restore();
            let before = cluster.policy();
            cluster.set_file(&format!("tls/{key}"), contents);
            assert_eq!(reconcile(is_valid).len(), 1, "{key}");
            assert_eq!(cluster.policy(), before, "{key}");
        }
        // The CRL is still that of the first CA.
        for contents in [&second.certificate, ""] {
            restore();
            cluster.set_file("tls/ca.crt", contents);
            reconcile(true);
            assert!(cluster.policy().authorities.is_empty());
            assert_eq!(closed_networks(&cluster), ["10.6.0.0/16"]);
        }
        restore();
        let before = cluster.policy();
        fs::remove_file(cluster.secrets.path().join("secrets/tls/ca.crl")).unwrap();
        assert_eq!(reconcile(true).len(), 1);
        assert_eq!(cluster.policy(), before);
    }
}

#[test]
fn a_site_stays_while_the_config_map_that_it_moves_to_is_not_toml() {
    let cluster = Cluster::new();
    let former = tables("a", 1) + &tables("b", 2) + &tables("bb", 3);
    cluster.reconcile(&[config_map("m", &former), site("acme", 4)]);
    let broken = tables("b", 2) + "# [connections.bb]\n[connections.acme]\n[oops";
    let rejections =
        cluster.reconcile(&[config_map("m", &tables("a", 1)), config_map("n", &broken)]);
    assert!(rejections[&1].is_unreadable);
    assert_eq!(cluster.names(CONNECTIONS), "a b");
    assert_eq!(cluster.names(PolicyTable::Secrets), "a b");
    let misspelt = tables("b", 2).replace("connections", "conections");
    assert_eq!(
        cluster.reconcile(&[config_map("n", &misspelt)])[&0].spared,
        ["connections.b"]
    );
}

#[test]
fn a_site_that_loses_what_it_needs_keeps_its_network_until_its_object_is_deleted() {
    let ca = pki::authority().unwrap();
    let own = pki::issue(&ca, "gw.example").unwrap();
    let authority = || config_map("ca", "[authorities.ca]\ncacert = 'secrets/tls/ca.crt'");
    let addresses = || pool("p", "10.99.0.0/24", Some("10.99.0.0/24"));
    let as_resource = || {
        let spec = json!({
            "local": { "auth": "pubkey", "tlsSecret": "tls" },
            "remote": { "auth": "pubkey" },
            "pools": ["p"],
            "children": { "net": { "remoteTs": ["10.6.0.0/16"] } },
        });
        settled("y", spec)
    };
    let in_config_map = || {
        let text = "[connections.y]\nlocal.certs = ['secrets/tls/tls.crt']\n\
            remote.auth = 'pubkey'\npools = ['p']\nchildren.net.remote_ts = ['10.6.0.0/16']\n\
            [secrets.own]\nfile = 'secrets/tls/tls.key'";
        config_map("y", text)
    };
    for (site_y, loss) in [
        (&as_resource as &dyn Fn() -> Source, "CA"),
        (&as_resource, "pool"),
        (&as_resource, "Secret"),
        (&in_config_map, "CA"),
        (&in_config_map, "pool"),
    ] {
        let cluster = Cluster::new();
        let all = || vec![site_y(), site("later", 1), authority(), addresses()];
        let restore = || {
            cluster.set_file("tls/ca.crt", &ca.certificate);
            cluster.set_file("tls/tls.crt", &own.certificate);
            cluster.set_file("tls/tls.key", &own.key);
            assert_eq!(cluster.reconcile(&all()), BTreeMap::new(), "{loss}");
            cluster.policy()
        };
        let before = restore();
        let mut rest = all();
        match loss {
            "CA" => drop(rest.remove(2)),
            "pool" => drop(rest.remove(3)),
            _ => fs::remove_file(cluster.secrets.path().join("secrets/tls/tls.key")).unwrap(),
        }
        // The second round finds the placeholder in force.
        for _ in 0..2 {
            let rejections = cluster.reconcile(&rest);
            assert_eq!(Vec::from_iter(rejections.keys()), [&0], "{loss}");
            assert_eq!(rejections[&0].closed, ["connections.y"], "{loss}");
            assert_eq!(closed_networks(&cluster), ["10.6.0.0/16"], "{loss}");
            let policy = cluster.policy();
            let pools = &policy.connection("y").unwrap().pools;
            assert_eq!(pools.is_empty(), loss == "pool", "{loss}");
        }
        assert_eq!(restore(), before, "{loss}");
        cluster.reconcile(&rest);
        cluster.reconcile(&rest[1..]);
        assert_eq!(cluster.names(CONNECTIONS), "later", "{loss}");
    }
}
