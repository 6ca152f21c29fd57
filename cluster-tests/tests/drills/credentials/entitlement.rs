//! Authenticated peers that claim other peers' traffic, and a peer that claims its own after
//! moving.

use crate::ike::mobike::{at, relocate};
use crate::ike::refusals::told;
use crate::people::addresses::{Crowd, pools, roaming};
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::invariant::{Invariant, refused};
use evergate_cluster_tests::lab::{Family::V4, PROTECTED};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, millis, secs};

/// Peer 1 has a pool's first address, and peer 3 requests something it is not entitled to. Peer 1
/// is unaffected.
fn wants((peer, gateway): (Connection, Connection), notify: &str, cause: &str) -> Result<()> {
    let pools = pools("10.99.0.1-10.99.0.9", "fd00:99::/112");
    let crowd = Crowd::start(&[roaming(1, &["0.0.0.0"]), (peer, gateway)], &pools)?;
    crowd.peers[0].initiate("c1", "c1")?;
    let ends = (("peer1", "10.99.0.1"), ("host", PROTECTED[0]));
    let flow = Flow::start(&crowd.lab, ends.0, ends.1, millis(5), 200)?;
    flow.runs(20, secs(20))?;
    // Peer 3 could use it as well.
    crowd.lab.ip("peer3", "addr add 10.99.0.1/32 dev lo")?;
    let before = crowd.member.log()?.len();
    refused(crowd.peers[1].initiate_within("c3", 10))?;
    told(&crowd, before, notify, cause)?;
    let children = Spis::of(&crowd.member.sas()?).child;
    let kept = children.len() == 1;
    Invariant::Refusals.kept(kept, format_args!("there are {children:x?}"))?;
    flow.runs(50, secs(20))?;
    flow.stop().is_lossless()?;
    crowd.finish()
}

#[drill]
fn who_asks_for_no_address_gets_no_child_sa_later_either() -> Result<()> {
    let (mut peer, gateway) = roaming(3, &[]);
    peer.childless = "force";
    let cause = "no virtual address for peer3.test";
    wants((peer, gateway), "FAILED_CP_REQUIRED", cause)
}

#[drill]
fn the_address_of_another_is_not_had_out_of_a_network() -> Result<()> {
    let mut peer = Connection::peer(3, V4);
    peer.local_ts = vec!["10.99.0.1/32".into()];
    let mut gateway = peer.mirrored();
    // The configuration even names it, and declares that overlap with the pool as intended.
    gateway.actions = "priority = 1".into();
    gateway.remote_ts = vec!["10.99.0.0/16".into(), "10.99.0.1/32".into()];
    let cause = "the peer requests traffic for 10.99.0.1, which is not its own address";
    wants((peer, gateway), "TS_UNACCEPTABLE", cause)
}

#[drill]
fn without_a_virtual_address_a_peer_that_has_moved_rekeys_as_before() -> Result<()> {
    let mut setup = Setup::new(V4).both(|c| c.mobike = true);
    setup.peer.local = "%any".into();
    setup.gateway.local = "%any".into();
    setup.gateway.remote = "%any".into();
    setup.peer.local_ts.clear();
    setup.gateway.remote_ts.clear();
    let duo = Duo::start(&setup)?;
    duo.lab.ip("peer1", "addr del 2001:db8::1/64 dev up0")?;
    duo.peer.initiate(C1, C1)?;
    let before = duo.agree(1)?;
    let established = now();
    relocate(&duo.lab, "peer1", 1, 101)?;
    at(&duo.member, "192.0.2.101:4500")?;
    // The peer's ESP cannot change addresses, so it rekeys the Child SA with the existing
    // selectors.
    let moved = duo.agree_on(1, |now| now.child.is_disjoint(&before.child))?;
    duo.peer.rekey_child(C1)?;
    let after = duo.agree_on(1, |now| now.child.is_disjoint(&moved.child))?;
    duo.member.rekey_child(C1)?;
    duo.agree_on(1, |now| now.child.is_disjoint(&after.child))?;
    assert_eq!(duo.peer.logged("TS_UNACCEPTABLE")?, 0);
    duo.finish()?.nobody_authenticated_after(established)?;
    Ok(())
}
