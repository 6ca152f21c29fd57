//! A peer that gives up as early as Android rekeys while disks hang (invariant 12). The members
//! have default settings.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Conditions, MEMBERS, Trio};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::AS_IMPATIENT_AS_ANDROID;
use evergate_cluster_tests::{Result, secs, until};
use std::{fs, path::PathBuf};

const G: &str = "g1";

/// The file whose presence makes the disk of member `n` hang.
fn hangs(trio: &Trio, n: usize) -> PathBuf {
    trio.lab.dir().join(format!("hangs{n}"))
}

fn start() -> Result<Trio> {
    let mut trio = Trio::with_defaults_but(AS_IMPATIENT_AS_ANDROID)?;
    let library = Conditions::default().library(&trio)?;
    for n in 0..MEMBERS {
        let file = hangs(&trio, n);
        let file = file.to_str().context("path")?;
        trio.members[n].spawn(&[("LD_PRELOAD", &library), ("SYNC_HANGS", file)])?;
    }
    trio.all_serve()?;
    trio.active(G)?;
    Ok(trio)
}

/// Lets all disks hang, and waits until the peer's `request` is refused.
fn is_refused(trio: &Trio, request: impl FnOnce() -> Result<()>) -> Result<()> {
    let before = trio.peer.logged("N(TEMP_FAIL)")?;
    (0..MEMBERS).try_for_each(|n| fs::write(hangs(trio, n), ""))?;
    request()?;
    until(secs(15), "the rekey is refused for now", || {
        Ok(trio.peer.logged("N(TEMP_FAIL)")? > before)
    })?;
    ensure!(trio.peer.logged("retransmit 3 of")? > 0, "a patient peer");
    Ok(())
}

fn repair_disks(trio: &Trio) -> Result<()> {
    Ok((0..MEMBERS).try_for_each(|n| fs::remove_file(hangs(trio, n)))?)
}

#[drill(timed)]
fn rekeys_are_refused_in_time_while_all_disks_hang() -> Result<()> {
    let mut trio = start()?;
    let up = trio.up(G)?;
    let flow = trio.traffic(V4, 10)?;
    flow.runs(20, secs(10))?;
    is_refused(&trio, || trio.peer.rekey_child(C1))?;
    repair_disks(&trio)?;
    let rekeyed = trio.agree_on(G, 1, |now| now.child != up.child)?;
    rekeyed.ike_only().are_still(&up.ike_only())?;
    is_refused(&trio, || trio.peer.rekey_ike(C1))?;
    repair_disks(&trio)?;
    trio.agree_on(G, 1, |now| now.ike != up.ike && now.child == rekeyed.child)?;
    trio.lost_nothing(&flow.stop())?;
    trio.finish().map(drop)
}

#[drill(timed)]
fn the_owner_dies_between_a_refusal_and_the_late_commit() -> Result<()> {
    let mut trio = start()?;
    let up = trio.up(G)?;
    let owner = trio.active(G)?;
    is_refused(&trio, || trio.peer.rekey_child(C1))?;
    trio.members[owner].kill9()?;
    repair_disks(&trio)?;
    let successor = trio.active(G)?;
    let sas = trio.sas_of(successor)?;
    let has_landed = sas.iter().any(|sa| sa.children.len() == 2);
    ensure!(has_landed, "the refused rekey was not committed: {sas:?}");
    trio.traffic(V4, 10)?.runs(20, secs(10))?;
    let flow = trio.traffic(V4, 10)?;
    let rekeyed = trio.agree_on(G, 1, |now| now.child != up.child)?;
    rekeyed.ike_only().are_still(&up.ike_only())?;
    flow.runs(20, secs(10))?;
    trio.lost_nothing(&flow.stop())?;
    trio.finish().map(drop)
}
