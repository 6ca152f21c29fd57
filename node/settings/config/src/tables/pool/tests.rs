use crate::parse;
use evergate_ike::policy::Pool;
use std::path::Path;

fn pool(lines: &str) -> Result<Pool, String> {
    let text = format!("[gateways.east]\nouter = ['192.0.2.2/24']\n[pools.p]\n{lines}");
    let parsed = parse(&text, Path::new("."));
    let mut config = parsed.map_err(|problems| problems[0].message.clone())?;
    Ok(config.policy.pools.remove(0))
}

#[test]
fn a_pool_begins_at_the_address_that_is_written() {
    for (addrs, expected) in [
        ("10.3.0.1", "10.3.0.1 10.3.0.1"),
        ("10.99.0.0/24", "10.99.0.1 10.99.0.254"),
        ("10.99.0.100/24", "10.99.0.100 10.99.0.254"),
        ("10.99.0.1/31", "10.99.0.1 10.99.0.1"),
        ("fd09::100/112", "fd09::100 fd09::ffff"),
        ("fd09::/64", "fd09::1 fd09::ffff:ffff:ffff:ffff"),
    ] {
        let pool = pool(&format!("addrs = '{addrs}'")).unwrap();
        assert_eq!(format!("{} {}", pool.first, pool.last), expected);
    }
}

#[test]
fn attributes_are_encoded_by_what_they_look_like() {
    let lines = "addrs = '10.9.0.0/24'\nnetmask = '255.255.240.0'\n\
                 attributes = { 6 = ['10.1.0.2'], 16384 = ['10.1.0.0/16', '0x0aFF', 'hi'] }";
    let pool = pool(lines).unwrap();
    let values: Vec<&[u8]> = pool.attributes.iter().map(|(_, v)| &v[..]).collect();
    let expected: [&[u8]; 4] = [
        &[10, 1, 0, 2],
        &[10, 1, 0, 0, 255, 255, 0, 0],
        &[10, 255],
        b"hi",
    ];
    assert_eq!((&values[..], pool.prefix_len), (&expected[..], Some(20)));
}

#[test]
fn wrong_settings_are_refused_with_their_cause() {
    let long = format!("attributes = {{ 7 = ['{}'] }}", "x".repeat(5000));
    for (line, expected) in [
        (
            "gateway = 'west'",
            "no gateway \"west\", expected one of \"east\"",
        ),
        ("netmask = '255.0.255.0'", "is not a netmask"),
        ("netmask = '/64'", "expected up to /32"),
        ("nbns = ['fd01::1']", "expected an IPv4 address"),
        ("domains = ['a b']", "is not a domain"),
        ("attributes = { 3 = ['10.1.0.1'] }", "expected dns"),
        ("attributes = { 40000 = [] }", "from 1 to 32767"),
        ("attributes = { 7 = ['0xg'] }", "not hexadecimal"),
        (&long, "too many settings to send"),
        ("fixed = { a = 'fd09::1' }", "another family"),
        (
            "fixed = { a = '10.8.0.1', b = '10.8.0.1' }",
            "also fixed for",
        ),
        (
            "fixed = { a = '10.8.0.1' }\n[pools.q]\naddrs = '10.8.0.0/24'",
            "overlap",
        ),
        (
            "fixed = { a = '10.8.0.1' }\n[users.b]\naddresses = ['10.8.0.1']",
            "also fixed for a",
        ),
        ("proxy_arp = true", "not within the network"),
        (
            "[pools.q]\naddrs = 'fd09::1'\ndhcp_inform = true",
            "a pool of IPv4",
        ),
    ] {
        let said = pool(&format!("addrs = '10.9.0.0/24'\n{line}")).unwrap_err();
        assert!(said.contains(expected), "{line}: {said}");
    }
}

