//! Replay counter synchronisation (RFC 6311 §5.2), with Evergate at both ends.

use anyhow::ensure;
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::{Capture, packets};
use evergate_cluster_tests::cluster::{TwoSites, active};
use evergate_cluster_tests::connection::{Connection, Plane};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Family::V4, Lab, PROTECTED, inside};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::packet::Body;
use evergate_cluster_tests::raw::socket;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, millis, secs, until};
use std::net::IpAddr;

const CLOSED: &str = "replay-window-closed";

fn traffic(lab: &Lab) -> Result<Flow> {
    Flow::start(
        lab,
        ("peer1", &inside(1)[0]),
        ("host", PROTECTED[0]),
        millis(5),
        200,
    )
}

fn logged(member: &Member, text: &str) -> Result<usize> {
    Ok(member.log()?.matches(text).count())
}

/// The ESP packets of `peer1` so far.
fn recorded(capture: &Capture) -> Result<Vec<Vec<u8>>> {
    let peer: IpAddr = V4.outer(1).parse()?;
    let all = packets(&capture.so_far()?).into_iter();
    let esp = all.filter_map(|packet| match packet.body {
        Body::Esp { bytes, .. } if packet.src == peer => Some(bytes),
        _ => None,
    });
    Ok(esp.collect())
}

fn restart_and_synchronise(member: &mut Member) -> Result<()> {
    let before = logged(member, CLOSED)?;
    member.start_again(&[])?;
    until(secs(30), "the window is closed", || {
        Ok(logged(member, CLOSED)? > before)
    })
}

fn windows_close(plane: Plane) -> Result<()> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let unknown_peer = lab.add_peer(9)?;
    let capture = Capture::start(&lab)?;
    let connection = Connection {
        plane,
        encap: true,
        ..Connection::peer(1, V4)
    };
    let mut member = Member::start(&lab, "gw", &[connection.mirrored()], &[])?;
    let peer = Member::start(&lab, "peer1", &[connection], &[])?;
    peer.initiate(C1, C1)?;
    let spis = Spis::of(&member.sas()?);
    traffic(&lab)?.runs(100, secs(20))?;

    // Under traffic, the jump loses nothing.
    member.kill9()?;
    member.start_again(&[])?;
    let flow = traffic(&lab)?;
    until(secs(30), "the window is closed", || {
        Ok(logged(&member, CLOSED)? > 0)
    })?;
    flow.runs(50, secs(20))?;
    flow.stop().is_lossless()?;
    ensure!(logged(&peer, "replacing an XFRM state")? == 0);

    // The peer's last packets are in no report, and then it is silent.
    member.kill9()?;
    let before = recorded(&capture)?.len();
    let flow = traffic(&lab)?;
    until(secs(20), "the peer has sent more", || {
        Ok(recorded(&capture)?.len() > before + 20)
    })?;
    drop(flow);
    restart_and_synchronise(&mut member)?;
    Spis::of(&member.sas()?).are_still(&spis)?;
    let attacker = socket(&lab, &unknown_peer, "0.0.0.0:0")?;
    for packet in recorded(&capture)?.iter().rev().take(10) {
        attacker.send_to(packet, (V4.outer(2).as_str(), 4500))?;
    }
    // A peer that had not skipped would look the same, so the Child SA is replaced.
    until(secs(30), "the Child SA is rekeyed", || {
        Ok(logged(&member, "child-rekeyed")? > 0)
    })?;
    let plane = &member.status()?["data_plane"];
    ensure!(plane["packets_in"] == 0, "{plane}");
    traffic(&lab)?.runs(20, secs(20))?;

    drop((peer, member));
    capture.check(&[V4.outer(9).parse()?])?.verdict()?;
    lab.passed();
    Ok(())
}

#[drill]
fn packets_after_the_last_report_are_refused() -> Result<()> {
    windows_close(Plane::Userspace)
}

#[drill(guest)]
fn packets_after_the_last_report_are_refused_by_the_kernel() -> Result<()> {
    windows_close(Plane::Kernel)
}

/// Kills the active members of both sites at once, and returns them.
fn kill_both(sites: &mut [Vec<Member>; 2]) -> Result<[usize; 2]> {
    let victims = [active(&mut sites[0], "g1")?, active(&mut sites[1], "g1")?];
    for (site, n) in sites.iter_mut().zip(victims) {
        site[n].kill9()?;
    }
    Ok(victims)
}

#[drill]
fn two_clusters_fail_over_at_the_same_moment_twice() -> Result<()> {
    let mut both = TwoSites::start(|c| {
        c.esp = vec!["aes256gcm16-esn".into()];
        c.retransmit = "timeout = \"500ms\"\ntries = 10".into();
    })?;
    both.sites[1][0].initiate(C1, C1)?;
    let flow = traffic(&both.lab)?;
    flow.runs(50, secs(20))?;
    let n = active(&mut both.sites[0], "g1")?;
    let spis = Spis::of(&both.sites[0][n].sas()?);

    let victims = kill_both(&mut both.sites)?;
    for (site, n) in both.sites.iter_mut().zip(victims) {
        site[n].start_again(&[])?;
    }
    flow.runs(20, secs(30))?;
    kill_both(&mut both.sites)?;

    for (site, spis) in both.sites.iter_mut().zip([&spis, &spis.mirrored()]) {
        let n = active(site, "g1")?;
        until(secs(30), "the window is closed", || {
            Ok(logged(&site[n], CLOSED)? > 0)
        })?;
        Spis::of(&site[n].sas()?).are_still(spis)?;
    }
    flow.runs(50, secs(20))?;
    flow.stop().has_no_duplicate()?;
    drop(both.sites);
    both.capture.check(&[])?.verdict()?;
    both.lab.passed();
    Ok(())
}
