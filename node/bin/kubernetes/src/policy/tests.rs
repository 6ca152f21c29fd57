//! From objects to a policy, without an API server.

use super::{
    fragment::{Fragment, FragmentError},
    in_force::InForce,
    merge::{Inputs, Rejection, ValidationContext},
    setbacks::Setbacks,
    source::{Kind, Source},
    users,
};
use crate::{
    files::write_private,
    resources::{VpnAuthority, VpnConnection, VpnPool, VpnUser},
};
use evergate_ike::policy::{Connection, EapServer, LocalAuth, Policy, RemoteAuth};
use evergate_provision::pki;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) fn object<K: DeserializeOwned>(name: &str, spec: Value, accepted: Option<&Value>) -> K {
    let status = json!({ "lastAcceptedSpec": accepted.map(Value::to_string) });
    serde_json::from_value(json!({ "metadata": { "name": name }, "spec": spec, "status": status }))
        .unwrap()
}

pub(super) fn connection(name: &str, spec: Value, accepted: Option<&Value>) -> Source {
    let object: VpnConnection = object(name, spec, accepted);
    Source::of_resource(&object, Kind::Connection, Fragment::connection)
}

pub(super) fn pool(name: &str, addrs: &str, accepted: Option<&str>) -> Source {
    let accepted = accepted.map(|addrs| json!({ "addrs": addrs }));
    let object: VpnPool = object(name, json!({ "addrs": addrs }), accepted.as_ref());
    Source::of_resource(&object, Kind::Pool, Fragment::pool)
}

pub(super) fn config_map(name: &str, text: &str) -> Source {
    let map = json!({ "metadata": { "name": name }, "data": { "a.toml": text } });
    let map = serde_json::from_value(map).unwrap();
    Source::of_config_map(&map).next().unwrap()
}

pub(super) fn user(name: &str, id: &str, secret: &str) -> Source {
    let spec = json!({ "id": id, "psk": { "name": secret, "key": "psk" } });
    users::source(&object::<VpnUser>(name, spec, None))
}

/// A connection's spec with these fields.
fn spec(mut fields: Value) -> Value {
    fields["children"] = json!({ "myNet": { "localTs": ["10.10.2.0/24"] } });
    fields
}

/// The outcome of merging, as the member would read it.
struct Merged {
    policy: Policy,
    rejections: BTreeMap<usize, Rejection>,
}

/// Merges a ConfigMap's text with resources. The Secrets "there" and "tls" exist. The error is the
/// reason against the ConfigMap.
fn merged(text: &str, sources: &[Source]) -> Result<Merged, String> {
    let dir = tempfile::tempdir().unwrap();
    write_private(
        &dir.path().join("secrets/there/psk"),
        b"a key of some length",
    )
    .unwrap();
    let authority = pki::authority().unwrap();
    let own = pki::issue(&authority, "gw.example").unwrap();
    let crl = pki::extend_list(&authority, None, &[]).unwrap();
    for (key, pem) in [
        ("ca.crt", &authority.certificate),
        ("ca.crl", &crl),
        ("tls.crt", &own.certificate),
        ("tls.key", &own.key),
    ] {
        write_private(&dir.path().join("secrets/tls").join(key), pem.as_bytes()).unwrap();
    }
    let map = config_map("m", text);
    let offers = Vec::from_iter(
        [&map]
            .into_iter()
            .chain(sources)
            .map(|source| &source.offer),
    );
    let context = ValidationContext {
        directory: dir.path(),
        missing: &BTreeMap::new(),
        api_addresses: &["10.96.0.1".parse().unwrap()],
    };
    let in_force = InForce::default();
    let merged = Inputs::new(&offers, context, &in_force).merge(&Setbacks::default());
    let mut merged = merged.unwrap();
    match merged.rejections.remove(&0) {
        Some(rejection) => Err(rejection.reason),
        None => Ok(Merged {
            policy: merged.document.validate(dir.path()).unwrap().0,
            rejections: merged.rejections,
        }),
    }
}

