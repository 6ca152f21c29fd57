//! The rotation of the cluster key, and the removal of the former one.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Trio};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use serde_json::Value;
use std::{fs, os::unix::fs::symlink, path::PathBuf};

const G: &str = "g1";

/// The member whose key file is beside its configuration, so that it cannot write the file.
const READ_ONLY: usize = 2;

fn key_file(trio: &Trio, n: usize) -> PathBuf {
    trio.members[n].dir().join("cluster.key")
}

fn start() -> Result<Trio> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    for n in 0..MEMBERS {
        if n != READ_ONLY {
            let directory = trio.members[n].dir().join("own");
            fs::create_dir(&directory)?;
            fs::rename(key_file(&trio, n), directory.join("cluster.key"))?;
            symlink("own/cluster.key", key_file(&trio, n))?;
        }
        trio.members[n].spawn(&[])?;
    }
    trio.all_serve()?;
    Ok(trio)
}

fn fails(result: Result<String>, parts: &[&str]) -> Result<()> {
    let said = format!("{:#}", result.err().context("it has succeeded")?);
    ensure!(parts.iter().all(|part| said.contains(part)), "{said}");
    Ok(())
}

fn await_keys(trio: &Trio, count: usize) -> Result<()> {
    until(secs(20), "the members announce their keys", || {
        let all: Vec<Value> = serde_json::from_str(&trio.members[0].ctl(&["keys", "--json"])?)?;
        Ok(all.len() == count)
    })
}

/// Begins at one member, is held up by the operator's step, and ends at another.
fn rotate(trio: &Trio, backup: &str) -> Result<()> {
    let begun = trio.members[0].ctl(&["keys", "rotate", "--timeout", "3", backup]);
    fails(begun, &["m3 cannot write", "key file of m1", "resume"])?;
    await_keys(trio, MEMBERS + 2)?;
    let early = trio.members[1].ctl(&["keys", "prune", "--yes"]);
    fails(early, &["nothing was changed", "may still need"])?;
    trio.doctor_says(1, &["rotation of the cluster key is not finished"])?;
    fs::copy(key_file(trio, 0), key_file(trio, READ_ONLY))?;
    trio.members[READ_ONLY].ctl(&["keys", "rotate", backup])?;
    await_keys(trio, 2 * MEMBERS)
}

fn prune(trio: &Trio, former_backup: &str) -> Result<()> {
    let first = key_file(trio, 0);
    let offline = run(&[
        &binary()?,
        "keygen",
        "--prune",
        first.to_str().context("path")?,
    ]);
    fails(offline, &["nothing was changed", "ctl keys prune"])?;
    let asked = trio.members[1].ctl(&["keys", "prune"]);
    fails(asked, &["nothing was changed", former_backup])?;
    ensure!(fs::read_to_string(&first)?.lines().count() == 2);
    let partly = trio.members[1].ctl(&["keys", "prune", "--yes"]);
    fails(partly, &["m3 cannot write", "delete the 2nd key"])?;
    fs::copy(first, key_file(trio, READ_ONLY))?;
    await_keys(trio, MEMBERS)
}

/// A file without the key that is in use is refused, and nothing changes.
fn another_file_is_refused(trio: &Trio) -> Result<()> {
    let path = key_file(trio, READ_ONLY);
    let kept = fs::read(&path)?;
    fs::write(&path, run(&[&binary()?, "keygen", "--out", "-"])?)?;
    until(secs(20), "the file is refused", || {
        Ok(trio.members[READ_ONLY].log()?.contains("still needed"))
    })?;
    Ok(fs::write(path, kept)?)
}

#[drill]
fn the_cluster_key_changes_under_traffic() -> Result<()> {
    let mut trio = start()?;
    trio.up(G)?;
    let flow = trio.traffic(V4, 5)?;
    let [before, after] = ["before", "after"].map(|name| {
        let file = trio.lab.dir().join(name).with_extension("backup");
        file.display().to_string()
    });
    let rehearse = |backup: &str| trio.members[1].offline(&["restore", "--rehearse", backup]);
    await_keys(&trio, MEMBERS)?;
    trio.doctor_says(0, &["there is no usable backup"])?;
    trio.members[0].ctl(&["backup", &before])?;
    rotate(&trio, &after)?;
    rehearse(&before)?;
    prune(&trio, &before)?;
    fails(rehearse(&before), &["not in the key file"])?;
    rehearse(&after)?;
    trio.doctor_says(0, &["nothing is wrong"])?;
    another_file_is_refused(&trio)?;
    // Tunnels live on, and members start with the new key alone.
    let active = trio.active(G)?;
    trio.members[active].kill9()?;
    flow.runs(100, secs(20))?;
    let other = (active + 1) % MEMBERS;
    until(secs(20), "no further member may restart", || {
        let asked = trio.members[other].ctl(&["wait", "--for", "restartable", "--timeout", "1"]);
        fails(asked, &["no majority without"]).map(|()| true)
    })?;
    trio.start_again(active)?;
    trio.members[other].ctl(&["wait", "--for", "restartable"])?;
    trio.active(G)?;
    trio.peer.rekey_child(C1)?;
    trio.agree(G, 1)?;
    flow.runs(100, secs(20))?;
    flow.stop().has_no_duplicate()?;
    trio.finish().map(drop)
}
