//! A rolling upgrade and a rollback between two real builds, under traffic.

use crate::{
    binaries::Gateway,
    earlier,
    project::{absolute, need_root},
};
use anyhow::{Context, Result, ensure};
use evergate_cluster_tests::{
    cluster::{Build, Losses, MEMBERS, Pace, Rollout, Trio},
    lab::Family::V4,
    member::{PRODUCTION, WITH_FENCER},
    secs,
};
use std::{env, path::PathBuf};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The commit or tag of the old build: that of the previous release, or a later one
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
            None => earlier::build(&self.commit.context("no commit is named")?)?,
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
    connections_survive_between_the_builds(&rollout.trio)?;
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

/// Moves the gateway from the new build to the old one and back, with connections through the
/// members' firewalls.
fn connections_survive_between_the_builds(trio: &Trio) -> Result<()> {
    trio.move_to(0, "g1", 0)?;
    trio.install_firewalls()?;
    let connections = trio.connect(V4, 20, secs(1))?;
    for (to, step) in [
        (2, "a move to the old build"),
        (1, "a move to the new build"),
    ] {
        trio.move_to(0, "g1", to)?;
        connections.survived(step)?;
    }
    connections.close()?;
    trio.remove_firewalls()
}
