//! A rolling upgrade and a rollback between two real builds, under traffic.

use crate::{
    binaries::Gateway,
    project::{
        ALL_PACKAGES, absolute, cargo, command, kept, need_root, run, stdout_of, target, top,
        unpack,
    },
};
use anyhow::{Context, Result, ensure};
use evergate_cluster_tests::{
    cluster::{Build, Losses, MEMBERS, Pace, Rollout, Trio},
    lab::Family::V4,
    member::{PRODUCTION, WITH_FENCER},
    secs,
};
use std::{env, fs, path::PathBuf};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The commit or tag of the old build: that of 0.1.0, or a later one
    #[arg(required_unless_present = "old_binary")]
    commit: Option<String>,
    /// An evergate binary to use instead of a build of the commit
    #[arg(long, value_name = "FILE", value_parser = absolute, conflicts_with = "commit")]
    old_binary: Option<PathBuf>,
    #[command(flatten)]
    gateway: Gateway,
}

impl Args {
    pub(crate) fn run(self) -> Result<()> {
        need_root()?;
        let new = match env::var_os(PRODUCTION) {
            Some(production) => production.into(),
            None => self.gateway.for_drills()?,
        };
        let old = match self.old_binary {
            Some(path) => path,
            None => build_commit(&self.commit.context("no commit is named")?)?,
        };
        let old = Build {
            name: "old",
            program: old.to_str().context("path")?,
            env: &[WITH_FENCER],
        };
        let new = Build {
            name: "new",
            program: new.to_str().context("path")?,
            ..old
        };
        let losses = play(old, new)?;
        print!("{losses}");
        let forth = &losses.report.forth;
        let back = &losses.report.back;
        let gap = forth.longest_outage.max(back.longest_outage);
        let limit = Pace::Patient.longest_gap();
        ensure!(gap <= limit, "no traffic passed for {gap:?}");
        println!("the same SAs carried traffic throughout");
        Ok(())
    }
}

fn play<'a>(old: Build<'a>, new: Build<'a>) -> Result<Losses> {
    let mut rollout = Rollout::start(old)?;
    // The owner is the only member with its build, so its successor has the other one.
    rollout.switch(0, new)?;
    rollout.kill_as_owner(0)?;
    rollout.switch(1, new)?;
    connections_survive_beside_an_old_member(&rollout.trio)?;
    rollout.kill_as_owner(2)?;
    rollout.switch(2, new)?;
    for build in [old, new] {
        for n in 0..MEMBERS {
            rollout.switch(n, build)?;
        }
    }
    rollout.finalize()?;
    // A member must be able to start from what it has written in the new format.
    rollout.kill_as_owner(1)?;
    let (trio, losses) = rollout.stop()?;
    trio.finish()?;
    Ok(losses)
}

/// Moves the gateway from m1 to m2, which have the new build, while m3 has the old one. A member
/// that takes no copies of conntrack entries must neither prevent that nor cause repeated alerts.
fn connections_survive_beside_an_old_member(trio: &Trio) -> Result<()> {
    let alerts = |n: usize| -> Result<usize> {
        let log = trio.members[n].log()?;
        Ok(log.matches("event=\"stream-incomplete\"").count())
    };
    let before = [alerts(0)?, alerts(1)?];
    trio.move_to(0, "g1", 0)?;
    trio.install_firewalls()?;
    let connections = trio.connect(V4, 20, secs(1))?;
    trio.move_to(0, "g1", 1)?;
    connections.survived("a move between two new members")?;
    connections.close()?;
    for (n, before) in before.into_iter().enumerate() {
        let more = alerts(n)? - before;
        ensure!(more <= 1, "m{} has logged {more} alerts", n + 1);
    }
    trio.remove_firewalls()
}

/// Returns the drills' binary of a commit, which is kept for the next run.
fn build_commit(commit: &str) -> Result<PathBuf> {
    let revision = format!("{commit}^{{commit}}");
    let hash =
        stdout_of(
            command("git")
                .current_dir(top())
                .args(["rev-parse", "--verify", &revision]),
        )?;
    let directory = kept("upgrade-from").join(&hash);
    let binary = directory.join("evergate");
    if binary.exists() {
        return Ok(binary);
    }
    let work = tempfile::tempdir()?;
    let tree = work.path().join("tree");
    let output = work.path().join("target");
    unpack(&hash, &tree)?;
    // The selection gives libraries the features that they have in this tree's build, so they are
    // shared. The tests `demo` and `layers` make cargo build the programs, and little else. Without
    // the test `api`, cargo would compile derive macros differently, and so all that uses them.
    let has_daemon = fs::read_to_string(tree.join("Cargo.lock"))?.contains("\"evergated\"");
    run(
        cargo(&["test", "--no-run", "--test", "demo", "--test", "api"])
            .args(has_daemon.then_some("--test=layers"))
            .args(ALL_PACKAGES)
            .current_dir(&tree)
            .env("CARGO_BUILD_BUILD_DIR", target(""))
            .env("CARGO_TARGET_DIR", &output)
            .env("CARGO_INCREMENTAL", "0")
            // Cargo gives the crates of both trees the same file names, unless their wrappers
            // differ.
            .env("RUSTC_WORKSPACE_WRAPPER", "/usr/bin/env"),
    )?;
    let unfinished = directory.with_extension("part");
    crate::binaries::copy_gateway(&output.join("debug/evergate"), &unfinished)?;
    fs::rename(unfinished, directory)?;
    Ok(binary)
}
