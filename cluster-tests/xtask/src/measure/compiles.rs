//! The compile times of two commits, each from nothing. Downloads are not timed.

use super::results::{Results, Turn};
use crate::project::{self, cargo, unpack};
use anyhow::Result;
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use std::{
    fs::{self, OpenOptions},
    io::Write,
    path::Path,
    process::Stdio,
    time::Instant,
};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The earlier commit
    old: String,
    /// Number of builds of each commit; 0 for the checks alone
    #[arg(long, default_value_t = 1)]
    rounds: u32,
    /// The cargo profiles to build
    #[arg(long, value_delimiter = ',', default_value = "demo,release")]
    profiles: Vec<String>,
    /// The crates under node/ that are changed before a check, one after the other
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "base/model,protocols/ike,daemon/gateway"
    )]
    crates: Vec<String>,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    let work = tempfile::tempdir()?;
    let cases = ["old", "new"];
    let trees = cases.map(|name| work.path().join(name));
    for (tree, commit) in trees.iter().zip([&args.old[..], "HEAD"]) {
        unpack(commit, tree)?;
    }
    for profile in &args.profiles {
        results.rounds(args.rounds, &cases, |turn| {
            let tree = &trees[turn.case];
            let build = match profile.as_str() {
                // The alias knows what the demo of each commit needs.
                "demo" => vec!["demo", "--help"],
                _ => vec!["build", "--profile", profile, "--bins"],
            };
            timed(&format!("{profile} build"), tree, &build, turn)?;
            Ok(fs::remove_dir_all(tree.join("target"))?)
        });
    }
    let [_, new] = &trees;
    results.rounds(1, &["check"], |turn| {
        let check = ["check", "--workspace"];
        timed("from nothing", new, &check, turn)?;
        for name in &args.crates {
            let root = new.join(format!("node/{name}/src/lib.rs"));
            let mut file = OpenOptions::new().append(true).open(root)?;
            file.write_all(b"/// A change.\npub struct Changed;\n")?;
            timed(&format!("after a change in {name}"), new, &check, turn)?;
        }
        Ok(())
    });
    let mut lines = results.lines("new", Some("old"));
    lines.extend(results.lines("check", None));
    results.print(&lines)
}

/// Runs cargo, and adds the time that it took and its CPU time.
fn timed(what: &str, tree: &Path, arguments: &[&str], turn: &mut Turn<'_>) -> Result<()> {
    let cpu_before = cpu_of_children()?;
    let began = Instant::now();
    project::run(
        cargo(arguments)
            .env("CARGO_TERM_QUIET", "true")
            .stdout(Stdio::null())
            .current_dir(tree)
            .env_remove("CARGO_TARGET_DIR"),
    )?;
    turn.add(&format!("{what}, s"), began.elapsed().as_secs_f64())?;
    turn.add(&format!("{what}, CPU s"), cpu_of_children()? - cpu_before)
}

fn cpu_of_children() -> Result<f64> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    Ok((usage.user_time() + usage.system_time()).num_milliseconds() as f64 / 1000.0)
}