#[test]
fn templates_work_and_lead_to_no_file_of_the_member() {
    let text = "[templates.t]\ndpd_delay = 30\n[connections.a]\ninherit = 't'";
    let policy = merged(text, &[]).unwrap().policy;
    assert_eq!(policy.connections[0].dpd_delay.as_secs(), 30);
    for text in [
        "include = ['/etc/evergate/*']",
        "authorities.a = ['/etc/evergate/ca.crt', '/etc/evergate/ca.crl', [], []]",
        "connections.a.remote = [['pubkey', '%any', ['/etc/evergate/tls.crt']]]",
        "[templates.t]\nlocal.certs = ['/etc/evergate/tls.crt']",
    ] {
        let reason = merged(text, &[]).err().unwrap();
        assert!(!reason.contains("cannot read"), "{reason}");
    }
}

#[test]
fn a_child_may_use_an_interface_that_leaves_the_api_server_alone() {
    let mut fields = spec(json!({}));
    fields["children"]["myNet"]["interface"] = json!("vpc");
    fields["children"]["myNet"]["priority"] = json!(2);
    let sources = [connection("a", fields, None)];
    let text = "[interfaces.vpc]\nroutes = ['10.7.0.0/16']";
    let policy = merged(text, &sources).unwrap().policy;
    let child = &policy.connections[0].children[0];
    assert_eq!(child.interface.as_deref(), Some("vpc"));
    assert_eq!(child.priority, 2);
    assert!(merged("[interfaces.vpc]\nroutes = ['10.0.0.0/8']", &sources).is_err());
}

#[test]
fn every_field_of_a_connection_is_a_setting_of_the_same_meaning() {
    let all = json!({
        "priority": 3, "localAddrs": ["192.0.2.2"], "remoteAddrs": ["192.0.2.1"], "remotePort": 501,
        "proposals": ["aes256gcm16-prfsha384-x25519"], "pools": ["p"], "encap": true,
        "mobike": false, "sessionResumption": true, "rekeyTime": "2h", "reauthTime": "9h",
        "dpdDelay": "30s", "unique": "replace", "redirect": "no", "sendCert": "always",
        "local": { "auth": "psk", "id": "gw.example" },
        "remote": { "auth": "psk", "id": "b.example" },
        "psk": { "name": "there", "key": "psk" },
        "children": { "myNet": {
            "localTs": ["10.1.0.0/16"], "remoteTs": ["dynamic"], "espProposals": ["aes128gcm16"],
            "rekeyTime": "10m", "lifeTime": "20m", "startAction": "none", "closeAction": "none",
            "dpdAction": "clear",
        } },
    });
    let by_hand = r#"
        [pools.p]
        addrs = "10.99.0.0/24"
        [secrets."psk/branch"]
        ids = ["gw.example", "b.example"]
        secret = "a key of some length"
        [connections.branch]
        local_addrs = ["192.0.2.2"]
        remote_addrs = ["192.0.2.1"]
        remote_port = 501
        proposals = ["aes256gcm16-prfsha384-x25519"]
        pools = ["p"]
        encap = true
        mobike = false
        session_resumption = true
        rekey_time = "2h"
        reauth_time = "9h"
        dpd_delay = "30s"
        unique = "replace"
        send_cert = "always"
        local.id = "gw.example"
        remote.id = "b.example"
        [connections.branch.children.myNet]
        local_ts = ["10.1.0.0/16"]
        esp_proposals = ["aes128gcm16"]
        rekey_time = "10m"
        life_time = "20m"
    "#;
    let expected = evergate_config::parse(by_hand, ".".as_ref())
        .unwrap()
        .policy;
    let sources = [
        pool("p", "10.99.0.0/24", None),
        connection("branch", all, None),
    ];
    let from_objects = merged("", &sources).unwrap();
    assert_eq!(from_objects.rejections, BTreeMap::new());
    assert_eq!(from_objects.policy, expected);
    assert_eq!(merged(by_hand, &[]).unwrap().policy, expected);
}

#[test]
fn a_resource_has_all_keys_but_programs_and_inline_secrets() {
    let mut fields = spec(json!({ "enableTcp": "fallback", "rekeyBytes": 1_u64 << 40 }));
    fields["children"]["myNet"]["mode"] = "transport".into();
    let policy = merged("", &[connection("a", fields.clone(), None)])
        .unwrap()
        .policy;
    let by_hand = "[connections.a]\nenable_tcp = 'fallback'\nrekey_bytes = 1099511627776\n\
                   children.myNet = { mode = 'transport', local_ts = ['10.10.2.0/24'] }";
    assert_eq!(policy, merged(by_hand, &[]).unwrap().policy);
    fields["children"]["myNet"]["updown"] = "/bin/true".into();
    let inline = spec(json!({ "local": { "auth": "eap", "password": "hunter2" } }));
    let sources = [connection("a", fields, None), connection("b", inline, None)];
    let rejections = merged("", &sources).unwrap().rejections;
    assert!(rejections[&1].reason.contains("updown") && rejections[&2].reason.contains("password"));
}

