//! The doctor and a metric name a fault while it lasts (invariant 13). These are the faults of the
//! simulation that have no drill of their own for that. All settings are the defaults.

use anyhow::Context;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{Conditions, MEMBERS, OneWay, Trio, place};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs};
use nix::sys::signal::Signal;
use std::{fs, time::Duration};

const G: &str = "g1";

/// Waits until the leader's doctor and metrics name member `n` as silent.
fn is_named(trio: &Trio, leader: usize, n: usize) -> Result<()> {
    let name = format!("m{}", n + 1);
    let series = format!(r#"raft_member_reachable{{member="{name}"}}"#);
    trio.has_metric(leader, &series, ..1.0)?;
    trio.doctor_says(
        leader,
        &[&format!("{name}: quorum: the member does not answer")],
    )
}

#[drill(timed)]
fn a_member_that_is_paused_cut_off_one_way_dead_or_a_day_ahead_is_named() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    trio.start_members(&[])?;
    let leader = place(&mut trio.members, G, true)?;
    let n = (leader + 1) % MEMBERS;
    let series = format!(r#"raft_member_reachable{{member="m{}"}}"#, n + 1);
    trio.signal(n, Signal::SIGSTOP)?;
    is_named(&trio, leader, n)?;
    trio.signal(n, Signal::SIGCONT)?;
    for way in [OneWay::Deaf, OneWay::Unheard] {
        trio.has_metric(leader, &series, 1.0..)?;
        trio.cut_one_way(n, Some(way))?;
        is_named(&trio, leader, n)?;
        trio.cut_one_way(n, None)?;
    }
    trio.has_metric(leader, &series, 1.0..)?;
    trio.members[n].kill9()?;
    is_named(&trio, leader, n)?;
    let tomorrow = Duration::from_micros(now()).as_secs_f64() + 86_400.0;
    trio.members[n].start_again(&[("EVERGATE_CLOCK_AHEAD", "86400")])?;
    trio.has_metric(n, "system_time_seconds", tomorrow..)?;
    trio.doctor_says(
        leader,
        &[&format!("m{}: clock: the member's clock is 86", n + 1)],
    )?;
    trio.finish().map(drop)
}

#[drill(timed)]
fn a_disk_that_hangs_is_named_and_its_member_goes_on_serving() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    let library = Conditions::default().library(&trio)?;
    let files = [0, 1, 2].map(|n| trio.lab.dir().join(format!("hangs{n}")));
    for (member, file) in trio.members.iter_mut().zip(&files) {
        let file = file.to_str().context("path")?;
        member.spawn(&[("LD_PRELOAD", &library), ("SYNC_HANGS", file)])?;
    }
    trio.all_serve()?;
    let mut sas = trio.up(G)?;
    for leads in [false, true] {
        let owner = place(&mut trio.members, G, leads)?;
        let flow = trio.traffic(V4, 10)?;
        flow.runs(20, secs(10))?;
        fs::write(&files[owner], "")?;
        trio.peer.rekey_child(C1)?;
        trio.has_metric(owner, "disk_write_seconds", 2.0..)?;
        let finding = format!(
            "m{}: disk: a write to the member's Raft log takes",
            owner + 1
        );
        trio.doctor_says((owner + 1) % MEMBERS, &[&finding])?;
        sas = trio.agree_on(G, 1, |now| now.child != sas.child)?;
        fs::remove_file(&files[owner])?;
        trio.has_caught_up(owner)?;
        trio.lost_nothing(&flow.stop())?;
    }
    trio.finish().map(drop)
}
