//! Recorded ESP sent again by an attacker, before and after a kill.

use anyhow::ensure;
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::{Capture, packets};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Trio, host};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::{Family::V4, Lab};
use evergate_cluster_tests::packet::Body;
use evergate_cluster_tests::prometheus::{scrape, value};
use evergate_cluster_tests::raw::socket;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, secs, until};

#[drill]
fn recorded_packets_are_not_delivered_again() -> Result<()> {
    let mut duo = Duo::start(&Setup::new(V4))?;
    let unknown_peer = duo.lab.add_peer(9)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    let flow = duo.traffic(V4, 5)?;
    flow.runs(200, secs(10))?;
    attack(&duo.lab, &duo.capture, &unknown_peer)?;
    flow.runs(100, secs(20))?;
    // Packets received shortly before a kill may be accepted again. The reporting interval bounds
    // that window, so wait longer.
    duo.peer
        .process()
        .signal(nix::sys::signal::Signal::SIGSTOP)?;
    std::thread::sleep(secs(3));
    duo.member.kill9()?;
    duo.member.start_again(&[])?;
    attack(&duo.lab, &duo.capture, &unknown_peer)?;
    duo.peer
        .process()
        .signal(nix::sys::signal::Signal::SIGCONT)?;
    flow.runs(100, secs(10))?;
    duo.agree(1)?;
    flow.stop().has_no_duplicate()?;
    let Duo {
        peer,
        member,
        capture,
        mut lab,
        ..
    } = duo;
    drop((peer, member));
    capture.check(&[V4.outer(9).parse()?])?.verdict()?;
    lab.passed();
    Ok(())
}

#[drill]
fn successors_know_the_replay_edges_although_traffic_commits_nothing() -> Result<()> {
    let gateway = Gateway::usual();
    let mut trio = Trio::unstarted(Esp::InUdp, gateway.clone(), |_| {})?;
    let unknown_peer = trio.lab.add_peer(9)?;
    trio.serve_metrics()?;
    trio.start_members(&[])?;
    trio.up(&gateway.name)?;
    let metric = |trio: &Trio, n, series| value(&scrape(&trio.lab, &host(n))?, series);
    let applied = |trio: &Trio| metric(trio, 0, "evergate_raft_applied_index");

    // First the owner dies, and then all members. Each time, the successor has only had a copy.
    for all_die in [false, true] {
        let flow = trio.traffic(V4, 5)?;
        until(secs(60), "two seconds of traffic commit nothing", || {
            let before = applied(&trio)?;
            flow.runs(400, secs(20))?;
            Ok(applied(&trio)? == before)
        })?;
        drop(flow);
        // Nothing shows when the last report has been made.
        std::thread::sleep(secs(1));
        let owner = trio.active(&gateway.name)?;
        let dead = Vec::from_iter((0..MEMBERS).filter(|&n| all_die || n == owner));
        for &n in &dead {
            trio.members[n].kill9()?;
        }
        for &n in dead.iter().filter(|&&n| n != owner) {
            trio.members[n].spawn(&[])?;
        }
        trio.all_serve()?;
        let successor = trio.active(&gateway.name)?;
        attack(&trio.lab, &trio.capture, &unknown_peer)?;
        let plane = &trio.members[successor].status()?["data_plane"];
        ensure!(plane["drops"]["replay"].as_u64() > Some(0), "{plane}");
        ensure!(plane["packets_in"] == 0, "{plane}");
        if !all_die {
            trio.start_again(owner)?;
        }
    }
    trio.traffic(V4, 5)?.runs(20, secs(20))?;
    trio.lab.passed();
    Ok(())
}

/// Sends every ESP packet of the peer again, from two addresses.
fn attack(lab: &Lab, capture: &Capture, unknown_peer: &str) -> Result<()> {
    let from = [
        socket(lab, unknown_peer, "0.0.0.0:0")?,
        socket(lab, "peer1", &format!("{}:0", V4.outer(1)))?,
    ];
    let peer: std::net::IpAddr = V4.outer(1).parse()?;
    let mut recorded = Vec::new();
    until(secs(20), "there is enough to replay", || {
        let all = packets(&capture.so_far()?).into_iter();
        recorded = all
            .filter(|packet| packet.src == peer)
            .filter_map(|packet| match packet.body {
                Body::Esp { bytes, .. } => Some(bytes),
                _ => None,
            })
            .collect();
        ensure!(recorded.len() > 150, "only {} packets", recorded.len());
        Ok(true)
    })?;
    for bytes in &recorded {
        for socket in &from {
            socket.send_to(bytes, (V4.outer(2).as_str(), 4500))?;
        }
        std::thread::sleep(millis(1));
    }
    Ok(())
}
