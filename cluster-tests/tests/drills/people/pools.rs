//! People with addresses from pools, and how the protected network reaches them.

use crate::people::addresses::{Crowd, roaming};
use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio, host};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::eap::{Eap, PASSWORD};
use evergate_cluster_tests::lab::{Lab, PROTECTED};
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, secs, until};
use std::net::UdpSocket;

/// The first addresses of two pools within the protected host's own networks.
const ON_LINK: [&str; 2] = ["10.10.2.100", "fd00:10:2::1000"];

/// Peer 1 is on the protected link. The protected host has no route to the others.
const POOLS: &str = r#"
[pools.guests]
addrs = "172.20.0.3"
fixed = { "peer4.test" = "172.21.0.4" }
masquerade = true
client_to_client = false
[pools.staff]
addrs = "10.10.2.100/24"
ids = ["peer1.test"]
dns = ["10.10.2.53"]
domains = ["corp.test"]
nbns = ["10.10.2.54"]
netmask = "255.255.255.0"
subnet = ["10.10.2.0/24"]
attributes = { 6 = ["10.10.2.55"] }
proxy_arp = true
dhcp_inform = true
[pools.staff6]
addrs = "fd00:10:2::1000/112"
ids = ["peer1.test"]
proxy_arp = true
"#;

fn pings(lab: &Lab, from: &str, to: &str) -> bool {
    lab.exec(from, &["ping", "-c1", "-W1", to]).is_ok()
}

fn reaches(lab: &Lab, from: &str, to: &str) -> Result<()> {
    until(secs(30), &format!("{from} reaches {to}"), || {
        Ok(pings(lab, from, to))
    })
}

/// The link-layer address that the protected host has for a neighbour.
fn neighbour(lab: &Lab, address: &str) -> Result<Option<String>> {
    let entry = lab.exec("host", &["ip", "neigh", "show", address])?;
    let mac = entry
        .split_whitespace()
        .skip_while(|w| *w != "lladdr")
        .nth(1);
    Ok(mac.map(str::to_owned))
}

#[drill]
fn each_pool_has_its_people_its_settings_and_its_way_to_them() -> Result<()> {
    let mut connections = [1, 3, 4].map(|n| roaming(n, &["0.0.0.0", "::"]));
    for (peer, gateway) in &mut connections {
        gateway.pools = ["guests", "staff", "staff6"].map(Into::into).into();
        gateway.local_ts.push("172.20.0.0/15".into());
        peer.remote_ts
            .extend(["172.20.0.0/15", "255.255.255.255/32"].map(Into::into));
    }
    connections[0].1.tables = POOLS.into();
    let crowd = Crowd::start(&connections, &[])?;
    let lab = &crowd.lab;
    let route = lab.exec("gw", &["ip", "route", "get", "172.21.0.4"])?;
    ensure!(
        route.contains("evergate0"),
        "before its owner comes: {route}"
    );
    let expected = [&ON_LINK[..], &["172.20.0.3"], &["172.21.0.4"]];
    for ((peer, (connection, _)), expected) in crowd.peers.iter().zip(&connections).zip(expected) {
        peer.initiate(&connection.name, &connection.name)?;
        assert_eq!(peer.virtual_addresses()?, expected);
    }
    let told = "CPRP(ADDR MASK ADDR6 DNS NBNS SUBNET DHCP)";
    ensure!(
        crowd.peers[0].logged(told)? > 0,
        "strongSwan asks for no domain"
    );

    for address in ON_LINK {
        reaches(lab, "host", address)?;
        lab.ip("host", "neigh flush all")?;
        reaches(lab, "host", address)?;
    }
    ensure!(!pings(lab, "host", "10.10.2.101") && neighbour(lab, "10.10.2.101")?.is_none());
    windows_gets_its_routes(lab)?;
    crowd
        .member
        .ctl(&["rekey", "--child", &child_of(&crowd, C1)?])?;
    windows_gets_its_routes(lab)?;

    // A firewall reload removes the rules, where the kernel lets it.
    lab.exec("gw", &["nft", "flush ruleset"])?;
    for guest in ["peer3", "peer4"] {
        reaches(lab, guest, PROTECTED[0])?;
    }
    let pairs = [
        ("peer3", "172.21.0.4"),
        ("peer3", ON_LINK[0]),
        ("peer1", "172.20.0.3"),
    ];
    for (from, to) in pairs {
        ensure!(!pings(lab, from, to), "{from} reaches {to}");
    }
    crowd.member.reconfigure("client_to_client = false", "")?;
    let file = crowd.member.dir().join("evergate.toml");
    crowd
        .member
        .ctl(&["config", "apply", &file.display().to_string()])?;
    for (from, to) in pairs {
        reaches(lab, from, to)?;
    }
    crowd.finish()
}

