//! No key in the clear: at rest, between members, in logs, or in a core dump.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::lab::{Family::V4, walk};
use evergate_cluster_tests::process::Process;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::secrets::{Search, keys};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use nix::sys::signal::Signal;
use std::{collections::BTreeSet, fs, path::PathBuf};

const G: &str = "g1";

/// Minimum number of bytes to search, both at rest and on the wire.
const ENOUGH: usize = 100_000;

/// The members' state files and logs.
fn at_rest(trio: &Trio) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for member in &trio.members {
        files.extend(walk(&member.dir().join("state"))?);
        files.push(member.log_path());
    }
    Ok(files)
}

fn size(files: &[PathBuf]) -> Result<usize> {
    let mut size = 0;
    for file in files {
        size += usize::try_from(fs::metadata(file)?.len())?;
    }
    Ok(size)
}

#[drill(key_log)]
fn no_key_leaves_the_memory_of_a_member() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |_| {})?;
    // Capture the traffic between members.
    let wire = trio.lab.dir().join("members.pcap");
    let log = trio.lab.dir().join("members-tcpdump.log");
    let namespace = trio.lab.namespace("gw");
    let path = wire.to_str().context("path")?;
    let command = [
        "ip", "netns", "exec", &namespace, "tcpdump", "-i", "raft", "-U", "-w", path, "-Z", "root",
    ];
    let mut tcpdump = Process::start(&command, &[], &log)?;
    until(secs(10), "tcpdump listens", || {
        Ok(fs::read_to_string(&log)?.contains("listening on"))
    })?;
    let up = trio.up(G)?;
    let flow = trio.traffic(V4, 5)?;
    trio.peer.rekey_child(C1)?;
    trio.agree_on(G, 1, |now| now.child.is_disjoint(&up.child))?;
    trio.peer.rekey_ike(C1)?;
    let last = trio.agree_on(G, 1, |now| now.ike.is_disjoint(&up.ike))?;
    let active = trio.active(G)?;
    for (n, member) in trio.members.iter_mut().enumerate() {
        let pid = member.process()?.pid();
        let limits = fs::read_to_string(format!("/proc/{pid}/limits"))?;
        let core = limits.lines().find(|line| line.starts_with("Max core"));
        let zero = core.is_some_and(|line| line.split_whitespace().nth(4) == Some("0"));
        ensure!(zero, "m{} may dump its memory: {core:?}", n + 1);
    }
    // The amount of cluster traffic depends on how often members get to run.
    until(secs(60), "there is enough to look through", || {
        let on_wire = usize::try_from(fs::metadata(&wire)?.len())?;
        Ok(size(&at_rest(&trio)?)? > ENOUGH && on_wire > ENOUGH)
    })?;
    trio.members[active].kill9()?;
    flow.runs(50, secs(20))?;
    trio.start_again(active)?;
    trio.peer.rekey_child(C1)?;
    trio.agree_on(G, 1, |now| now.child.is_disjoint(&last.child))?;
    flow.stop().has_no_duplicate()?;

    let mut secrets = BTreeSet::new();
    until(secs(20), "the keys are in the key logs", || {
        for member in &trio.members {
            secrets.extend(keys(member)?);
        }
        ensure!(secrets.len() >= 10, "only {} keys are known", secrets.len());
        Ok(true)
    })?;
    let search = Search::new(secrets);
    let shown = trio.members[active].key_log()?.join("esp_sa");
    ensure!(
        search.finds(&fs::read(shown)?),
        "what is searched finds nothing"
    );
    tcpdump.stop(Signal::SIGINT)?;
    let mut looked = 0;
    for file in at_rest(&trio)? {
        let content = fs::read(&file)?;
        looked += content.len();
        Invariant::Keys.kept(
            !search.finds(&content),
            format_args!("a key is in {}", file.display()),
        )?;
    }
    let content = fs::read(&wire)?;
    ensure!(
        looked > ENOUGH && content.len() > ENOUGH,
        "{looked}, {}",
        content.len()
    );
    Invariant::Keys.kept(
        !search.finds(&content),
        "a key is on the wire between members",
    )?;
    trio.finish().map(drop)
}