#[test]
fn a_faulty_object_costs_neither_others_nor_its_own_earlier_version() {
    let good = spec(json!({ "pools": ["edited"], "dpdDelay": "7s" }));
    let sources = [
        pool("edited", "nonsense", Some("10.99.0.0/24")),
        pool("overlaps", "10.99.0.0/25", None),
        connection("edited", spec(json!({ "dpdDelay": "soon" })), Some(&good)),
        connection("needs-it", spec(json!({ "pools": ["overlaps"] })), None),
        connection("twice", spec(json!({})), None),
        connection("sound", good.clone(), None),
        user("group", "*@example.org", "there"),
    ];
    let text = "[connections.twice.children.net]\nlocal_ts = ['10.3.0.0/16']";
    let Merged { policy, rejections } = merged(text, &sources).unwrap();
    let names: Vec<&str> = policy.connections.iter().map(|c| c.name.as_str()).collect();
    assert_eq!(names, ["twice", "edited", "sound"]);
    let expected = [
        (1, true, "pools.edited: "),
        (2, false, "overlap"),
        (3, true, "soon"),
        (4, false, "overlaps"),
        (5, false, "another object defines connections.twice"),
        (7, false, "not the identity of one user"),
    ];
    assert_eq!(rejections.len(), expected.len(), "{rejections:?}");
    for (source, fell_back, words) in expected {
        let rejection = &rejections[&source];
        assert!(
            rejection.fell_back == fell_back && rejection.reason.contains(words),
            "{rejection:?}"
        );
    }
}

#[test]
fn a_faulty_config_map_is_refused_and_shows_no_secret() {
    for (text, words) in [
        ("[secrets.a]\nsecret = hunter2", "line 2"),
        ("[secrets.a]\nsecret = 'hunter2'\nidz = []", "secrets.a: "),
        ("[member]\nname = 'm'", "not a table of the policy"),
    ] {
        let reason = merged(text, &[]).err().unwrap();
        assert!(
            reason.contains(words) && !reason.contains("hunter2"),
            "{reason}"
        );
    }
}

#[test]
fn files_are_keys_of_secrets_and_nothing_else() {
    for path in [
        "/etc/evergate/key/cluster.key",
        "secrets/../x",
        "secrets/a/b/c",
        "a.psk",
    ] {
        for text in [
            format!("[secrets.a]\nsecret_file = '{path}'"),
            format!("[[connections.a.remote]]\ncacerts = ['{path}']"),
        ] {
            assert!(
                Fragment::parse(&text).unwrap().fault == Some(FragmentError::Path(path.into()))
            );
        }
    }
}

#[test]
fn the_key_of_a_connection_fits_no_other_peer_and_outranks_no_user() {
    let with_key = |name, remote: Value| {
        let psk = json!({ "name": "tls", "key": "ca.crt" });
        let fields = json!({ "local": { "id": "gw.example" }, "remote": remote, "psk": psk });
        connection(name, spec(fields), None)
    };
    let sources = [
        with_key("anybody", json!({})),
        with_key("branch", json!({ "id": "b.example" })),
        with_key("group", json!({ "id": "*@example.org" })),
        user("alice", "alice@example.org", "there"),
    ];
    let Merged { policy, rejections } = merged("", &sources).unwrap();
    assert!(rejections.len() == 1 && rejections[&1].reason.contains("remote.id"));
    let key = |id: &str| policy.secret(&"gw.example".parse().unwrap(), &id.parse().unwrap());
    assert!(key("b.example").is_some() && key("c.example").is_none());
    assert!(key("bob@example.org").is_some());
    assert!(key("bob@example.org") != key("alice@example.org"));
}