fn child_of(crowd: &Crowd, connection: &str) -> Result<String> {
    let sas = crowd.member.sas()?;
    let own = sas.iter().filter(|sa| sa.name == connection);
    let child = own.flat_map(|sa| &sa.children).next();
    child
        .map(|child| child.spi_in.to_string())
        .ok_or_else(|| anyhow::anyhow!("{sas:?}"))
}

/// Peer 1 broadcasts a DHCPINFORM as Windows does. Its other broadcasts reach nobody.
fn windows_gets_its_routes(lab: &Lab) -> Result<()> {
    let other = lab.on("gw", || Ok(UdpSocket::bind("0.0.0.0:5353")?))?;
    let client = lab.on("peer1", || Ok(UdpSocket::bind((ON_LINK[0], 68))?))?;
    client.set_broadcast(true)?;
    client.set_read_timeout(Some(secs(1)))?;
    let mut inform = vec![
        1, 8, 6, 0, b'x', b'i', b'd', b'!', 0, 0, 0, 0, 10, 10, 2, 100,
    ];
    inform.resize(236, 0);
    inform.extend([99, 130, 83, 99, 53, 1, 8, 55, 6, 6, 44, 43, 1, 249, 15, 255]);
    let mut answer = [0; 1500];
    let mut len = 0;
    until(secs(30), "DHCPINFORM is answered", || {
        client.send_to(b"hello", "255.255.255.255:5353")?;
        client.send_to(&inform, "255.255.255.255:67")?;
        len = client.recv(&mut answer)?;
        Ok(true)
    })?;
    ensure!(answer[0] == 2 && answer[4..16] == inform[4..16]);
    let options: [&[u8]; 7] = [
        &[99, 130, 83, 99, 53, 1, 5],
        &[54, 4, 10, 10, 2, 1],
        &[6, 4, 10, 10, 2, 53],
        b"\x0f\x09corp.test",
        &[44, 4, 10, 10, 2, 54],
        &[121, 8, 24, 10, 10, 2, 10, 10, 2, 100],
        &[249, 8, 24, 10, 10, 2, 10, 10, 2, 100, 255],
    ];
    let got = &answer[236..len];
    ensure!(got.starts_with(&options.concat()), "{got:?}");
    other.set_nonblocking(true)?;
    ensure!(
        other.recv(&mut answer).is_err(),
        "a broadcast reached another port"
    );
    Ok(())
}

/// Carol is of the staff and has an address of her own. The first of the staff's is the gateway's.
const PEOPLE: &str = r#"
[pools.guests]
addrs = "10.98.0.0/24"
[pools.staff]
addrs = "10.10.2.1-10.10.2.3"
groups = ["staff"]
proxy_arp = true
[users.carol]
groups = ["staff"]
addresses = ["10.97.0.7"]
"#;

/// Peers 1 and 3 log in as Carol, whose entry is the last of these tables.
fn devices_of_carol(
    pki: &Pki,
    pools: &[&str],
    tables: &str,
) -> Result<[(Connection, Connection); 2]> {
    let mut connections = [1, 3].map(|n| roaming(n, &["0.0.0.0"]));
    let carol = Eap {
        is_listed: false,
        ..Eap::password()
    };
    carol.log_in(&mut connections[0].0, pki)?;
    let logs_in = connections[0].0.clone();
    for (peer, gateway) in &mut connections {
        (peer.local_auth, peer.remote_auth) =
            (logs_in.local_auth.clone(), logs_in.remote_auth.clone());
        *gateway = peer.mirrored();
        gateway.pools = pools.iter().map(|name| (*name).to_owned()).collect();
    }
    connections[0].1.tables = format!("{tables}password = {PASSWORD:?}\n");
    Ok(connections)
}

