//! Transport mode on a virtual gateway: the SA is bound to the gateway's address and follows it
//! between members.

use anyhow::ensure;
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::pings::Pings;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs};

const G: &str = "g1";

/// A cipher that sends no IV (RFC 8750).
const IMPLICIT: &str = "aes128gcm16iiv";

/// Requests transport mode and [`IMPLICIT`], but requires neither.
fn what_not_every_plane_can(connection: &mut Connection) {
    connection.host_to_host();
    connection.esp = vec![IMPLICIT.into(), "aes128gcm16".into()];
}

#[drill]
fn the_address_takes_its_sa_along() -> Result<()> {
    let mut trio: Trio<Member> =
        Trio::start_against_member(Pace::Patient, &[Gateway::usual()], what_not_every_plane_can)?;
    let spis = trio.up(G)?;
    let established = now();
    let sas = trio.peer.ctl(&["sas", "--json"])?;
    ensure!(
        sas.contains("\"transport\": true") && sas.contains(IMPLICIT),
        "{sas}"
    );
    let pings = Pings::start(&trio.lab, "peer1", &V4.outer(2), "0.01")?;
    pings.run(50, secs(10))?;
    let active = trio.active(G)?;
    trio.members[active].kill9()?;
    pings.run(100, secs(20))?;
    trio.keeps(G, &spis)?;
    trio.start_again(active)?;
    let active = trio.active(G)?;
    trio.members[active].ctl(&["drain", &format!("m{}", active + 1)])?;
    pings.run(100, secs(20))?;
    ensure!(trio.active(G)? != active, "it was drained");
    trio.keeps(G, &spis)?;
    let active = trio.active(G)?;
    trio.members[active].rekey_child(C1)?;
    trio.agree_on(G, 1, |now| now.child.is_disjoint(&spis.child))?;
    pings.run(50, secs(10))?;
    let sas = trio.peer.ctl(&["sas", "--json"])?;
    ensure!(sas.contains("\"transport\": true"), "{sas}");
    drop(pings);
    let found = trio.finish()?;
    found.nobody_authenticated_after(established)?;
    Ok(())
}
