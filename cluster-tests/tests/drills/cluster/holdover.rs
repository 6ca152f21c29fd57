//! Established tunnels need neither a majority nor a disk (invariant 12). `cut.rs` shows an
//! owner that hears its successor's announcement.

use anyhow::ensure;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{MEMBERS, Trio, host};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::fencer::logged;
use evergate_cluster_tests::lab::Family::{V4, V6};
use evergate_cluster_tests::member::{DISK, Member};
use evergate_cluster_tests::outage;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, log, secs, until};

const G: &str = "g1";

fn switch(trio: &Trio, state: &str) -> Result<()> {
    trio.lab.ip("gw", &format!("link set raft {state}"))
}

fn refuses_a_rekey(trio: &Trio) -> Result<()> {
    trio.peer.rekey_child(C1)?;
    until(secs(30), "the rekey is refused for now", || {
        Ok(trio.peer.logged("N(TEMP_FAIL)")? > 0)
    })
}

#[drill(timed)]
fn the_only_switch_between_members_fails_and_no_packet_is_lost() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    trio.start_members(&[])?;
    let up = trio.up(G)?;
    let owner = trio.active(G)?;
    let flow = trio.traffic(V6, 5)?;
    flow.runs(50, secs(10))?;
    let failed = now();
    switch(&trio, "down")?;
    trio.has_metric(owner, r#"gateway_holdover{gateway="g1"}"#, 1.0..)?;
    // The neighbours must find the gateway anew.
    trio.lab.ip("host", "neigh flush all")?;
    trio.lab.ip("peer1", "neigh flush all")?;
    refuses_a_rekey(&trio)?;
    trio.doctor_says(owner, &["gateway g1 is in holdover", "2 of 3 voters"])?;
    switch(&trio, "up")?;
    logged(&trio.members[owner], "majority-restored", failed)?;
    let rekeyed = trio.agree_on(G, 1, |now| now.child != up.child)?;
    rekeyed.ike_only().are_still(&up.ike_only())?;
    trio.has_metric(owner, r#"gateway_holdover{gateway="g1"}"#, ..1.0)?;
    trio.lost_nothing(&flow.stop())?;
    ensure!(trio.active(G)? == owner, "the gateway has moved");
    trio.finish().map(drop)
}

#[drill(timed)]
fn with_all_disks_full_the_tunnel_lasts_for_the_holdover_time() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    for member in &trio.members {
        member.reconfigure("[cluster]\n", "[cluster]\nholdover_time = '12s'\n")?;
    }
    trio.start_members(&[(DISK, "size=16m,mode=0700")])?;
    trio.members
        .iter_mut()
        .try_for_each(Member::write_log_with_traffic)?;
    trio.up(G)?;
    let owner = evergate_cluster_tests::cluster::place(&mut trio.members, G, true)?;
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(10))?;
    let filled = now();
    for n in 1..MEMBERS {
        trio.members[(owner + n) % MEMBERS].fill_disk()?;
    }
    // A full disk takes writes to the end of a page. The others must not outlast the owner by that.
    logged(&trio.members[owner], "holdover", filled)?;
    trio.members[owner].fill_disk()?;
    refuses_a_rekey(&trio)?;
    trio.lost_nothing(&flow.stop())?;
    until(
        secs(30),
        "the holdover ends",
        || Ok(!trio.serves(owner, G)?),
    )?;
    outage::is_reported(&trio.members[owner], || outage::is_answered(&trio.lab))?;
    trio.finish().map(drop)
}

/// The owner's links stay up, but deliver nothing to it.
#[drill(timed)]
fn an_owner_that_missed_the_announcement_finds_its_successor() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    trio.start_members(&[])?;
    let up = trio.up(G)?;
    let owner = trio.active(G)?;
    let chain = "chain in { type filter hook ingress devices = { up0, in0 } priority 0; drop; }";
    let nft = |trio: &Trio, rules: &str| trio.lab.exec(&host(owner), &["nft", rules]);
    nft(&trio, &format!("table netdev deaf {{ {chain}; }}"))?;
    let cut = now();
    trio.cut(owner, true)?;
    logged(&trio.members[owner], "holdover", cut)?;
    until(secs(30), "the takeover's announcements are over", || {
        let logs = (0..MEMBERS).map(|n| trio.members[n].log());
        let taken = log::first(&logs.collect::<Result<String>>()?, "gateway-taken", cut);
        Ok(taken.is_some_and(|at| now() > at + 5_500_000))
    })?;
    // The former owner's own ARP may have this effect when it is back on the link.
    let mac = trio
        .lab
        .exec(&host(owner), &["cat", "/sys/class/net/up0/address"])?;
    let entry = format!("192.0.2.2 dev up0 lladdr {} nud reachable", mac.trim());
    trio.lab.ip("peer1", &format!("neigh replace {entry}"))?;
    nft(&trio, "delete table netdev deaf")?;
    logged(&trio.members[owner], "lease-expired", cut)?;
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(10))?;
    let found = now();
    flow.runs(50, secs(10))?;
    flow.stop().has_no_duplicate()?;
    trio.has_one_owner_since(found)?;
    trio.keeps(G, &up)?;
    trio.finish().map(drop)
}