#[drill]
fn a_phone_and_a_laptop_of_one_user_each_keep_their_tunnel_and_address() -> Result<()> {
    let pki = Pki::new("Root", Key::P256)?;
    let connections = devices_of_carol(&pki, &["guests", "staff"], PEOPLE)?;
    let mut crowd = Crowd::start(&connections, &[])?;
    let route = crowd.lab.exec("gw", &["ip", "route", "get", "10.97.0.7"])?;
    ensure!(route.contains("evergate0"), "before she comes: {route}");
    crowd.peers[0].initiate("c1", "c1")?;
    crowd.peers[1].initiate("c3", "c3")?;
    ensure!(crowd.peers[1].logged("N(INIT_CONTACT)")? > 0);
    let both_work = |crowd: &Crowd| {
        for (peer, address) in crowd.peers.iter().zip(["10.97.0.7", "10.10.2.2"]) {
            let got = peer.virtual_addresses()?;
            ensure!(got.iter().all(|got| got == address), "{got:?}");
            reaches(&crowd.lab, "host", address)?;
        }
        until(secs(30), "each device has one tunnel", || {
            let sas = crowd.member.sas()?;
            Ok(sas.iter().filter(|sa| sa.established).count() == 2)
        })
    };
    both_work(&crowd)?;
    // The laptop loses its state, and its new tunnel replaces only its own.
    crowd.peers[1].process().kill9()?;
    crowd.peers[1] = StrongSwan::start(
        &crowd.lab,
        "peer3",
        Esp::InUdp,
        std::slice::from_ref(&connections[1].0),
    )?;
    crowd.peers[1].initiate("c3", "c3")?;
    both_work(&crowd)?;
    crowd.finish()
}

/// Carol's address is in no pool. The protected host has no route to either of her devices.
const GUESTS: &str = r#"
[pools.guests]
addrs = "172.20.0.3"
masquerade = true
client_to_client = false
[users.carol]
addresses = ["172.21.0.7"]
"#;

#[drill]
fn an_address_outside_every_pool_is_masqueraded_and_isolated_as_its_pool() -> Result<()> {
    let pki = Pki::new("Root", Key::P256)?;
    let mut connections = devices_of_carol(&pki, &["guests"], GUESTS)?;
    for (peer, gateway) in &mut connections {
        gateway.local_ts.push("172.20.0.0/15".into());
        peer.remote_ts.push("172.20.0.0/15".into());
    }
    let crowd = Crowd::start(&connections, &[])?;
    let lab = &crowd.lab;
    for (peer, name) in crowd.peers.iter().zip(["c1", "c3"]) {
        peer.initiate(name, name)?;
    }
    assert_eq!(crowd.peers[0].virtual_addresses()?, ["172.21.0.7"]);
    reaches(lab, "peer1", PROTECTED[0])?;
    reaches(lab, "peer3", PROTECTED[0])?;
    let pairs = [("peer1", "172.20.0.3"), ("peer3", "172.21.0.7")];
    for (from, to) in pairs {
        ensure!(!pings(lab, from, to), "{from} reaches {to}");
    }
    crowd.member.reconfigure("client_to_client = false", "")?;
    let file = crowd.member.dir().join("evergate.toml");
    crowd
        .member
        .ctl(&["config", "apply", &file.display().to_string()])?;
    for (from, to) in pairs {
        reaches(lab, from, to)?;
    }
    crowd.finish()
}

/// The first pool is that of a gateway to which the peer does not connect.
const SPLIT: &str = r#"
[pools.west]
addrs = "10.98.0.0/24"
gateway = "g2"
[pools.east]
addrs = "10.10.2.100/24"
gateway = "g1"
proxy_arp = true
[pools.east6]
addrs = "fd00:10:2::1000/112"
gateway = "g1"
proxy_arp = true
"#;