#[test]
fn encrypted_resolvers_have_defaults_and_are_checked() {
    let with = |more: &str| {
        let table = "[[pools.p.encrypted_dns]]\nname = 'DNS.test.'";
        pool(&format!(
            "addrs = '10.9.0.0/24'\n{table}\naddrs = ['10.1.0.53']\n{table}\n{more}"
        ))
    };
    let second = "addrs = ['fd01::53']\nalpn = ['h2']\ndohpath = '/q{?dns}'\nport = 8443";
    let all = with(second).unwrap().encrypted_dns;
    assert_eq!(
        Vec::from_iter(all.iter().map(ToString::to_string)),
        [
            "1 dns.test addrs=10.1.0.53 alpn=dot",
            "2 dns.test addrs=fd01::53 alpn=h2 port=8443 dohpath=/q{?dns}"
        ]
    );
    for (old, new, expected) in [
        ("'fd01::53'", "", "addrs is empty"),
        ("'h2'", "'h 2'", "invalid alpn"),
        ("'h2'", "'doq'", "invalid dohpath"),
        ("{?dns}", "", "invalid dohpath"),
        ("port = 8443", "priority = 0", "from 1 to 65535"),
        ("port = 8443", "cert = 'absent.pem'", "cannot read"),
    ] {
        let said = with(&second.replace(old, new)).unwrap_err();
        assert!(said.contains(expected), "{new}: {said}");
    }
}

#[test]
fn dhcp_needs_a_relay_address_at_every_gateway() {
    let by_server = pool("dhcp.servers = ['10.1.0.2']").unwrap();
    assert!(by_server.networks().is_empty() && by_server.size() == 0);
    let second = "[gateways.west]\nouter = ['192.0.2.3/24']\ninner = ['10.1.0.3/24']";
    for (lines, expected) in [
        ("dhcp = {}".to_owned(), "lacks the relay address"),
        (
            format!("dhcp.relay_address = '10.1.0.3'\n{second}"),
            "gateway \"east\" lacks",
        ),
        (
            "dhcp.servers = ['224.0.0.1']".to_owned(),
            "address of a host",
        ),
        (
            "dhcp.servers = ['10.1.0.2']\naddrs = '10.9.0.1'".to_owned(),
            "either addrs or dhcp",
        ),
    ] {
        let said = pool(&lines).unwrap_err();
        assert!(said.contains(expected), "{lines}: {said}");
    }
}

#[test]
fn only_an_address_of_a_shared_pool_follows_its_peer() {
    let text = "[gateways.a]\nouter = ['192.0.2.2/24']\n[gateways.b]\nouter = ['192.0.2.3/24']\n\
                [pools.own]\naddrs = '10.8.0.0/24'\ngateway = 'a'\n[pools.shared]\naddrs = '10.9.0.0/24'\n\
                [connections.c]\npools = ['own', 'shared']";
    let policy = parse(text, Path::new(".")).unwrap().policy;
    let client = evergate_ike::policy::PoolClient {
        policy: &policy,
        connection: &policy.connections[0],
        gateway: policy.gateways[0].id,
        identity: &"carol.test".parse().unwrap(),
        login: None,
    };
    let keeps =
        |address: &str| client.keeps_address_at(address.parse().unwrap(), policy.gateways[1].id);
    assert!(keeps("10.9.0.1") && !keeps("10.8.0.1"));
}

#[test]
fn a_siblings_pool_keeps_its_peers_and_serves_a_sibling_without_a_pool() {
    let gateway = |name| format!("[gateways.{name}]\nouter = ['192.0.2.2/32']\nshared = true\n");
    let text = ["a", "b", "c"].map(gateway).concat()
        + "[pools.pa]\naddrs = '10.9.1.0/24'\ngateway = 'a'\n\
           [pools.pb]\naddrs = '10.9.2.0/24'\ngateway = 'b'\n\
           [connections.c]\npools = ['pa', 'pb']\n[connections.c.children.x]\n";
    let policy = parse(&text, ".".as_ref()).unwrap().policy;
    let identity = "peer.test".parse().unwrap();
    let at = |n: usize| evergate_ike::policy::PoolClient {
        policy: &policy,
        connection: &policy.connections[0],
        gateway: policy.gateways[n].id,
        identity: &identity,
        login: None,
    };
    let pools = |n, wanted: &str| -> Vec<String> {
        let found = at(n).pools_for(wanted.parse().unwrap());
        found.iter().map(|pool| pool.name.clone()).collect()
    };
    assert_eq!(pools(1, "0.0.0.0"), ["pb"]);
    assert_eq!(pools(1, "10.9.1.7"), ["pb", "pa"]);
    assert_eq!(pools(2, "0.0.0.0"), ["pa", "pb"]);
    assert!(at(0).keeps_address_at("10.9.1.7".parse().unwrap(), policy.gateways[1].id));
}
