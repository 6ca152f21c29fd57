//! `cargo xtask screenshot`: the README's picture of the console of `evergate demo --console`.

use crate::{
    binaries::Gateway,
    project::{absolute, command, top},
};
use anyhow::{Context, Result};
use evergate_cluster_tests::browser::Browser;
use std::{
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Child, Stdio},
    thread,
    time::Duration,
};

/// Width and least height of a picture, in CSS pixels.
const DESKTOP: (u32, u32) = (1280, 800);

/// Arguments of `cargo xtask screenshot`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    gateway: Gateway,
    /// The picture of the overview [default: docs/console.png]
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    out: Option<PathBuf>,
    /// Time for the charts to fill before the active member is killed
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    wait: u64,
    /// Number of the demo's peers
    #[arg(long, default_value_t = 3)]
    peers: u8,
}

/// The running demo. Dropping it kills the command, which takes all its processes along.
struct Demo(Child);

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Args {
    pub(crate) fn run(self) -> Result<()> {
        let mut start = command(self.gateway.demo()?);
        start.args(["demo", "--console", "--console-port", "0"]);
        start.args(["--peers", &self.peers.to_string()]);
        let started = start.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let mut demo = Demo(started.context("cannot start the demo")?);
        let mut line = String::new();
        BufReader::new(demo.0.stdout.as_mut().context("no output")?).read_line(&mut line)?;
        let link = line.trim_end().strip_prefix("Console: ");
        let link = link.context("the demo has printed no link")?;
        let (home, _) = link.split_once("sign-in").context("not a sign-in link")?;

        let dir = tempfile::tempdir()?;
        let browser = Browser::start(None, dir.path())?;
        browser.resize(DESKTOP.0, DESKTOP.1)?;
        browser.set_dark(false)?;
        browser.open(link)?;
        browser.click("Sign in")?;
        browser.wait_for("[data-member]", "")?;
        thread::sleep(Duration::from_secs(self.wait));
        browser.click("Kill the active member")?;
        browser.wait_for(".notice", "SIGKILL")?;
        browser.open(home)?;
        browser.wait_for("[data-takeover]", "gap")?;
        let out = self.out.unwrap_or_else(|| top().join("docs/console.png"));
        browser.screenshot(&out)?;
        println!("{}", out.display());
        Ok(())
    }
}