#[drill]
fn only_the_owner_answers_for_a_peer_and_a_successor_announces_it() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &Gateway::several(2), |c| {
        c.local_ts.clear();
        c.vips = vec!["0.0.0.0".into(), "::".into()];
        c.pools = ["west", "east", "east6"].map(Into::into).into();
        c.tables = SPLIT.into();
    })?;
    trio.up("g1")?;
    assert_eq!(trio.peer.virtual_addresses()?, ON_LINK);
    let points_to = |lab: &Lab, member: usize| {
        let mac = lab.exec(&host(member), &["cat", "/sys/class/net/in0/address"])?;
        until(secs(30), "the protected host knows the owner", || {
            let known = [neighbour(lab, ON_LINK[0])?, neighbour(lab, ON_LINK[1])?];
            Ok(known
                .iter()
                .all(|known| known.as_deref() == Some(mac.trim())))
        })?;
        ON_LINK
            .iter()
            .try_for_each(|address| reaches(lab, "host", address))
    };
    for address in ON_LINK {
        reaches(&trio.lab, "host", address)?;
    }
    let first = trio.active("g1")?;
    points_to(&trio.lab, first)?;

    // The protected host sends nothing meanwhile, so only an announcement can tell it.
    trio.members[first].kill9()?;
    let second = trio.active("g1")?;
    points_to(&trio.lab, second)?;

    let cut = evergate_cluster_tests::capture::now();
    trio.cut(second, true)?;
    evergate_cluster_tests::fencer::logged(&trio.members[second], "holdover", cut)?;
    trio.lab.ip("host", "neigh flush all")?;
    for address in ON_LINK {
        reaches(&trio.lab, "host", address)?;
    }
    // Another host has an address of the gateway, as a successor would.
    let rival = |verb| {
        trio.lab.ip(
            "host",
            &format!("addr {verb} fd00:10:2::1/128 dev eth0 nodad"),
        )
    };
    rival("add")?;
    evergate_cluster_tests::fencer::logged(&trio.members[second], "lease-expired", cut)?;
    rival("del")?;
    until(
        secs(30),
        "a member whose holdover has ended is silent",
        || {
            trio.lab.ip("host", "neigh flush all")?;
            let asked = |address| {
                Ok(!pings(&trio.lab, "host", address) && neighbour(&trio.lab, address)?.is_none())
            };
            ON_LINK.into_iter().try_fold(true, |all, address| {
                asked(address).map(|silent| all && silent)
            })
        },
    )?;
    trio.cut(second, false)?;
    for address in ON_LINK {
        reaches(&trio.lab, "host", address)?;
    }

    trio.peer.terminate(C1)?;
    trio.up("g1")?;
    assert_eq!(trio.peer.virtual_addresses()?[2..], ON_LINK);
    trio.finish()?;
    Ok(())
}

#[drill]
fn no_member_gives_away_the_address_of_another() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |c| {
        c.local_ts.clear();
        c.vips = vec!["0.0.0.0".into()];
        c.pools = vec!["lan".into()];
        c.tables = "[pools.lan]\naddrs = '10.10.2.100-10.10.2.101'\n".into();
    })?;
    let active = trio.active("g1")?;
    let standby = (active + 1) % trio.members.len();
    trio.up("g1")?;
    // The peer would get its address again, had a standby not been given it meanwhile.
    trio.lab
        .ip(&host(standby), "addr add 10.10.2.100/32 dev in0")?;
    until(secs(60), "the doctor finds the address twice", || {
        let said = trio.members[active].ctl(&["doctor"])?;
        ensure!(
            said.contains("10.10.2.100 is leased to peer1.test"),
            "{said}"
        );
        Ok(true)
    })?;
    trio.peer.terminate(C1)?;
    trio.up("g1")?;
    assert_eq!(
        trio.peer.virtual_addresses()?,
        ["10.10.2.100", "10.10.2.101"]
    );
    trio.finish().map(drop)
}
