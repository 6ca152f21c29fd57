//! What needs no tunnel, and what follows a change of the policy or of the member's file.

use super::member;
use super::packets::{Crossing, Fate, Fate::Dropped, Fate::Passed, Packet};
use anyhow::ensure;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};
use serde_json::Value;
use std::net::UdpSocket;

const GATEWAY: (&str, &str) = ("gw", "192.0.2.1");
const PEER: (&str, &str) = ("peer1", "192.0.2.2");
const IN: bool = true;
const OUT: bool = false;

/// Checks the fates of datagrams, each given by its local end, its remote end and its direction.
fn expect(crossing: &mut Crossing, all: &[(&str, &str, bool, Fate)]) -> Result<()> {
    let packet = |&(local, remote, is_inbound, _)| Packet::udp(local, remote, is_inbound);
    let packets = all.iter().map(packet).collect::<Result<Vec<_>>>()?;
    let expected = Vec::from_iter(all.iter().map(|(.., fate)| *fate));
    let fates = crossing.fates(&packets, &expected)?;
    ensure!(fates == expected, "{all:#?} met {fates:?}");
    Ok(())
}

fn child(local: &str, remote: &str, more: &str) -> String {
    format!(
        "[connections.c.children.net]\nlocal_ts = ['{local}']\nremote_ts = ['{remote}']\n{more}\n"
    )
}

#[drill]
fn a_default_route_locks_nobody_out_and_our_network_counts_only_on_its_link() -> Result<()> {
    let mut crossing = Crossing::new()?;
    let tables = child("10.10.2.0/25", "0.0.0.0/0", "pass_other_traffic = true");
    let mut gateway = member(&crossing.lab, GATEWAY, "", &tables)?;
    let inner = crossing
        .lab
        .on("host", || Ok(UdpSocket::bind("10.10.2.10:0")?))?;
    let own = crossing
        .lab
        .on("gw", || Ok(UdpSocket::bind("10.10.2.1:53")?))?;
    own.set_read_timeout(Some(secs(20)))?;
    for (to, verdict) in [
        ("192.0.2.2:22", "passes gw in the clear"),
        ("10.10.2.10:22", "no Child SA"),
    ] {
        let said = format!("{:?}", gateway.ctl(&["trace", "198.51.100.1", to]));
        ensure!(said.contains(verdict), "{said}");
    }
    for _ in ["running", "stopped"] {
        expect(
            &mut crossing,
            &[
                ("192.0.2.2:7", "198.51.100.1:7", IN, Passed),
                ("192.0.2.2:7", "198.51.100.1:7", OUT, Passed),
                ("10.10.2.10:7", "198.51.100.1:7", IN, Dropped),
                ("10.10.2.10:7", "198.51.100.1:7", OUT, Dropped),
                ("10.10.2.1:7", "10.10.2.10:7", IN, Dropped),
            ],
        )?;
        inner.send_to(b"from its own link", own.local_addr()?)?;
        own.recv(&mut [0; 32])?;
        if gateway.process().is_ok() {
            gateway.stop()?;
        }
    }
    crossing.lab.passed();
    Ok(())
}

#[drill]
fn ike_and_esp_pass_between_hosts_whose_other_packets_must_not() -> Result<()> {
    let mut crossing = Crossing::new()?;
    crossing
        .lab
        .sysctl("gw", &["net.ipv4.conf.all.rp_filter=1"])?;
    // The gateway does not know its peer's address, so only the SA says what is protected.
    let ends = |more| child("dynamic[udp/7]", "dynamic[udp/7]", more);
    let tables = ends("mode = 'transport'\npass_other_traffic = true");
    let gateway = member(&crossing.lab, ("gw", "192.0.2.0/24"), "", &tables)?;
    let mut peer = member(&crossing.lab, PEER, "keep_closed = false", &tables)?;
    peer.initiate("c", "net")?;
    let sender = crossing
        .lab
        .on("peer1", || Ok(UdpSocket::bind("192.0.2.1:7")?))?;
    until(secs(20), "ESP arrives", || {
        sender.send_to(b"protected", "192.0.2.2:7")?;
        let sas: Value = serde_json::from_str(&gateway.ctl(&["sas", "--json"])?)?;
        Ok(sas[0]["children"][0]["stats"]["packets_in"].as_u64() > Some(0))
    })?;
    // The peer loses its IPsec.
    peer.stop()?;
    let (covered, other) = (
        ("192.0.2.2:7", "192.0.2.1:7"),
        ("192.0.2.2:8", "192.0.2.1:7"),
    );
    let both = |fate| {
        [
            (covered.0, covered.1, IN, Dropped),
            (other.0, other.1, IN, fate),
            (other.0, other.1, OUT, fate),
        ]
    };
    expect(&mut crossing, &both(Passed))?;
    for (value, fate) in [(false, Dropped), (true, Passed)] {
        let setting = format!("children.net.pass_other_traffic={value}");
        let said = gateway.ctl(&["set", "connection", "c", &setting])?;
        ensure!(!said.contains("disconnect"), "{said}");
        until(secs(20), "the key applies", || {
            let packet = Packet::udp(other.0, other.1, OUT)?;
            Ok(crossing.fates(&[packet], &[])? == [fate])
        })?;
        expect(&mut crossing, &both(fate))?;
    }
    crossing.lab.passed();
    Ok(())
}

