//! The compile times of two commits, each from nothing. Downloads are not timed.

use super::order;
use crate::project::{cargo, run, unpack};
use anyhow::Result;
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use std::{
    fs::{self, OpenOptions},
    io::Write,
    path::Path,
    time::Instant,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The earlier commit
    old: String,
    /// Number of builds of each commit, in changing order; 0 for the checks alone
    #[arg(long, default_value_t = 1)]
    rounds: u32,
    /// The cargo profiles to build
    #[arg(long, value_delimiter = ',', default_value = "demo,release")]
    profiles: Vec<String>,
    /// The crates under node/ that are changed before a check, one after the other
    #[arg(long, value_delimiter = ',', default_value = "model,ike,gateway")]
    crates: Vec<String>,
}

/// The duration of a command, in seconds.
#[derive(Clone, Copy, Default)]
struct Times {
    wall: f64,
    cpu: f64,
}

impl Args {
    pub(super) fn run(self) -> Result<()> {
        let work = tempfile::tempdir()?;
        let trees = ["old", "new"].map(|name| work.path().join(name));
        for (tree, commit) in trees.iter().zip([&self.old[..], "HEAD"]) {
            unpack(commit, tree)?;
        }
        for round in 1..=self.rounds {
            for profile in &self.profiles {
                let mut times = [Times::default(); 2];
                for n in order(round) {
                    times[n] = timed(
                        &trees[n],
                        &["build", "--profile", profile, "--bin", "evergate"],
                    )?;
                    fs::remove_dir_all(trees[n].join("target"))?;
                }
                let [old, new] = times;
                println!(
                    "{profile} build: old {:.0} s ({:.0} of CPU), new {:.0} s ({:.0}), new/old {:.2}",
                    old.wall,
                    old.cpu,
                    new.wall,
                    new.cpu,
                    new.wall / old.wall
                );
            }
        }
        let [_, new] = &trees;
        let check = || timed(new, &["check", "--workspace"]);
        check()?;
        for name in &self.crates {
            let root = new.join(format!("node/{name}/src/lib.rs"));
            let mut file = OpenOptions::new().append(true).open(root)?;
            file.write_all(b"/// A change.\npub struct Changed;\n")?;
            println!("check after a change in {name}: {:.1} s", check()?.wall);
        }
        Ok(())
    }
}

fn timed(tree: &Path, arguments: &[&str]) -> Result<Times> {
    let (began, cpu_before) = (Instant::now(), cpu_of_children()?);
    run(cargo(arguments)
        .arg("--quiet")
        .current_dir(tree)
        .env_remove("CARGO_TARGET_DIR"))?;
    Ok(Times {
        wall: began.elapsed().as_secs_f64(),
        cpu: cpu_of_children()? - cpu_before,
    })
}

fn cpu_of_children() -> Result<f64> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    Ok((usage.user_time() + usage.system_time()).num_milliseconds() as f64 / 1000.0)
}
