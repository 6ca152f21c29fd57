//! Reauthentication every few seconds, from either side, under traffic. The new IKE SA and its
//! Child SA are up before the old ones are deleted, and no datagram is lost.

use crate::people::addresses::{pools, roaming};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{
    Family::{V4, V6},
    PROTECTED,
};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, secs, until};
use std::time::Instant;

/// Number of reauthentications per drill.
const ROUNDS: usize = 5;

/// Waits until the required number of IKE SAs has been seen.
fn renewed(duo: &Duo) -> Result<()> {
    let mut seen = duo.agree(1)?.ike;
    until(secs(120), "new IKE SAs", || {
        seen.extend(duo.spis()?.ike);
        Ok(seen.len() > ROUNDS)
    })
}

fn without_a_loss(setup: &Setup, begin: impl Fn(&Duo) -> Result<()>) -> Result<Duo> {
    let duo = Duo::start(setup)?;
    begin(&duo)?;
    let flows = [duo.traffic(V4, 4)?, duo.traffic(V6, 4)?];
    flows[0].runs(10, secs(20))?;
    renewed(&duo)?;
    for flow in flows {
        flow.stop().is_lossless()?;
    }
    let after = duo.agree(1)?;
    assert_eq!(after.ike.len(), 1, "{after:x?}");
    Ok(duo)
}

fn by_member(esp: Esp) -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.esp = esp;
    setup.gateway.reauth = 4;
    let duo = without_a_loss(&setup, |duo| duo.member.initiate(C1, C1))?;
    assert!(duo.member.log()?.contains("ike-reauthenticating"));
    duo.finish()?;
    Ok(())
}

fn by_peer(esp: Esp, unique: &'static str) -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.esp = esp;
    setup.gateway.unique = unique;
    setup.peer.reauth = 4;
    setup.peer.make_before_break = true;
    let duo = without_a_loss(&setup, |duo| duo.peer.initiate(C1, C1))?;
    duo.finish()?;
    Ok(())
}

#[drill(everything)]
fn by_the_member_without_a_loss() -> Result<()> {
    by_member(Esp::InUdp)
}

#[drill]
fn by_the_member_with_strongswan_6_1() -> Result<()> {
    by_member(Esp::Plain)
}

#[drill]
fn by_the_peer_without_a_loss() -> Result<()> {
    by_peer(Esp::InUdp, "no")
}

#[drill(everything)]
fn by_strongswan_6_1_without_a_loss() -> Result<()> {
    by_peer(Esp::Plain, "no")
}

#[drill]
fn where_one_ike_sa_of_a_peer_is_kept() -> Result<()> {
    by_peer(Esp::InUdp, "keep")
}

#[drill]
fn where_a_new_ike_sa_replaces_others() -> Result<()> {
    by_peer(Esp::Plain, "replace")
}

/// A packet limit low enough to be exceeded at every usage check.
const PACKETS: u32 = 300;

#[drill]
fn by_the_member_after_so_many_packets() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.together_packets = (0, PACKETS);
    let duo = without_a_loss(&setup, |duo| duo.member.initiate(C1, C1))?;
    assert!(duo.member.log()?.contains("ike-reauthenticating"));
    duo.finish()?;
    Ok(())
}

/// A peer that initiated the IKE SA is asked to reauthenticate.
fn asked(esp: Esp) -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.esp = esp;
    setup.gateway.together_packets = (0, PACKETS);
    setup.peer.make_before_break = true;
    let duo = without_a_loss(&setup, |duo| duo.peer.initiate(C1, C1))?;
    assert!(duo.peer.logged("received AUTH_LIFETIME of 0s")? >= ROUNDS);
    assert!(duo.member.log()?.contains("ike-reauthentication-asked"));
    duo.finish()?;
    Ok(())
}

#[drill(everything)]
fn the_peer_is_asked_after_so_many_packets() -> Result<()> {
    asked(Esp::InUdp)
}

#[drill]
fn strongswan_6_1_is_asked_after_so_many_packets() -> Result<()> {
    asked(Esp::Plain)
}

/// If notified in advance, the peer would reauthenticate immediately every time, because it
/// subtracts its own `over_time` of 30 s.
fn asked_in_time(esp: Esp) -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.esp = esp;
    setup.gateway.reauth = 4;
    setup.peer.make_before_break = true;
    let began = Instant::now();
    let duo = without_a_loss(&setup, |duo| duo.peer.initiate(C1, C1))?;
    let log = duo.peer.log()?;
    let told = log.matches("received AUTH_LIFETIME of").count();
    let asked = log.matches("received AUTH_LIFETIME of 0s").count();
    let most = usize::try_from(began.elapsed().as_secs() / u64::from(setup.gateway.reauth))?;
    assert!(
        told == asked && (ROUNDS..=most).contains(&asked),
        "told {told} times, {asked} times that it is now, in the time for {most}"
    );
    duo.finish()?;
    Ok(())
}

#[drill]
fn the_peer_is_asked_when_the_time_has_come() -> Result<()> {
    asked_in_time(Esp::InUdp)
}

#[drill(everything)]
fn strongswan_6_1_is_asked_when_the_time_has_come() -> Result<()> {
    asked_in_time(Esp::Plain)
}

#[drill]
fn a_peer_keeps_its_virtual_address() -> Result<()> {
    let mut setup = Setup::new(V4);
    (setup.peer, setup.gateway) = roaming(1, &["0.0.0.0"]);
    setup.peer.reauth = 4;
    setup.pools = pools("10.99.0.0/24", "fd00:99::/112");
    setup.peer.make_before_break = true;
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    let address = duo.peer.virtual_addresses()?.remove(0);
    let flow = Flow::start(
        &duo.lab,
        ("peer1", &address),
        ("host", PROTECTED[0]),
        millis(4),
        200,
    )?;
    flow.runs(10, secs(20))?;
    renewed(&duo)?;
    flow.stop().is_lossless()?;
    let got = duo.peer.virtual_addresses()?;
    assert!(got.iter().all(|a| *a == address), "{got:?}");
    duo.agree(1)?;
    duo.finish()?;
    Ok(())
}
