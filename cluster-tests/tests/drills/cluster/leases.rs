//! Real-time priority for leases, with and without the right to it, and a host that is gone.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::Pace;
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::death::Death;
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::{Result, log, secs, until};
use serde_json::Value;
use std::fs;

/// The names of a process's threads that have `SCHED_FIFO`, sorted.
fn realtime_threads(pid: u32) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for task in fs::read_dir(format!("/proc/{pid}/task"))? {
        let stat = fs::read_to_string(task?.path().join("stat"))?;
        let (head, fields) = stat.rsplit_once(") ").context("no name")?;
        // The policy is field 41 of proc_pid_stat(5), and these begin with field 3.
        if fields.split(' ').nth(38) == Some("1") {
            names.extend(head.split_once('(').map(|(_, name)| name.to_owned()));
        }
    }
    names.sort();
    Ok(names)
}

#[drill]
fn only_the_threads_of_leases_run_in_real_time_and_a_member_without_the_right_says_so() -> Result<()>
{
    let mut crowd = Crowd::unstarted(Pace::Patient, 1, |_| {})?;
    crowd.configure_cluster("realtime = true")?;
    let limited = crowd.lab.dir().join("limited");
    let script = format!(
        "#!/bin/sh\nexec prlimit --rtprio=0 --memlock=65536 setpriv --inh-caps -all --bounding-set -sys_nice,-ipc_lock {} \"$@\"\n",
        evergate_cluster_tests::member::binary()?
    );
    // Another process writes it: a child that is forked meanwhile would keep our descriptor open.
    let limited = limited.to_str().context("path")?;
    run(&[
        "sh",
        "-c",
        r#"printf %s "$1" >"$2" && chmod +x "$2""#,
        "-",
        &script,
        limited,
    ])?;
    crowd.members[2].use_program(limited);
    crowd.run()?;
    until(secs(30), "the doctor tells what m3 lacks", || {
        let text = crowd.members[0].ctl(&["doctor"])?;
        let lacks = [
            "the threads that keep leases have no real-time",
            "the member's memory is not locked",
        ];
        let is_told = |lack: &&str| text.contains(&format!("warning: m3: lease: {lack}"));
        ensure!(lacks.iter().all(is_told), "{text}");
        Ok(true)
    })?;
    ensure!(realtime_threads(crowd.pid(2)?)?.is_empty());
    // The machine that runs the drills may grant neither.
    let pid = crowd.pid(0)?;
    let log = crowd.members[0].log()?;
    if run(&["chrt", "--fifo", "10", "true"]).is_ok() {
        until(secs(30), "three threads of m1 run in real time", || {
            let names = realtime_threads(pid)?;
            ensure!(names == ["heartbeats", "leases", "placement"], "{names:?}");
            Ok(true)
        })?;
    }
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:"));
    let is_locked = locked.context("no VmLck")?.trim() != "0 kB";
    ensure!(
        is_locked != log.contains("memory is not locked"),
        "{status}"
    );
    crowd.lab.passed();
    Ok(())
}

#[drill]
fn the_doctor_sees_a_stall_and_the_leaders_host_is_replaced_in_one_election() -> Result<()> {
    let mut crowd = Crowd::start(Pace::Patient, |_| {})?;
    let leader = crowd.place(true)?;
    let other = (leader + 1) % crowd.members.len();
    let pid = crowd.pid(other)?.to_string();
    run(&["sh", "-c", "kill -STOP $0; sleep 1; kill -CONT $0", &pid])?;
    until(secs(30), "the doctor allows for the stall", || {
        let told: Value = serde_json::from_str(&crowd.members[leader].ctl(&["doctor", "--json"])?)?;
        let figure = |key: &str| told["lease"][key].as_u64().context("no advice");
        ensure!(figure("longest_delay_ms")? >= 700, "{told}");
        ensure!(
            figure("recommended_ms")? >= 3 * figure("longest_delay_ms")?,
            "{told}"
        );
        Ok(true)
    })?;
    let gone = crowd.place(true)?;
    let dying = Death::HostGone.prepare(&mut crowd, gone)?;
    let offsets = crowd.log_offsets()?;
    dying.strike(&mut crowd)?;
    let mut logs = String::new();
    until(secs(60), "another member serves", || {
        logs = crowd.logs_but(gone, &offsets)?;
        Ok(log::first(&logs, "gateway-taken", 0).is_some())
    })?;
    ensure!(
        logs.matches("event=\"leader-elected\"").count() == 1,
        "{logs}"
    );
    until(secs(30), "the former leader has noticed", || {
        Ok(crowd.members[gone]
            .log()?
            .contains("event=\"lease-expired\""))
    })?;
    dying.bury(&mut crowd)?;
    crowd.lab.passed();
    Ok(())
}