#[drill]
fn source_nat_and_a_new_name_of_the_device_open_nothing() -> Result<()> {
    let mut crossing = Crossing::new()?;
    let routed = "[interfaces.cloud]\naddresses = ['169.254.9.2/30']\nroutes = ['10.30.0.0/16']\n";
    let nat = "pass_other_traffic = true\nsnat = { '10.10.2.10' = '172.31.0.1' }";
    let tables = child("172.31.0.1", "10.20.0.0/16", nat) + routed;
    let mut gateway = member(&crossing.lab, GATEWAY, "tun = 'first'", &tables)?;
    let link = crossing
        .lab
        .exec("gw", &["ip", "address", "show", "cloud"])?;
    ensure!(link.contains("inet6 fe80::"), "{link}");
    let foreign = "add table ip nat; add chain ip nat post { type nat hook postrouting priority 100; }; \
                   add rule ip nat post udp dport 8 snat to 172.31.0.1";
    crossing.lab.exec("gw", &["nft", foreign])?;
    let fates = [
        ("10.10.2.10:7", "10.20.0.1:7", OUT, Dropped),
        ("10.10.2.10:7", "10.20.0.1:7", IN, Dropped),
        ("10.10.2.70:7", "10.20.0.1:7", OUT, Passed),
        ("10.10.2.70:7", "10.30.0.1:7", OUT, Dropped),
        ("10.10.2.70:7", "10.30.0.1:7", IN, Dropped),
    ];
    expect(&mut crossing, &fates)?;
    // Its source changes, so it would not be recognised if it arrived.
    expect(
        &mut crossing,
        &[("10.10.2.70:7", "10.20.0.1:8", OUT, Dropped)],
    )?;
    let list = |crossing: &Crossing, what| crossing.lab.exec("gw", &["nft", what]);
    let escaped = list(&crossing, "list chain inet evergate-clear-first escaped")?;
    ensure!(escaped.contains("counter packets 1 "), "{escaped}");

    gateway.kill9()?;
    gateway.reconfigure("'first'", "'second'")?;
    gateway.start_again(&[])?;
    expect(&mut crossing, &fates)?;
    let left = |crossing: &Crossing| {
        let links = crossing.lab.exec("gw", &["ip", "link"])?;
        Ok::<_, anyhow::Error>(list(crossing, "list ruleset")? + &links)
    };
    let state = left(&crossing)?;
    ensure!(!state.contains("first"), "{state}");
    gateway.stop()?;
    crossing.lab.ip("gw", "route flush 10.30.0.0/16")?;
    expect(&mut crossing, &fates)?;
    gateway.offline(&["cleanup"])?;
    let state = left(&crossing)?;
    ensure!(!state.contains("second"), "{state}");
    crossing.lab.passed();
    Ok(())
}

