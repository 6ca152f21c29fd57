//! IP-TFS (RFC 9347): through takeovers against another member, and its negotiation with strongSwan
//! 6.1. Traffic with Linux is in `newer_kernel`.

use crate::ike::establish::both_families;
use anyhow::ensure;
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs};

const G: &str = "g1";

/// Checks that a member has a Child SA in this mode.
pub(crate) fn has_mode(member: &Member, mode: &str) -> Result<()> {
    let sas = member.ctl(&["sas", "--json"])?;
    ensure!(
        sas.contains(&format!("\"iptfs\": {}", mode == "iptfs")),
        "{sas}"
    );
    Ok(())
}

/// 250 outer packets a second, too short for a datagram of the traffic.
fn paced(connection: &mut Connection) {
    connection.mode = "iptfs";
    connection.actions += "\niptfs_bandwidth = '512kbit'\niptfs_packet_size = 256";
}

#[drill]
fn a_paced_tunnel_outlives_a_kill_a_drain_and_a_rekey() -> Result<()> {
    let mut trio: Trio<Member> =
        Trio::start_against_member(Pace::Patient, &[Gateway::usual()], paced)?;
    let spis = trio.up(G)?;
    let established = now();
    has_mode(&trio.peer, "iptfs")?;
    let flow = trio.traffic(V4, 20)?;
    flow.runs(20, secs(10))?;
    let active = trio.active(G)?;
    trio.members[active].kill9()?;
    flow.runs(40, secs(20))?;
    trio.keeps(G, &spis)?;
    trio.start_again(active)?;
    let active = trio.active(G)?;
    trio.members[active].ctl(&["drain", &format!("m{}", active + 1)])?;
    flow.runs(40, secs(20))?;
    trio.keeps(G, &spis)?;
    let active = trio.active(G)?;
    trio.members[active].rekey_child(C1)?;
    trio.agree_on(G, 1, |now| now.child.is_disjoint(&spis.child))?;
    flow.runs(40, secs(10))?;
    has_mode(&trio.peer, "iptfs")?;
    flow.stop().has_no_duplicate()?;
    trio.finish()?.nobody_authenticated_after(established)
}

/// strongSwan's ESP in user space has no IP-TFS, which it finds out after it has agreed to it.
#[drill]
fn a_peer_that_agrees_and_then_refuses_gets_a_tunnel() -> Result<()> {
    let mut setup = Setup::new(V4).both(|c| c.mode = "iptfs");
    setup.esp = Esp::Plain;
    let duo = Duo::start(&setup)?;
    duo.member.initiate(C1, C1)?;
    duo.agree(1)?;
    ensure!(duo.peer.logged("N(AGGFRAG)")? > 0, "it was asked for");
    has_mode(&duo.member, "tunnel")?;
    both_families(&duo)?;
    duo.finish().map(drop)
}
