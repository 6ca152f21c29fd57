//! A member whose cluster is not there.

use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, Trio};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, patience, secs, until};
use std::time::Instant;

fn stops_soon(member: &mut Member) -> Result<()> {
    let asked = Instant::now();
    member.stop()?;
    let took = asked.elapsed();
    ensure!(took < secs(15) * patience(), "it took {took:?} to stop");
    Ok(())
}

/// The cluster also uses another port than usual, as beside strongSwan's `ha` plugin.
#[drill]
fn without_a_majority_it_says_what_it_waits_for_and_stops_when_asked() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    for member in &mut trio.members {
        member.reconfigure(":4510", ":7510")?;
        member.spawn(&[])?;
    }
    trio.all_serve()?;
    trio.up("g1")?;
    let active = trio.active("g1")?;
    for (_, member) in trio
        .members
        .iter_mut()
        .enumerate()
        .filter(|(n, _)| *n != active)
    {
        member.kill9()?;
    }
    let alone = &mut trio.members[active];
    stops_soon(alone)?;
    alone.spawn(&[])?;
    let other = (active + 1) % 3;
    let absent = format!("m{} (10.77.0.{}:7510)", other + 1, other + 11);
    until(secs(30), "it says who is missing", || {
        let said = alone.ctl(&["status"]).unwrap_or_else(|e| e.to_string());
        ensure!(
            said.contains(&absent) && said.contains("waiting for a majority"),
            "{said}"
        );
        Ok(alone.log()?.contains("majority-awaited"))
    })?;
    // The doctor needs no majority to look at the member's own files and host.
    std::fs::write(alone.dir().join("cluster.key"), "damaged")?;
    let said = alone.ctl(&["doctor"])?;
    for part in ["quorum: the member has not started", &absent, ": keys: "] {
        ensure!(said.contains(part), "{said}");
    }
    stops_soon(alone)?;
    trio.finish().map(drop)
}
