//! NAT in tunnels: the peer sees other addresses, and its connections survive the loss of a member.

use crate::data_plane::kernel_plane::in_kernel;
use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Trio, host};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::{Family, Lab, inside};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, secs, until};
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};

const G: &str = "g1";

/// The protected host's first addresses are mapped. Its address 10.10.2.77 is hidden.
const NAT: &str =
    "netmap = { '10.10.2.8/29' = '10.202.0.16/29', 'fd00:10:2::/64' = 'fd00:202::/64' }
snat = { '10.10.2.0/24' = '10.202.0.1' }
";

/// Without this firewall, a successor would pick up a mapped connection from any packet.
const FIREWALL: &str = "add table inet firewall; \
    add chain inet firewall pass { type filter hook forward priority 0; }; \
    add rule inet firewall pass ct state invalid drop; \
    add rule inet firewall pass ct state new tcp flags & (syn | ack) != syn drop";

/// Connects one host to another. Returns the server's and the client's end, and the address under
/// which the server sees the client.
fn connect(
    lab: &Lab,
    (client, server): (&str, &str),
    to: &str,
) -> Result<([TcpStream; 2], IpAddr)> {
    let listener = lab.on(server, || Ok(TcpListener::bind("[::]:0")?))?;
    let to = SocketAddr::new(to.parse()?, listener.local_addr()?.port());
    let near = lab.on(client, || Ok(TcpStream::connect_timeout(&to, secs(20))?))?;
    let (far, seen) = listener.accept()?;
    Ok(([far, near], seen.ip().to_canonical()))
}

/// Sends a word from the server to the client, and one back.
fn talk([server, client]: &[TcpStream; 2]) -> Result<()> {
    for (mut from, mut to) in [(server, client), (client, server)] {
        to.set_read_timeout(Some(secs(30)))?;
        from.write_all(b"word")?;
        to.read_exact(&mut [0; 4])?;
    }
    Ok(())
}

/// Opens connections through each translation of the gateway on the host `owner`.
fn open_translated(lab: &Lab, owner: &str) -> Result<Vec<[TcpStream; 2]>> {
    let [peer4, peer6] = inside(1);
    let inwards = ("peer1", "host");
    let outwards = ("host", "peer1");
    let mut connections = Vec::new();
    let mut open = |hosts: (&str, &str), to: &str, seen_as: &str| -> Result<()> {
        let (ends, seen) = connect(lab, hosts, to)?;
        ensure!(seen == seen_as.parse::<IpAddr>()?, "{to} sees {seen}");
        talk(&ends)?;
        connections.push(ends);
        Ok(())
    };
    open(inwards, "10.202.0.18", &peer4)?;
    open(inwards, "fd00:202::10", &peer6)?;
    open(outwards, &peer4, "10.202.0.18")?;
    open(outwards, &peer6, "fd00:202::10")?;
    lab.ip("host", "addr add 10.10.2.77/32 dev lo")?;
    lab.ip(
        "host",
        &format!("route add {peer4} via 10.10.2.1 src 10.10.2.77"),
    )?;
    open(outwards, &peer4, "10.202.0.1")?;

    // A packet to the hiding address that belongs to no flow is dropped, whatever the routes say.
    lab.ip(owner, "route add 10.202.0.1 via 10.10.2.10")?;
    let hiding: SocketAddr = "10.202.0.1:9".parse()?;
    until(secs(20), "the packet is dropped", || {
        lab.on("peer1", || {
            Ok(TcpStream::connect_timeout(&hiding, millis(50)).is_ok())
        })?;
        let list = "list chain inet evergate-tunnelnat-evergate0 untranslated";
        let rules = lab.exec(owner, &["nft", list])?;
        Ok(rules
            .lines()
            .any(|rule| rule.contains("10.202.0.1 ") && !rule.contains("packets 0 ")))
    })?;

    Ok(connections)
}

fn asks_for_translated(c: &mut Connection) {
    c.remote_ts = vec!["10.202.0.0/24".into(), "fd00:202::/64".into()];
}

#[drill(quick)]
fn translated_connections_survive_a_move_and_a_kill() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), asks_for_translated)?;
    let child = format!("[connections.{C1}.children.{C1}]\n");
    for n in 0..MEMBERS {
        trio.lab.exec(&host(n), &["nft", FIREWALL])?;
        trio.members[n].reconfigure(&child, &format!("{child}{NAT}"))?;
        trio.members[n].spawn(&[])?;
    }
    trio.all_serve()?;
    trio.up(G)?;
    let first = trio.active(G)?;

    let connections = open_translated(&trio.lab, &host(first))?;
    let second = (first + 1) % MEMBERS;
    trio.move_to(first, G, second)?;
    connections.iter().try_for_each(talk)?;
    trio.members[second].kill9()?;
    trio.active(G)?;
    connections.iter().try_for_each(talk)?;
    trio.finish().map(drop)
}

/// Translates on a standalone member.
fn translates_alone(change: impl Fn(&mut Setup)) -> Result<()> {
    let mut setup = Setup::new(Family::V4);
    asks_for_translated(&mut setup.peer);
    setup.gateway = setup.peer.mirrored();
    setup.gateway.actions = NAT.into();
    change(&mut setup);
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    drop(open_translated(&duo.lab, "gw")?);
    duo.finish().map(drop)
}

#[drill]
fn a_route_based_child_translates() -> Result<()> {
    translates_alone(|setup| {
        setup.gateway.actions += "interface = 'site'";
        setup.gateway.tables =
            "[interfaces.site]\nroutes = ['10.10.1.0/24', 'fd00:10:1::/64']\n".into();
    })
}

#[drill(everything, guest)]
fn the_kernels_data_plane_translates() -> Result<()> {
    translates_alone(|setup| {
        in_kernel(&mut setup.gateway);
        in_kernel(&mut setup.peer);
        setup.esp = Esp::Kernel;
    })
}
