//! Load spreads by itself (RFC 5685), with strongSwan 6.1 as the peers.

use anyhow::ensure;
use evergate_cluster_tests::cluster::active;
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::fleet::{Fleet, unevenness};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{PROTECTED, inside};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, millis, secs, until};
use serde_json::Value;

/// Waits until the members have this many IKE SAs in all, and `so` holds for their counts.
fn settled(fleet: &Fleet, total: u32, so: impl Fn(&[u32]) -> bool) -> Result<Vec<u32>> {
    let mut spread = Vec::new();
    until(secs(90), "the peers have settled", || {
        spread = fleet.spread(0)?;
        ensure!(
            spread.iter().sum::<u32>() == total && so(&spread),
            "{spread:?}"
        );
        Ok(true)
    })?;
    Ok(spread)
}

#[drill]
fn three_hundred_peers_that_know_one_address_are_spread_evenly() -> Result<()> {
    let mut fleet = Fleet::start(3)?;
    fleet.connect(0..300)?;
    let spread = settled(&fleet, 300, |_| true)?;
    ensure!(unevenness(&spread) <= 0.1, "{spread:?}");
    until(secs(30), "the burst shows in a report", || {
        let all: Vec<Value> = serde_json::from_str(&fleet.members[0].ctl(&["members", "--json"])?)?;
        Ok(all
            .iter()
            .any(|m| m["setups_per_second"] != 0 || m["cpu_percent"] != 0))
    })?;
    until(secs(60), "every peer has one tunnel", || {
        let sas = fleet.charon.sas()?;
        Ok(sas.len() == 300
            && sas
                .iter()
                .all(|sa| sa.established && sa.children.len() == 1))
    })?;
    fleet.lab.passed();
    Ok(())
}

#[drill]
fn load_that_shifts_and_shifts_back_moves_no_peer_twice() -> Result<()> {
    let mut fleet = Fleet::start(3)?;
    let first = active(&mut fleet.members, "g1")?;
    let second = active(&mut fleet.members, "g2")?;
    fleet.charon.initiate(C1, C1)?;
    let ends = (("peer1", &*inside(1)[0]), ("host", PROTECTED[0]));
    let flow = Flow::start(&fleet.lab, ends.0, ends.1, millis(10), 200)?;
    fleet.connect(1..60)?;
    let even = settled(&fleet, 60, |_| true)?;

    // The second member's peers leave, and the first gives it some that were never redirected.
    let overloads = |fleet: &Fleet, n: usize| {
        Ok::<_, anyhow::Error>(
            fleet.members[n]
                .log()?
                .matches("more than its share")
                .count(),
        )
    };
    let before = overloads(&fleet, first)?;
    fleet.disconnect_from(second)?;
    until(secs(60), "the first member has shed peers", || {
        Ok(overloads(&fleet, first)? > before)
    })?;
    let total = 60 - even[second];
    settled(&fleet, total, |now| now[first] <= now[second] + 2)?;
    flow.runs(50, secs(20))?;
    flow.stop().is_lossless()?;

    // Now the first member's peers leave, but nobody is sent back.
    let before = overloads(&fleet, second)?;
    let redirects = fleet.redirects()?;
    ensure!(redirects > 0);
    fleet.disconnect_from(first)?;
    until(secs(60), "the second member is overloaded", || {
        Ok(overloads(&fleet, second)? > before)
    })?;
    // The peer with the flow stays at the first member.
    let total = u32::try_from(fleet.numbered_peers())? + 1;
    settled(&fleet, total, |now| now[first] == 1)?;
    ensure!(fleet.redirects()? == redirects, "a peer was moved again");
    fleet.lab.passed();
    Ok(())
}
