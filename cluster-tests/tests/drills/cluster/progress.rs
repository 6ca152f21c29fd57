//! Members that run, but make little or no progress. All settings are the defaults.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, Trio, place};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::overload::Overload;
use evergate_cluster_tests::process::Process;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use std::fs;

const G: &str = "g1";

#[drill(timed)]
fn stalled_workers_cost_the_gateway_once_another_member_can_take_it() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    let stall = trio.lab.dir().join("stall");
    trio.members[0].spawn(&[("EVERGATE_STALL", stall.to_str().context("path")?)])?;
    trio.members[1..]
        .iter_mut()
        .try_for_each(|m| m.spawn(&[]))?;
    trio.all_serve()?;
    trio.move_to(1, G, 0)?;
    // A drain does not keep a gateway from the only member that can serve it.
    trio.members[1].ctl(&["drain", "m2"])?;
    for port in ["p12", "p13"] {
        trio.lab.ip("inet", &format!("link set {port} down"))?;
    }
    let up = trio.up(G)?;
    let flow = trio.traffic(V4, 10)?;
    fs::write(&stall, "")?;
    trio.peer.rekey_child(C1)?;
    trio.has_metric(0, "workers_stalled", 1.0..)?;
    trio.doctor_says(1, &["m1: workers: the member's workers make no progress"])?;
    flow.runs(100, secs(10))?;
    ensure!(trio.active(G)? == 0);

    trio.lab.ip("inet", "link set p12 up")?;
    until(secs(20), "m2 takes over", || trio.serves(1, G))?;
    trio.members[0].wait_for_end()?;
    let rekeyed = trio.agree_on(G, 1, |now| now.child != up.child)?;
    rekeyed.ike_only().are_still(&up.ike_only())?;
    flow.runs(20, secs(10))?;
    flow.stop().has_no_duplicate()?;
    trio.finish().map(drop)
}

#[drill(idle)]
fn so_does_a_packet_thread_that_hangs() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    trio.start_members(&[])?;
    let up = trio.up(G)?;
    let flow = trio.traffic(V4, 10)?;
    for threads in ["evergate-in", "evergate-out"] {
        let owner = trio.active(G)?;
        let pid = trio.members[owner].process()?.pid().to_string();
        let freeze = ["python3", "-c", include_str!("freeze.py"), &pid, threads];
        let _tracer = Process::start(&freeze, &[], &trio.lab.dir().join("freeze.log"))?;
        trio.members[owner].wait_for_end()?;
        trio.active(G)?;
        flow.runs(20, secs(30))?;
        ensure!(trio.members[owner].log()?.contains("workers-stalled"));
        trio.start_again(owner)?;
    }
    flow.stop().has_no_duplicate()?;
    trio.keeps(G, &up)?;
    trio.finish().map(drop)
}

#[drill(timed)]
fn a_leader_whose_heartbeats_arrive_but_not_its_entries_is_replaced() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    trio.start_members(&[])?;
    let owner = place(&mut trio.members, G, false)?;
    let up = trio.up(G)?;
    let leader = trio.leader()?;
    let rules = format!(
        "table bridge mtu {{ chain forward {{ type filter hook forward priority 0; iifname rp{leader} ip length > 600 drop; }}; }}"
    );
    trio.lab.exec("gw", &["nft", &rules])?;
    trio.peer.rekey_child(C1)?;
    let lag = format!(r#"raft_replication_lag_entries{{member="m{}"}}"#, owner + 1);
    trio.has_metric(leader, &lag, 1.0..)?;
    trio.doctor_says(owner, &["a test commit has not ended"])?;
    trio.agree_on(G, 1, |now| now.child != up.child)?;
    ensure!(trio.members[leader].log()?.contains("leader-stalled"));
    ensure!(trio.leader()? != leader);
    trio.finish().map(drop)
}

#[drill(timed)]
fn an_overloaded_host_is_named_and_keeps_its_gateway() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    trio.start_members(&[])?;
    let owner = place(&mut trio.members, G, false)?;
    let up = trio.up(G)?;
    let flow = trio.traffic(V4, 100)?;
    flow.runs(3, secs(10))?;
    let before = trio.members[owner].log()?.len();
    let pid = trio.members[owner].process()?.pid();
    let overload = Overload::start(&trio.lab, &[pid], 60)?;
    flow.runs(50, secs(30))?;
    // The wait from which the doctor reports an overload. The excess depends on the scheduler.
    trio.has_metric(owner, "cpu_wait_seconds", 0.01..)?;
    trio.doctor_says(
        owner,
        &[&format!(
            "m{}: cpu: the member's host is overloaded",
            owner + 1
        )],
    )?;
    drop(overload);
    flow.runs(3, secs(10))?;
    trio.lost_nothing(&flow.stop())?;
    let log = trio.members[owner].log()?.split_off(before);
    ensure!(
        !log.contains("gateway-lost") && trio.active(G)? == owner,
        "{log}"
    );
    trio.keeps(G, &up)?;
    trio.finish().map(drop)
}