#[test]
fn no_object_routes_the_api_server_into_a_tunnel() {
    let to = |network| json!({ "children": { "net": { "remoteTs": [network] } } });
    let sources = [
        connection("narrow", to("10.20.0.0/16"), None),
        connection("wide", to("10.0.0.0/8"), None),
    ];
    let rejections = merged("", &sources).unwrap().rejections;
    assert!(rejections.len() == 1 && rejections[&2].reason.contains("10.96.0.1"));
    let pass = "[connections.own.children.services]
mode = 'pass'
remote_ts = ['10.96.0.0/16']";
    assert_eq!(merged(pass, &sources).unwrap().rejections, BTreeMap::new());
}

#[test]
fn certificates_come_from_secrets_of_the_usual_form() {
    let fields = json!({
        "local": { "auth": "pubkey", "tlsSecret": "tls" },
        "remote": { "auth": "pubkey", "cacerts": [{ "name": "tls", "key": "ca.crt" }] },
    });
    let sources = [
        connection("a", spec(fields.clone()), None),
        connection("b", spec(fields), None),
    ];
    let Merged { policy, rejections } = merged("", &sources).unwrap();
    assert_eq!(rejections, BTreeMap::new());
    for Connection { auth, .. } in &policy.connections {
        assert!(
            matches!(&auth.local, LocalAuth::Pubkey { credentials, .. } if credentials.len() == 1)
        );
        assert!(!matches!(auth.remote, RemoteAuth::Psk));
    }
}

#[test]
fn an_authority_has_its_crl_in_a_secret() {
    let authority = |name: &str, crl: &str| {
        let file = |key: &str| json!({ "name": "tls", "key": key });
        let spec = json!({ "cacert": file("ca.crt"), "crl": file(crl) });
        let object: VpnAuthority = object(name, spec, None);
        Source::of_resource(&object, Kind::Authority, Fragment::authority)
    };
    let people = json!({
        "local": { "auth": "pubkey", "tlsSecret": "tls" },
        "remote": { "auth": "pubkey" },
    });
    let sources = [
        authority("good", "ca.crl"),
        authority("bad", "tls.crt"),
        connection("people", spec(people), None),
    ];
    let Merged { policy, rejections } = merged("", &sources).unwrap();
    assert_eq!(policy.held_crls().len(), 1);
    assert!(rejections[&2].reason.contains("CRL"), "{rejections:?}");
    assert_eq!(rejections.len(), 1);
}

#[test]
fn a_connection_names_its_radius_groups() {
    let group = "servers = ['192.0.2.5']\nsecret_file = 'secrets/there/psk'";
    let text = format!("[radius.logins]\n{group}\n[radius.books]\n{group}");
    let people = json!({
        "local": { "auth": "pubkey", "tlsSecret": "tls" },
        "remote": { "auth": "eap-radius", "radius": "logins" },
        "accounting": "books",
    });
    let merged = merged(&text, &[connection("people", spec(people), None)]).unwrap();
    assert_eq!(merged.rejections, BTreeMap::new());
    let people = &merged.policy.connections[0];
    assert_eq!(people.accounting.as_deref(), Some("books"));
    let server = &people.remote_eap().unwrap().server;
    assert_eq!(*server, EapServer::Radius("logins".into()));
}

#[test]
fn the_portal_has_its_connection_in_a_resource_and_its_client_secret_in_a_secret() {
    let text = "[portal]\nurl = 'https://portal.test'\n\
                [access.web]\ngroups = ['staff']\nto = ['10.10.2.5[tcp/443]']\n\
                [oidc.corp]\nissuer = 'https://id.test'\nclient_id = 'vpn'\n\
                client_secret_file = 'secrets/there/psk'\nallow_groups = ['staff']";
    let people = json!({
        "local": { "auth": "pubkey", "tlsSecret": "tls" },
        "remote": { "auth": "eap-mschapv2" },
        "pools": ["p"],
        "accessRules": true,
    });
    let sources = [
        pool("p", "10.99.0.0/24", None),
        connection("people", spec(people), None),
    ];
    let access = merged(text, &sources).unwrap().policy.access;
    assert!(access.portal.is_some() && access.rules.len() == 1);
    let secret = access.providers[0].client_secret.as_ref().unwrap();
    assert_eq!(secret.expose(), b"a key of some length");
    // The error is at the header, which follows the last connection.
    let reason = merged("[portal]\ntitle = 'VPN'", &sources).err().unwrap();
    assert!(reason.starts_with("portal.title: missing key"), "{reason}");
}

