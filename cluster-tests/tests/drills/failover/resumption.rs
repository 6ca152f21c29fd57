//! A client resumes its session (RFC 5723) wherever in the cluster it comes back.

use crate::credentials::certificates::{PUBLISHED, publish};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio, host};
use evergate_cluster_tests::connection::{Auth, Connection};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::invariant::{has_nothing, refused};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, secs, until};

const G: &str = "g1";

/// A client that gives up on a silent gateway after 8 s, which a busy one does not take.
fn impatient(connection: &mut Connection) {
    connection.session_resumption = true;
    (connection.dpd, connection.remote_dpd) = (1, Some(0));
    connection.retransmit = "timeout = \"2s\"\nbase = 1.0\ntries = 3".into();
}

fn client_gives_up(trio: &Trio<Member>) -> Result<()> {
    until(secs(60), "the client gives up", || {
        Ok(Spis::of(&trio.peer.sas()?).ike.is_empty())
    })
}

fn power_cut(trio: &mut Trio<Member>) -> Result<()> {
    trio.members.iter_mut().try_for_each(Member::kill9)?;
    client_gives_up(trio)?;
    trio.members.iter_mut().try_for_each(|m| m.spawn(&[]))?;
    trio.all_serve()
}

/// The client resumes at this gateway, and no other SA is left in the cluster.
fn resumes_at(trio: &mut Trio<Member>, gateway: &str) -> Result<()> {
    let active = trio.active(gateway)?;
    trio.up(gateway)?;
    assert!(trio.members[active].log()?.contains("IKE SA resumed"));
    assert!(trio.peer.ctl(&["sas"])?.contains("(resumed)"));
    Ok(())
}

#[drill]
fn a_ticket_outlasts_all_members_but_not_its_certificate() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let client = pki.issue("peer1.test", Key::P256)?;
    let gateway = pki.issue("gw.test", Key::P256)?;
    let crls = pki.revoke(&[])?;
    let mut trio = Trio::start_against_member(Pace::Patient, &[Gateway::usual()], |c| {
        impatient(c);
        c.local_auth = Auth::pubkey(client.clone());
        c.remote_auth = Auth::pubkey(gateway.clone());
        c.revocation = Some(("strict".into(), PUBLISHED.map(String::from).to_vec()));
    })?;
    for host in (0..MEMBERS).map(host).chain(["peer1".to_owned()]) {
        publish(&trio.lab, &host, &crls)?;
    }
    trio.up(G)?;
    let other = (trio.active(G)? + 1) % MEMBERS;

    power_cut(&mut trio)?;
    if trio.active(G)? != other {
        trio.move_to(other, G, other)?;
    }
    resumes_at(&mut trio, G)?;
    let flow = trio.traffic(V4, 5)?;
    flow.runs(20, secs(10))?;
    flow.stop().has_no_duplicate()?;

    pki.revoke(&[&client])?;
    power_cut(&mut trio)?;
    let active = trio.active(G)?;
    // The owner fetches the new list, and ends the SA, whose ticket goes with it.
    until(secs(60), "the SA is ended", || {
        Ok(trio.members[active].log()?.contains("was revoked"))
    })?;
    refused(trio.peer.initiate(C1, C1))?;
    has_nothing(&Spis::of(&trio.peer.sas()?).ike)?;
    assert!(trio.peer.log()?.contains("not resumed"));
    trio.finish().map(drop)
}

#[drill]
fn resuming_at_another_gateway_closes_the_old_sa() -> Result<()> {
    let mut trio = Trio::start_against_member(Pace::Patient, &Gateway::several(2), |c| {
        impatient(c);
        c.remote = "192.0.2.2,192.0.2.22".into();
    })?;
    trio.up(G)?;
    // A load balancer changes its mind.
    let divert = "table ip balancer { chain out { type nat hook output priority -100; \
        ip daddr 192.0.2.2 dnat to 192.0.2.22; }; }";
    trio.lab.exec("peer1", &["nft", divert])?;
    client_gives_up(&trio)?;
    resumes_at(&mut trio, "g2")?;
    trio.finish().map(drop)
}
