use super::*;
use crate::{
    identity::Identity,
    policy::{AddressTerms, Policy},
    record::{Entitlements, Login},
    sa::tests::testing_policy,
};
use evergate_model::GatewayId;

const EAST: GatewayId = GatewayId(1);
const WEST: GatewayId = GatewayId(2);

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// Pool number `n` has 10.9.n.1 to 10.9.n.9, and its DNS server is 10.1.0.n.
fn policy() -> Policy {
    let pool = |n: u8, name| Pool {
        dns: vec![[10, 1, 0, n].into()],
        ..Pool::new(name, [10, 9, n, 1].into(), [10, 9, n, 9].into())
    };
    let mut pools = vec![
        pool(1, "east"),
        pool(2, "west"),
        pool(3, "admins"),
        Pool::new("v6", ip("fd09::1"), ip("fd09::9")),
        pool(4, "unlisted"),
    ];
    (pools[0].gateway, pools[1].gateway) = (Some(EAST), Some(WEST));
    pools[0].fixed = [(ip("10.8.0.1"), "dave.test".parse().unwrap())].into();
    pools[2].groups = vec!["admins".into()];
    pools[2].ids = vec!["*.admin.test".parse().unwrap()];
    let mut policy = testing_policy();
    policy.connections[0].pools = pools[..4].iter().map(|p| p.name.clone()).collect();
    policy.pools = pools;
    policy
}

fn login(radius: bool, grant: Entitlements) -> Login {
    Login {
        user: "carol".into(),
        device: "phone.test".parse().unwrap(),
        radius: radius.then(|| "main".into()),
        session: 1,
        account: None,
        grant,
    }
}

fn client<'a>(policy: &'a Policy, id: &'a Identity, login: Option<&'a Login>) -> PoolClient<'a> {
    PoolClient {
        policy,
        connection: &policy.connections[0],
        gateway: EAST,
        identity: id,
        login,
    }
}