#[test]
fn a_user_has_the_password_in_a_secret() {
    let with = |id: &str, mut spec: Value| {
        spec["id"] = id.into();
        users::source(&object(id, spec, None))
    };
    let there = json!({ "name": "there", "key": "psk" });
    let people = json!({
        "local": { "auth": "pubkey", "tlsSecret": "tls" },
        "remote": { "auth": "eap-mschapv2", "eapId": "%any", "groups": ["staff"] },
    });
    let sources = [
        with("carol", json!({ "password": there, "groups": ["staff"] })),
        with(
            "dave",
            json!({ "password": { "name": "..", "key": "cluster.key" } }),
        ),
        with("erin", json!({ "psk": there, "groups": ["staff"] })),
        connection("people", spec(people), None),
    ];
    let Merged { policy, rejections } = merged("", &sources).unwrap();
    assert_eq!(Vec::from_iter(rejections.into_keys()), [2, 3]);
    let by_hand = "[users.carol]\npassword = 'a key of some length'\ngroups = ['staff']";
    let by_hand = evergate_config::parse(by_hand, ".".as_ref()).unwrap();
    assert_eq!(policy.users, by_hand.policy.users);
    assert_eq!(
        policy.connections[0].remote_eap().unwrap().groups,
        ["staff"]
    );
}

#[test]
fn a_disabled_user_has_no_key_whatever_else_is_wrong() {
    let there = json!({ "name": "there", "key": "psk" });
    let accepted = json!({ "id": "erin", "psk": there });
    for edit in [
        json!({ "id": "erin", "psk": there }),
        json!({ "id": "erin", "psk": there, "password": there }),
        json!({ "id": "erin", "psk": there, "groups": ["staff"] }),
        json!({ "id": "erin", "addresses": ["nonsense"] }),
        json!({ "id": "*" }),
    ] {
        let mut edit: Value = edit;
        edit["disabled"] = true.into();
        let source = users::source(&object("erin", edit.clone(), Some(&accepted)));
        let policy = merged("", &[source]).unwrap().policy;
        assert!(policy.secrets.is_empty(), "{edit}");
        assert!(policy.users["erin"].disabled, "{edit}");
    }
}

#[test]
fn a_user_with_a_misspelt_group_is_refused() {
    let text = "[connections.a]\nremote = { auth = 'eap-mschapv2', groups = ['contractors'] }";
    let judy = json!({ "id": "judy", "groups": ["contractor"] });
    let merged = merged(text, &[users::source(&object("judy", judy, None))]).unwrap();
    assert!(merged.policy.users.is_empty());
    assert!(merged.rejections[&1].reason.contains("did you mean"));
}

#[test]
fn a_user_outlasts_the_last_connection_of_one_of_its_groups() {
    let text = "[connections.a]\nremote = { auth = 'eap-mschapv2', groups = ['staff'] }";
    let carol = json!({ "id": "carol", "groups": ["staff", "lab"] });
    let source = users::source(&object("carol", carol.clone(), Some(&carol)));
    let merged = merged(text, &[source]).unwrap();
    assert_eq!(merged.rejections, BTreeMap::new());
    assert_eq!(merged.policy.users["carol"].groups, ["staff"]);
}

#[test]
fn no_user_has_the_identity_of_a_site_or_a_gateway() {
    let text = "[connections.a]\nlocal.id = 'gw.example'\nremote.id = 'a.example'\n\
                [connections.c]\nremote.id = 'CN=c.example'\n\
                [connections.shops]\nremote.id = '*.shop.example'\n\
                children.net.remote_ts = ['10.8.0.0/16']\n\
                [secrets.b]\nids = ['b.example']\nsecret = 'a key of some length'";
    let ids = "A.example b.example c.example gw.example x.shop.example 192.0.2.1 alice";
    let sources: Vec<Source> = ids.split(' ').map(|id| user(id, id, "there")).collect();
    let merged = merged(text, &sources).unwrap();
    assert_eq!(Vec::from_iter(merged.policy.users.keys()), ["alice"]);
    assert_eq!(merged.policy.secrets.len(), 2);
}
