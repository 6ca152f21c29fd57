//! Two partners have the same network and the same hosts, and neither translates anything.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, Trio};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::{Lab, PROTECTED, inside};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, secs, until};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread::scope;

const G: &str = "g1";
const ACME: &str = "peer1";
const GLOBEX: &str = "peer3";
const ALIASES: &str =
    "alias = { '10.10.1.0/24' = '100.64.1.0/24', 'fd00:10:1::/64' = 'fd64:1::/64' }\n";

/// A host with its own address, and the address by which the other end reaches it.
#[derive(Clone, Copy)]
struct End {
    host: &'static str,
    own: IpAddr,
    seen: IpAddr,
}

/// Our host and a partner's, for each family of each partner.
fn ends() -> Result<Vec<[End; 2]>> {
    let aliases = [
        (ACME, 0, "100.64.1.1"),
        (ACME, 1, "fd64:1::1"),
        (GLOBEX, 0, "100.64.2.1"),
    ];
    let pair = |(host, family, alias): (_, usize, &str)| {
        let own = PROTECTED[family].parse()?;
        let ours = End {
            host: "host",
            own,
            seen: own,
        };
        let theirs = End {
            host,
            own: inside(1)[family].parse()?,
            seen: alias.parse()?,
        };
        Ok([ours, theirs])
    };
    aliases.into_iter().map(pair).collect()
}

fn udp(lab: &Lab, end: End) -> Result<UdpSocket> {
    let socket = lab.on(end.host, || Ok(UdpSocket::bind((end.own, 0))?))?;
    socket.set_read_timeout(Some(secs(2)))?;
    Ok(socket)
}

/// Sends a datagram that needs fragments, and one to a closed port.
fn datagrams_and_errors_pass(lab: &Lab, from: End, to: End) -> Result<()> {
    let (sender, receiver) = (udp(lab, from)?, udp(lab, to)?);
    sender.connect((to.seen, receiver.local_addr()?.port()))?;
    let mut buffer = [0; 5000];
    // The first attempts may teach the sender the path MTU.
    until(secs(30), "a large datagram arrives", || {
        sender.send(&[7; 4000])?;
        let (len, source) = receiver.recv_from(&mut buffer)?;
        Ok((len, source.ip()) == (4000, from.seen))
    })?;
    drop(receiver);
    until(secs(30), "the closed port is reported", || {
        let answer = sender
            .send(b"anyone?")
            .and_then(|_| sender.recv(&mut buffer));
        Ok(answer.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused))
    })
}

fn connect(lab: &Lab, from: End, to: End) -> Result<[TcpStream; 2]> {
    let listener = lab.on(to.host, || Ok(TcpListener::bind((to.own, 0))?))?;
    let address = SocketAddr::new(to.seen, listener.local_addr()?.port());
    let client = lab.on(from.host, || {
        Ok(TcpStream::connect_timeout(&address, secs(20))?)
    })?;
    let (server, seen) = listener.accept()?;
    ensure!(seen.ip() == from.seen, "{} sees {seen}", to.host);
    Ok([client, server])
}

/// Sends enough from the client to the server for the kernel to join segments.
fn transfer([client, server]: &[TcpStream; 2]) -> Result<()> {
    let (mut client, mut server) = (client, server);
    client.set_write_timeout(Some(secs(30)))?;
    server.set_read_timeout(Some(secs(30)))?;
    let mut received = vec![0; 200_000];
    let sent = vec![7; received.len()];
    scope(|threads| {
        threads.spawn(|| client.write_all(&sent));
        server.read_exact(&mut received)
    })?;
    ensure!(received == sent, "the stream has changed");
    Ok(())
}

/// Adds the second partner with the alias that the refusal of its network proposes.
fn add_globex(trio: &mut Trio) -> Result<StrongSwan> {
    trio.lab.add_peer(3)?;
    trio.lab.ip(GLOBEX, "addr add 10.10.1.1 dev lo")?;
    let ctl = |line: &str| trio.members[0].ctl(&Vec::from_iter(line.split(' ')));
    let add = "site add globex --peer 192.0.2.3 --remote-net 10.10.1.0/24";
    let refusal = ctl(&format!("{add} --alias 100.64.1.0/24")).err();
    let refusal = format!("{:#}", refusal.context("two partners have one alias")?);
    let proposal = "--alias 10.10.1.0/24=100.64.2.0/24";
    ensure!(refusal.contains(proposal), "{refusal}");
    let settings = ctl(&format!("{add} {proposal}"))?;
    ensure!(!settings.contains("100.64."), "{settings}");
    StrongSwan::shipped(&trio.lab, GLOBEX, Esp::InUdp, &settings)
}

#[drill]
fn partners_with_the_same_network_are_told_apart_through_a_kill() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    let child = format!("[connections.{C1}.children.{C1}]\n");
    for member in &mut trio.members {
        member.reconfigure(&child, &format!("{child}{ALIASES}"))?;
        member.spawn(&[])?;
    }
    trio.all_serve()?;
    trio.up(G)?;
    trio.lab
        .ip("host", "route add 100.64.0.0/10 via 10.10.2.1")?;
    let globex = add_globex(&mut trio)?;
    let tunnels = || anyhow::Ok(Spis::of(&globex.sas()?).child);
    until(secs(60), "globex has called", || Ok(!tunnels()?.is_empty()))?;

    let mut connections = Vec::new();
    for [ours, theirs] in ends()? {
        for (from, to) in [(ours, theirs), (theirs, ours)] {
            datagrams_and_errors_pass(&trio.lab, from, to)?;
            connections.push(connect(&trio.lab, from, to)?);
        }
    }
    connections.iter().try_for_each(transfer)?;

    let first = trio.active(G)?;
    let traced = trio.members[first].ctl(&["trace", PROTECTED[0], "100.64.2.1"])?;
    ensure!(
        traced.contains("100.64.2.1 is 10.10.1.1 at the peer"),
        "{traced}"
    );
    let before = tunnels()?;
    let (_, our_spi) = before.first().context("globex has no Child SA")?;
    trio.members[first].ctl(&["rekey", "--child", &our_spi.to_string()])?;
    until(secs(30), "our rekey is done", || {
        Ok(tunnels()?.len() == 1 && tunnels()? != before)
    })?;
    trio.members[first].kill9()?;
    let second = trio.active(G)?;
    connections.iter().try_for_each(transfer)?;

    trio.start_again(first)?;
    trio.has_caught_up(first)?;
    // The SA was negotiated for the former network, although its alias stays.
    let renumber = "site set globex --remote-net 10.10.5.0/24 --alias 100.64.2.0/24 --force";
    trio.members[second].ctl(&Vec::from_iter(renumber.split(' ')))?;
    until(secs(30), "the Child SA ends", || Ok(tunnels()?.is_empty()))?;
    drop(globex);
    trio.finish().map(drop)
}