/// The pools and terms of a peer that asks for both families.
fn asked(client: &PoolClient<'_>) -> Option<(String, AddressTerms)> {
    let both = Payload::Cp(request(&[ip("0.0.0.0"), ip("::")]));
    match question(client, &[both], false)? {
        Question::Addresses { pools, terms, .. } => Some((pools.join(" "), *terms)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn pools_are_chosen_by_gateway_identity_group_and_radius() {
    let policy = policy();
    let carol = "carol.test".parse().unwrap();
    let pools = |client: PoolClient<'_>| asked(&client).map(|(pools, _)| pools);
    let mut plain = client(&policy, &carol, None);
    assert_eq!(pools(plain).unwrap(), "east v6");
    plain.gateway = WEST;
    assert_eq!(pools(plain).unwrap(), "west v6");
    let admin = "erin.admin.test".parse().unwrap();
    assert_eq!(pools(client(&policy, &admin, None)).unwrap(), "admins v6");
    for (group, pool, expected) in [
        ("admins", None, Some("admins v6")),
        ("guests", None, Some("east v6")),
        ("admins", Some("unlisted"), Some("unlisted v6")),
        ("admins", Some("west"), Some("v6")),
        ("admins", Some("misspelt"), None),
    ] {
        let grant = Entitlements {
            groups: vec![group.into()],
            pools: pool.into_iter().map(Into::into).collect(),
            ..Entitlements::default()
        };
        let got = pools(client(&policy, &carol, Some(&login(true, grant))));
        assert_eq!(got.as_deref(), expected, "{group} {pool:?}");
    }
}

#[test]
fn own_addresses_need_no_pool_but_must_be_routed_to_this_gateway() {
    let mut policy = policy();
    let dave = "dave.test".parse().unwrap();
    let grant = Entitlements {
        addresses: vec![ip("10.9.2.5"), ip("10.7.0.1")],
        ..Entitlements::default()
    };
    let local = login(false, grant.clone());
    let remote = login(true, grant);
    let (_, terms) = asked(&client(&policy, &dave, Some(&local))).unwrap();
    assert_eq!(terms.fixed, [ip("10.7.0.1"), ip("10.8.0.1")]);
    assert_eq!(terms.device, Some(local.device));
    policy.connections[0].pools.clear();
    let (pools, terms) = asked(&client(&policy, &dave, Some(&remote))).unwrap();
    assert!(pools.is_empty() && terms.fixed.is_empty());
    assert_eq!(terms.granted, [ip("10.7.0.1")]);
    assert_eq!(asked(&client(&policy, &dave, None)), None);
}

fn answered(client: &PoolClient<'_>, kinds: &[u16], addresses: &[&str]) -> Vec<(u16, Vec<u8>)> {
    let attributes = kinds.iter().map(|kind| attribute(CfgAttrType(*kind), &[]));
    let request = Configuration {
        kind: CfgType::REQUEST,
        attributes: attributes.collect(),
    };
    let addresses: Vec<IpAddr> = addresses.iter().map(|a| ip(a)).collect();
    let all = reply(client, &request, &addresses, &[], None)
        .attributes
        .into_iter();
    all.map(|a| (a.kind.0, a.value)).collect()
}

#[test]
fn each_client_gets_the_settings_of_the_pools_that_its_addresses_are_from() {
    const WINDOWS: &[u16] = &[1, 3, 4, 23456, 8, 10, 23457];
    const APPLE: &[u16] = &[1, 2, 6, 3, 8, 12, 10, 25];
    let mut policy = policy();
    let carol = "carol.test".parse().unwrap();
    let east = &mut policy.pools[0];
    east.domains = vec!["corp.test".into()];
    east.nbns = vec![[10, 1, 0, 7].into()];
    east.prefix_len = Some(20);
    east.subnets = vec!["10.1.0.0/16".parse().unwrap(), "fd01::/48".parse().unwrap()];
    east.attributes = vec![(CfgAttrType(28672), b"hello".to_vec())];
    policy.pools[3].prefix_len = Some(64);
    policy.pools[3].dns = vec![ip("10.1.0.1")];
    let carol = client(&policy, &carol, None);
    let expected = [
        (1, vec![10, 9, 1, 1]),
        (2, vec![255, 255, 240, 0]),
        (3, vec![10, 1, 0, 1]),
        (4, vec![10, 1, 0, 7]),
        (13, vec![10, 1, 0, 0, 255, 255, 0, 0]),
        (28672, b"hello".to_vec()),
    ];
    assert_eq!(answered(&carol, WINDOWS, &["10.9.1.1"]), expected);
    assert_eq!(answered(&carol, WINDOWS, &["10.7.0.1"])[1..], expected[1..]);
    let apple = answered(&carol, APPLE, &["10.9.1.1", "fd09::1"]);
    let kinds: Vec<u16> = apple.iter().map(|(kind, _)| *kind).collect();
    assert_eq!(kinds, [1, 2, 8, 3, 25, 4, 13, 15, 28672]);
    assert_eq!((apple[2].1[16], apple[7].1[16]), (64, 48));
    assert_eq!(apple[4].1, b"corp.test");
    let other = answered(&carol, &[1, 14], &["10.9.3.1"]);
    assert_eq!(other[1], (3, vec![10, 1, 0, 3]));
    assert_eq!((other[2].0, &other[2].1[..4]), (14, &[0, 1, 0, 2][..]));
}

#[test]
fn a_domain_needs_a_server_and_those_from_radius_come_instead() {
    let mut policy = policy();
    let carol = "carol.test".parse().unwrap();
    policy.pools[0].domains = vec!["corp.test".into()];
    let grant = Entitlements {
        dns: vec![ip("10.2.0.53")],
        ..Entitlements::default()
    };
    let login = login(true, grant);
    let got = answered(&client(&policy, &carol, Some(&login)), &[25], &["10.9.1.1"]);
    assert_eq!(
        got[1..],
        [(3, vec![10, 2, 0, 53]), (25, b"corp.test".to_vec())]
    );
    policy.pools[0].dns.clear();
    let got = answered(&client(&policy, &carol, None), &[25], &["10.9.1.1"]);
    assert_eq!(got.len(), 1);
}

#[test]
fn subnets_are_sent_only_as_far_as_they_are_routed() {
    let mut pool = Pool::new("p", ip("10.9.1.1"), ip("10.9.1.9"));
    pool.subnets = vec![
        "10.1.0.0/16".parse().unwrap(),
        "10.2.0.0/16".parse().unwrap(),
    ];
    let routes: [IpNet; 1] = ["10.1.5.0/24".parse().unwrap()];
    let sent = of_pool(&pool, &[ip("10.9.1.1")], Some(&routes[..]));
    let value = [10, 1, 5, 0, 255, 255, 255, 0];
    assert_eq!(sent, [attribute(CfgAttrType::INTERNAL_IP4_SUBNET, &value)]);
}

#[test]
fn only_well_formed_servers_and_domains_are_taken_from_a_reply() {
    let domain = |name: &str| attribute(CfgAttrType::INTERNAL_DNS_DOMAIN, name.as_bytes());
    let server = |value: &[u8]| attribute(CfgAttrType::INTERNAL_IP4_DNS, value);
    let names = ["Corp.Test.", "", ".", "-x", "a b", "a\nb", "$(a)"];
    let mut reply = Configuration {
        kind: CfgType::REPLY,
        attributes: names.map(domain).into(),
    };
    reply.attributes.extend([server(&[]), server(&[0; 4])]);
    assert_eq!(dns(&reply), None);
    reply
        .attributes
        .extend((1..99).map(|n| server(&[10, 1, 0, n])));
    let settings = dns(&reply).unwrap();
    assert_eq!(settings.domains, ["corp.test"]);
    assert_eq!(settings.servers.len(), MAX_DNS_ENTRIES);
}

#[test]
fn encrypted_dns_is_for_clients_that_ask_in_its_family_and_is_enough_for_a_domain() {
    let mut policy = policy();
    let carol = "carol.test".parse().unwrap();
    let east = &mut policy.pools[0];
    (east.dns, east.domains) = (Vec::new(), vec!["corp.test".into()]);
    east.encrypted_dns = vec![EncryptedResolver {
        priority: 1,
        name: "dns.corp.test".into(),
        addresses: vec![ip("10.1.0.53")],
        spki_sha256: Some([7; 32]),
        ..EncryptedResolver::default()
    }];
    let kinds = |login: Option<&Login>, asked: &[u16]| -> Vec<u16> {
        let got = answered(&client(&policy, &carol, login), asked, &["10.9.1.1"]);
        got.into_iter().map(|(kind, _)| kind).collect()
    };
    assert_eq!(kinds(None, &[25, 27, 28]), [1, 27, 29, 25]);
    assert_eq!(kinds(None, &[25, 28, 29]), [1]);
    let grant = Entitlements {
        dns: vec![ip("10.2.0.53")],
        ..Entitlements::default()
    };
    assert_eq!(kinds(Some(&login(true, grant)), &[27]), [1, 3]);
    let carol = client(&policy, &carol, None);
    let ours = request(&[ip("0.0.0.0")]);
    let taken = dns(&reply(&carol, &ours, &[ip("10.9.1.1")], &[], None)).unwrap();
    assert_eq!(taken.encrypted, policy.pools[0].encrypted_dns);
}
