//! Faults that a single gateway does not have, or does not notice. All settings are the defaults.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Conditions, Trio, host};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::prometheus::{scrape, value};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, millis, secs, until};
use std::{
    fs::{self, OpenOptions},
    io::Write,
    os::unix::fs::OpenOptionsExt,
};

const G: &str = "g1";

fn survives_a_death(conditions: &Conditions, diagnosis: &str) -> Result<()> {
    let cluster = conditions.start()?;
    cluster.trio.doctor_says(0, &[diagnosis])?;
    for (series, least) in [
        ("disk_write_seconds", conditions.sync),
        (
            r#"path_round_trip_seconds{member="m3""#,
            conditions.round_trip,
        ),
    ] {
        cluster.trio.has_metric(0, series, least.as_secs_f64()..)?;
    }
    let gap = cluster.gap_after_death(conditions)?;
    // `measure-distance` has the times. Here other drills run alongside.
    ensure!(gap <= conditions.longest_gap() * 2, "a gap of {gap:?}");
    Ok(())
}

#[drill(timed)]
fn a_cluster_with_slow_disks_starts_and_replaces_its_leader() -> Result<()> {
    let sync = millis(100);
    let conditions = Conditions {
        sync,
        ..Conditions::default()
    };
    survives_a_death(&conditions, "disk: a write to the member's Raft log takes")
}

#[drill(timed)]
fn members_that_are_far_apart_commit_and_take_over() -> Result<()> {
    let round_trip = millis(150);
    let conditions = Conditions {
        round_trip,
        ..Conditions::default()
    };
    survives_a_death(&conditions, "a round trip to m2 at 10.77.0.12:4510 takes 1")
}

#[drill(timed)]
fn the_switch_between_members_fails_and_their_second_path_carries_everything() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    trio.add_second_path()?;
    trio.start_members(&[])?;
    let owner = evergate_cluster_tests::cluster::place(&mut trio.members, G, false)?;
    let up = trio.up(G)?;
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(10))?;
    let switch = |trio: &Trio, state| trio.lab.ip("gw", &format!("link set raft {state}"));
    switch(&trio, "down")?;
    trio.peer.rekey_child(C1)?;
    let rekeyed = trio.agree_on(G, 1, |now| now.child != up.child)?;
    trio.doctor_says(
        0,
        &["m1: network: the member's path to m2 at 10.77.0.12:4510 is down"],
    )?;
    let metrics = scrape(&trio.lab, &host(0))?;
    let is_up = |at| {
        value(
            &metrics,
            &format!(r#"evergate_path_up{{member="m2",address="{at}:4510"}}"#),
        )
    };
    assert_eq!([is_up("10.77.0.12")?, is_up("10.10.2.12")?], [0.0, 1.0]);
    switch(&trio, "up")?;
    trio.is_well(0)?;
    trio.lost_nothing(&flow.stop())?;
    let log = trio.members[owner].log()?;
    ensure!(
        trio.active(G)? == owner && !log.contains("lease-expired") && !log.contains("holdover")
    );

    // A takeover and a start need no first path either.
    switch(&trio, "down")?;
    trio.members[owner].kill9()?;
    trio.keeps(G, &rekeyed)?;
    trio.start_again(owner)?;
    trio.finish().map(drop)
}

#[drill(timed)]
fn a_log_that_nobody_reads_stops_neither_a_rekey_nor_the_exit() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    let path = |name| {
        trio.lab
            .dir()
            .join(name)
            .to_str()
            .map(str::to_owned)
            .context("path")
    };
    let pipe = path("pipe")?;
    let program = path("piped")?;
    let script = format!("#!/bin/sh\nexec {} \"$@\" 2>{pipe}\n", binary()?);
    let make = r#"mkfifo "$1" && printf %s "$3" >"$2" && chmod +x "$2""#;
    run(&["sh", "-c", make, "-", &pipe, &program, &script])?;
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK);
    let mut unread = options.open(&pipe)?;
    ensure!((0..1024).any(|_| unread.write(&[b'\n'; 4096]).is_err()));
    trio.members[0].use_program(&program);
    trio.start_members(&[])?;
    trio.move_to(1, G, 0)?;
    let up = trio.up(G)?;
    trio.peer.rekey_child(C1)?;
    let rekeyed = trio.agree_on(G, 1, |now| now.child != up.child)?;
    ensure!(trio.active(G)? == 0);
    trio.members[0].ctl(&["log-level", "trace"])?;
    until(secs(60), "the doctor tells of dropped lines", || {
        let said = trio.members[1]
            .ctl(&["doctor"])
            .unwrap_or_else(|e| format!("{e:#}"));
        Ok(said.contains("lines of the member's log were dropped"))
    })?;
    trio.has_metric(0, "log_lines_dropped_total", 1.0..)?;
    trio.members[0].stop()?;
    trio.keeps(G, &rekeyed)?;
    drop(unread);
    fs::remove_file(pipe)?;
    trio.finish().map(drop)
}
