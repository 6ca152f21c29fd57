//! Cleartext from a peer's network at the members of a cluster.

use crate::data_plane::guard::is_reached;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio, host};
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use std::net::{TcpListener, UdpSocket};

#[drill]
fn a_standby_drops_forgeries_and_takes_what_the_owner_has_decrypted() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |_| {})?;
    trio.up("g1")?;
    let standby = (trio.active("g1")? + 1) % MEMBERS;
    let (lab, address) = (&trio.lab, format!("10.10.2.{}", 11 + standby));
    let _service = lab.on(&host(standby), || {
        Ok(TcpListener::bind((&address[..], 80))?)
    })?;
    is_reached(lab, &address, 80)?;

    let victim = lab.on(&host(standby), || Ok(UdpSocket::bind((&address[..], 514))?))?;
    victim.set_nonblocking(true)?;
    lab.ip("host", "addr add 10.10.1.1/32 dev lo")?;
    let forger = lab.on("host", || Ok(UdpSocket::bind("10.10.1.1:514")?))?;
    until(secs(20), "the standby counts the forgery", || {
        forger.send_to(b"forged", victim.local_addr()?)?;
        let status = trio.members[standby].status()?;
        Ok(status["data_plane"]["drops"]["unprotected"].as_u64() > Some(0))
    })?;
    Invariant::Refusals.kept(victim.recv(&mut [0; 8]).is_err(), "a forgery has arrived")?;
    trio.finish().map(drop)
}
