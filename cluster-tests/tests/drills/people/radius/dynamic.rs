//! Disconnect and CoA requests, at members that do not serve the session.

use super::{G, accounted};
use evergate_cluster_tests::cluster::{MEMBERS, Trio};
use evergate_cluster_tests::freeradius::SECRET;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};
use evergate_model::Secret;
use evergate_radius::{Attribute, Attributes, Code, Packet};
use nix::sys::signal::Signal;
use std::net::UdpSocket;
use std::time::{SystemTime, UNIX_EPOCH};

const SETTINGS: &str = "servers = [\"192.0.2.5\"]\ntimeout = \"10s\"\ndae = true";
const USER: &str = "User-Name = \"peer1.test\"";

fn address(member: usize) -> String {
    format!("192.0.2.{}", 11 + member % MEMBERS)
}

#[track_caller]
fn says(output: &str, part: &str) {
    assert!(output.contains(part), "no {part:?} in {output}");
}

fn is_down(trio: &Trio) -> Result<()> {
    until(secs(30), "the peer has no SA", || {
        Ok(trio.peer.sas()?.is_empty())
    })
}

/// A Disconnect-Request for the peer, made `age` seconds ago.
fn disconnect(secret: &str, age: u64) -> Result<Vec<u8>> {
    let made = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() - age;
    let mut attributes = Attributes::default();
    attributes.push(Attribute::USER_NAME, "peer1.test");
    attributes.push_integer(Attribute::EVENT_TIMESTAMP, made.try_into()?);
    let secret = Secret::new(secret.into());
    Ok(Packet::request(Code::DisconnectRequest, 1, &attributes, &secret)?.to_bytes())
}

/// Sends a datagram from a new port of a host to a member.
fn send(trio: &Trio, host: &str, member: usize, datagram: &[u8]) -> Result<UdpSocket> {
    let socket = trio.lab.on(host, || Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    socket.set_read_timeout(Some(secs(60)))?;
    socket.send_to(datagram, (address(member), 3799))?;
    Ok(socket)
}

fn is_acknowledged(socket: &UdpSocket) -> Result<bool> {
    let mut buffer = [0; 4096];
    let length = socket.recv(&mut buffer)?;
    Ok(Packet::parse(&buffer[..length])?.code() == Code::DisconnectAck)
}

#[drill]
fn a_disconnect_request_ends_the_session_that_it_means_and_no_other() -> Result<()> {
    let (mut trio, server) = accounted(SETTINGS)?;
    let sas = trio.up(G)?;
    let id = &server.record("Start", 0)?["Acct-Session-Id"];
    let active = trio.active(G)?;
    let other = (active + 1) % MEMBERS;
    let third = (active + 2) % MEMBERS;
    for (kind, more, cause) in [
        ("disconnect", "NAS-Port = 1", "Session-Context-Not-Found"),
        (
            "disconnect",
            "NAS-Identifier = \"x\"",
            "NAS-Identification-Mismatch",
        ),
        ("disconnect", "Session-Timeout = 1", "Unsupported-Attribute"),
        (
            "coa",
            "Session-Timeout = 1, Filter-Id = \"x\"",
            "Unsupported-Attribute",
        ),
    ] {
        says(
            &server.request(&address(other), kind, &format!("{USER}, {more}"))?,
            cause,
        );
    }
    for (host, request, why) in [
        (
            "peer5",
            disconnect("a guess", 0)?,
            "not made with the shared secret",
        ),
        ("peer1", disconnect(SECRET, 0)?, "not among dae_clients"),
        (
            "peer5",
            disconnect(SECRET, 600)?,
            "too far from this host's time",
        ),
    ] {
        until(secs(30), why, || {
            send(&trio, host, other, &request)?;
            Ok(trio.members[other].log()?.contains(why))
        })?;
    }
    trio.keeps(G, &sas)?;
    let request = format!("Acct-Session-Id = \"{id}\", NAS-IP-Address = 192.0.2.2");
    says(
        &server.request("192.0.2.2", "disconnect", &request)?,
        "Received Disconnect-ACK",
    );
    assert_eq!(
        server.record("Stop", 0)?["Acct-Terminate-Cause"],
        "Admin-Reset"
    );
    is_down(&trio)?;

    // A recorded request gets its old answer from any member, and does not hit the next session.
    trio.up(G)?;
    trio.has_caught_up(other)?;
    server.record("Start", 1)?;
    let request = disconnect(SECRET, 0)?;
    assert!(is_acknowledged(&send(&trio, "peer5", other, &request)?)?);
    is_down(&trio)?;
    let sas = trio.up(G)?;
    assert!(is_acknowledged(&send(&trio, "peer5", third, &request)?)?);
    let flow = trio.traffic(V4, 20)?;
    flow.runs(50, secs(30))?;
    flow.stop().has_no_duplicate()?;
    trio.keeps(G, &sas)?;

    // A peer that ignores the Delete does not keep its tunnel for the minutes of retransmissions.
    trio.peer.process().signal(Signal::SIGSTOP)?;
    says(
        &server.request(&address(other), "disconnect", USER)?,
        "Received Disconnect-ACK",
    );
    assert_eq!(
        server.record("Stop", 2)?["Acct-Terminate-Cause"],
        "Admin-Reset"
    );
    drop(server);
    trio.finish().map(drop)
}

#[drill]
fn the_successor_keeps_the_timeouts_of_a_coa_request() -> Result<()> {
    let (mut trio, server) = accounted(SETTINGS)?;
    trio.up(G)?;
    server.record("Start", 0)?;
    let active = trio.active(G)?;
    let change = format!("{USER}, Session-Timeout = 3, Class = 0x6e6577");
    says(
        &server.request(&address(active), "coa", &change)?,
        "Received CoA-ACK",
    );
    trio.members[active].kill9()?;
    let stop = server.record("Stop", 0)?;
    assert_eq!(stop["Acct-Terminate-Cause"], "Session-Timeout");
    assert_eq!(stop["Class"], "0x6e6577");
    assert!(stop["Acct-Session-Time"].parse::<u32>()? >= 3, "{stop:?}");
    is_down(&trio)?;

    // Traffic keeps a session beyond its Idle-Timeout.
    trio.start_again(active)?;
    trio.has_caught_up(active)?;
    let sas = trio.up(G)?;
    let flow = trio.traffic(V4, 50)?;
    let active = trio.active(G)?;
    let change = format!("{USER}, Idle-Timeout = 4");
    says(
        &server.request(&address(active), "coa", &change)?,
        "Received CoA-ACK",
    );
    flow.runs(120, secs(60))?;
    trio.keeps(G, &sas)?;
    flow.stop().has_no_duplicate()?;
    trio.members[active].kill9()?;
    let cause = &server.record("Stop", 1)?["Acct-Terminate-Cause"];
    assert_eq!(cause, "Idle-Timeout");
    is_down(&trio)?;
    drop(server);
    trio.finish().map(drop)
}
