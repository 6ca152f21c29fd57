use super::*;
use crate::peer_settings::{self, VENDORS};
use evergate_proto::admin::GetPeerSettingsRequest;

fn parsed(text: &str) -> Policy {
    evergate_config::parse(text, ".".as_ref()).unwrap().policy
}

fn request(vendor: &str) -> AddSiteRequest {
    AddSiteRequest {
        name: "branch".into(),
        peer: "192.0.2.1".into(),
        address: "192.0.2.2".into(),
        local_networks: vec!["10.10.2.0/24".into()],
        remote_networks: vec!["10.10.1.7/24".into()],
        vendor: vendor.into(),
        ..AddSiteRequest::default()
    }
}

fn wrong_fields(policy: &Policy, request: &AddSiteRequest) -> Vec<String> {
    match added(policy, request) {
        Err(DocumentError::Fields(all)) => all.into_iter().map(|error| error.key).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn a_site_of_every_vendor_is_added_shown_without_its_key_and_removed() {
    for vendor in VENDORS {
        let (edited, response) = added(&parsed(""), &request(vendor.id)).unwrap();
        let text = response.peer_settings.unwrap().text;
        assert_eq!(response.secret.len(), 40);
        assert!(
            text.contains(&response.secret) && text.contains("192.0.2.2"),
            "{text}"
        );
        let request = GetPeerSettingsRequest {
            connection: "branch".into(),
            vendor: vendor.id.into(),
        };
        let later = peer_settings::get(&edited.policy, &request).unwrap().text;
        assert!(later.contains("<THE-KEY>") && !later.contains(&response.secret));
        let left = removed(&edited.policy, "branch").unwrap().policy;
        assert!(
            left.connections.is_empty() && left.secrets.is_empty() && left.interfaces.is_empty()
        );
    }
}

#[test]
fn the_settings_for_another_evergate_mirror_ours() {
    let mut request = request("evergate");
    request.local_networks.push("2001:db8:2::/64".into());
    request.remote_networks.push("2001:db8:1::/64".into());
    let (edited, response) = added(&parsed(""), &request).unwrap();
    let other = parsed(&response.peer_settings.unwrap().text);
    let ours = &edited.policy.connections[0];
    let theirs = &other.connections[0];
    assert_eq!(ours.proposals, theirs.proposals);
    assert_eq!(ours.children[0].local_ts, theirs.children[0].remote_ts);
    assert_eq!(ours.children[0].remote_ts, theirs.children[0].local_ts);
    assert_eq!(edited.policy.secrets[0].secret, other.secrets[0].secret);
}

#[test]
fn all_wrong_fields_are_named_at_once() {
    let (edited, _) = added(&parsed(""), &request("")).unwrap();
    let again = wrong_fields(&edited.policy, &request("acme"));
    assert_eq!(again, ["vendor", "name"]);
    let renamed = AddSiteRequest {
        name: "other".into(),
        ..request("acme")
    };
    let clashes = wrong_fields(&edited.policy, &renamed);
    assert_eq!(clashes, ["vendor", "peer"]);
    let hexadecimal = AddSiteRequest {
        secret: "0xabc".into(),
        ..request("")
    };
    assert_eq!(wrong_fields(&parsed(""), &hexadecimal), ["secret"]);
}

#[test]
fn nothing_is_injected_into_the_other_end() {
    let peer = AddSiteRequest {
        peer: "a;reboot".into(),
        ..request("")
    };
    assert_eq!(wrong_fields(&parsed(""), &peer), ["peer"]);
    let id = AddSiteRequest {
        peer_id: "keyid:a\";reboot".into(),
        ..request("mikrotik")
    };
    assert_eq!(wrong_fields(&parsed(""), &id), ["vendor"]);
    let (_, response) = added(&parsed(""), &request("azure")).unwrap();
    assert_eq!(
        site_key::with_key(&response.peer_settings.unwrap(), "a';reboot"),
        None
    );
}

fn described(policy: &Policy) -> evergate_proto::admin::Site {
    describe(policy, policy.connection("branch").unwrap()).unwrap()
}

fn update() -> UpdateSiteRequest {
    UpdateSiteRequest {
        name: "branch".into(),
        ..UpdateSiteRequest::default()
    }
}

#[test]
fn a_changed_site_is_the_same_as_one_that_was_added_so() {
    for vendor in VENDORS {
        let with_key = |secret: &str| AddSiteRequest {
            secret: secret.into(),
            ..request(vendor.id)
        };
        let before = added(&parsed(""), &with_key("one")).unwrap().0.policy;
        assert_eq!(
            existing::updated(&before, &update()).unwrap().policy,
            before
        );
        let wanted = AddSiteRequest {
            peer: "192.0.2.9".into(),
            remote_networks: vec!["10.10.0.0/23".into(), "10.10.9.0/24".into()],
            ..with_key("two")
        };
        let change = UpdateSiteRequest {
            peer: Some(wanted.peer.clone()),
            remote_networks: wanted.remote_networks.clone(),
            secret: wanted.secret.clone(),
            ..update()
        };
        let after = existing::updated(&before, &change).unwrap().policy;
        assert_eq!(after, added(&parsed(""), &wanted).unwrap().0.policy);
        assert_eq!(described(&after).remote_networks, wanted.remote_networks);
    }
}

#[test]
fn a_change_keeps_the_identity_of_a_moving_peer_and_those_of_other_sites() {
    let first = added(&parsed(""), &request("")).unwrap().0.policy;
    let other = AddSiteRequest {
        name: "other".into(),
        peer: "192.0.2.5".into(),
        remote_networks: vec!["10.10.5.0/24".into()],
        ..request("")
    };
    let both = added(&first, &other).unwrap().0.policy;
    let moving = UpdateSiteRequest {
        peer: Some(String::new()),
        ..update()
    };
    let site = described(&existing::updated(&both, &moving).unwrap().policy);
    assert_eq!((&*site.peer, &*site.peer_id), ("", "192.0.2.1"));
    let clashing = UpdateSiteRequest {
        peer: Some(other.peer),
        ..update()
    };
    let fields = |change| match existing::updated(&both, &change) {
        Err(DocumentError::Fields(all)) => Vec::from_iter(all.into_iter().map(|error| error.key)),
        _ => Vec::new(),
    };
    assert_eq!(fields(clashing), ["peer"]);
    let with_itself = UpdateSiteRequest {
        peer: Some("192.0.2.2".into()),
        peer_id: Some("branch.example".into()),
        remote_networks: vec!["224.0.0.0/4".into()],
        ..update()
    };
    assert_eq!(fields(with_itself), ["peer", "remote_networks"]);
}

#[test]
fn a_site_cannot_take_the_gateways_place() {
    let mut policy = parsed("");
    policy.gateways = vec![evergate_ike::policy::GatewayConfig {
        id: evergate_model::GatewayId(1),
        name: "g".into(),
        outer: Vec::new(),
        inner: vec!["10.10.2.1/24".parse().unwrap()],
        forwarded: None,
        hook: None,
        shared: false,
    }];
    let at_its_address = AddSiteRequest {
        peer: "10.10.2.1".into(),
        remote_networks: vec!["127.0.0.0/8".into()],
        ..request("")
    };
    assert_eq!(
        wrong_fields(&policy, &at_its_address),
        ["peer", "remote_networks"]
    );
}

#[test]
fn a_fault_that_the_door_finds_is_that_of_a_field() {
    let first = added(&parsed(""), &request("")).unwrap().0.policy;
    for vendor in ["strongswan", "aws"] {
        let other = AddSiteRequest {
            name: "other".into(),
            peer: "192.0.2.5".into(),
            ..request(vendor)
        };
        let both = added(&first, &other).unwrap().0.policy;
        let faults = evergate_changes::added_faults(&first, &both).into_iter();
        let fields = faults.map(|fault| blame("other", fault.into_field_error()).key);
        assert_eq!(Vec::from_iter(fields), ["remote_networks"]);
    }
}

#[test]
fn an_alias_is_added_described_kept_and_removed() {
    for vendor in ["strongswan", "aws"] {
        let plain = AddSiteRequest {
            secret: "a key that is long enough".into(),
            ..request(vendor)
        };
        let aliased = AddSiteRequest {
            aliases: vec!["100.64.1.0/24".into()],
            ..plain.clone()
        };
        let (edited, response) = added(&parsed(""), &aliased).unwrap();
        assert!(response.advice.contains("100.64.1.0/24"));
        assert!(!response.peer_settings.unwrap().text.contains("100.64."));
        let site = described(&edited.policy);
        assert_eq!(site.remote_networks, ["10.10.1.0/24"]);
        assert_eq!(site.aliases, ["10.10.1.0/24=100.64.1.0/24"]);
        let changed = |remote: &[&str], aliases: &[&str]| {
            let change = UpdateSiteRequest {
                remote_networks: remote.iter().map(|&text| text.into()).collect(),
                aliases: aliases.iter().map(|&text| text.into()).collect(),
                ..update()
            };
            existing::updated(&edited.policy, &change).unwrap().policy
        };
        let wider = changed(&["10.10.1.0/24", "10.10.9.0/24"], &[]);
        assert_eq!(described(&wider).aliases, site.aliases);
        let [both, further] = [
            &["10.10.1.0/24", "10.10.9.0/24"][..],
            &["10.10.9.0/24=100.64.9.0/24"],
        ];
        assert_eq!(
            described(&changed(both, further)).aliases,
            [&site.aliases[0], further[0]]
        );
        assert_eq!(
            described(&changed(both, &["", further[0]])).aliases,
            further
        );
        let moved = changed(&[], &["100.64.2.0/24"]);
        assert_eq!(described(&moved).aliases, ["10.10.1.0/24=100.64.2.0/24"]);
        assert!(
            described(&changed(&["10.10.9.0/24"], &[]))
                .aliases
                .is_empty()
        );
        assert_eq!(
            changed(&[], &[""]),
            added(&parsed(""), &plain).unwrap().0.policy
        );
    }
    for (vendor, alias) in [
        ("google", "100.64.1.0/24"),
        ("", "100.64.0.0/16"),
        ("", "10.10.7.0/24=100.64.1.0/24"),
        ("", "acme"),
    ] {
        let request = AddSiteRequest {
            aliases: vec![alias.into()],
            ..request(vendor)
        };
        assert_eq!(wrong_fields(&parsed(""), &request), ["aliases"], "{alias}");
    }
}