#[drill]
fn a_packet_that_passes_takes_no_vxlan_packet_past_the_tunnel() -> Result<()> {
    let mut crossing = Crossing::new()?;
    let overlay = [
        "link add overlay type vxlan id 1 remote 10.40.0.1 dstport 4789",
        // It must send nothing of its own.
        "link set overlay addrgenmode none",
        "link set overlay up",
        "route add 10.20.0.0/16 dev overlay",
        "neighbour add 10.20.0.1 dev overlay lladdr 02:00:00:00:00:01",
    ];
    crossing.lab.ip_batch("gw", &overlay)?;
    let whole = "[connections.c.children.underlay]\nremote_ts = ['10.40.0.1']\n";
    let tables = child("10.10.2.10", "10.20.0.0/16", "pass_other_traffic = true") + whole;
    let gateway = member(&crossing.lab, GATEWAY, "", &tables)?;
    expect(
        &mut crossing,
        &[("10.10.2.70:7", "10.20.0.1:7", OUT, Dropped)],
    )?;
    until(secs(20), "the VXLAN packet enters the tunnel", || {
        Ok(gateway.status()?["data_plane"]["drops"]["no_child"].as_u64() > Some(0))
    })?;
    crossing.lab.passed();
    Ok(())
}

#[drill]
fn a_hosts_other_traffic_has_its_own_source_and_outlasts_a_strict_filter() -> Result<()> {
    let mut crossing = Crossing::new()?;
    let tables = child(
        "10.10.2.0/25",
        "10.20.0.0/16[udp/7]",
        "pass_other_traffic = true",
    );
    let _gateway = member(&crossing.lab, GATEWAY, "", &tables)?;
    let unbound = crossing
        .lab
        .on("gw", || Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    unbound.connect("10.20.0.1:8")?;
    let source = unbound.local_addr()?.ip();
    ensure!(source.to_string() == "192.0.2.2", "its source is {source}");
    crossing
        .lab
        .sysctl("gw", &["net.ipv4.conf.all.rp_filter=1"])?;
    until(secs(20), "other traffic arrives", || {
        let packet = Packet::udp("192.0.2.2:7", "10.20.0.1:8", IN)?;
        Ok(crossing.fates(&[packet], &[])? == [Passed])
    })?;
    crossing.lab.passed();
    Ok(())
}

#[drill]
fn no_port_forward_and_no_default_route_lets_a_peers_address_in() -> Result<()> {
    // A selective child brings rules of its own for both families.
    ["true", "false"].into_iter().try_for_each(port_forwards)
}

fn port_forwards(passes_other_traffic: &str) -> Result<()> {
    let mut crossing = Crossing::new()?;
    let tables = child("10.10.2.0/25", "0.0.0.0/0", "")
        + "[connections.c.children.whole]\nlocal_ts = ['10.10.2.0/25']\nremote_ts = ['10.20.0.0/16']
        [connections.c.children.some]\nlocal_ts = ['fd00:10:2::/64']\nremote_ts = ['fd00:20::/32']
        pass_other_traffic = " + passes_other_traffic;
    let _gateway = member(&crossing.lab, GATEWAY, "", &tables)?;
    let lab = &crossing.lab;
    let forward = "add table inet nat; add chain inet nat pre { type nat hook prerouting priority -100; }; \
                   add rule inet nat pre udp dport 54 dnat ip6 to [fd00:10:2::1]:53; \
                   add rule inet nat pre udp dport 54 dnat ip to 10.10.2.1:53";
    lab.exec("gw", &["nft", forward])?;
    lab.ip_batch(
        "peer1",
        &["addr add 10.20.0.1 dev lo", "addr add fd00:20::1 dev lo"],
    )?;
    // No answer can leave, so the gateway's socket is asked directly.
    let own = lab.on("gw", || Ok(UdpSocket::bind("[::]:53")?))?;
    own.set_read_timeout(Some(secs(20)))?;
    let send = |from, to, text: &str| {
        let socket = lab.on("peer1", || Ok(UdpSocket::bind((from, 0))?))?;
        Ok::<_, anyhow::Error>(socket.send_to(text.as_bytes(), to)?)
    };
    for (from, to, is_delivered) in [
        ("192.0.2.1", "10.10.2.1:53", false),
        ("10.20.0.1", "192.0.2.2:53", false),
        ("192.0.2.1", "192.0.2.2:54", false),
        ("fd00:20::1", "[2001:db8::2]:54", false),
        (
            "fd00:20::1",
            "[2001:db8::2]:53",
            passes_other_traffic == "true",
        ),
        ("192.0.2.1", "192.0.2.2:53", true),
    ] {
        let text = format!("{from} to {to}");
        send(from, to, &text)?;
        if is_delivered {
            let mut buffer = [0; 64];
            let len = own.recv(&mut buffer)?;
            let first = String::from_utf8_lossy(&buffer[..len]);
            ensure!(first == text, "cleartext from {first} has arrived");
        }
    }
    crossing.lab.passed();
    Ok(())
}
