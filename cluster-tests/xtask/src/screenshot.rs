//! `cargo xtask screenshot`: pictures of the console of `evergate demo --console`.

use crate::{
    binaries::Gateway,
    project::{absolute, command, top},
};
use anyhow::{Context, Result};
use evergate_cluster_tests::browser::Browser;
use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    thread,
    time::Duration,
};

/// Width and least height of a picture, in CSS pixels.
const DESKTOP: (u32, u32) = (1280, 800);
/// The name, the size and the darkness of each look of `--all`.
const LOOKS: [(&str, (u32, u32), bool); 3] = [
    ("light", DESKTOP, false),
    ("dark", DESKTOP, true),
    ("phone", (390, 844), false),
];
/// The paths of the pages of `--all`, without that of a tunnel.
const PAGES: [&str; 19] = [
    "",
    "takeovers",
    "tunnels",
    "connections",
    "connections/p1",
    "connections/p1/other-end",
    "people",
    "sites/new",
    "configuration",
    "configuration/connections",
    "configuration/connections/edit?name=p1",
    "configuration/connections/new",
    "revisions",
    "revisions/1",
    "cluster",
    "cluster/certificates",
    "cluster/audit",
    "cluster/sessions",
    "sign-in",
];

/// Arguments of `cargo xtask screenshot`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    gateway: Gateway,
    /// The picture of the overview [default: docs/console.png]
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    out: Option<PathBuf>,
    /// Also save every page in this directory: light, dark and at a phone's width
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    all: Option<PathBuf>,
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
        self.all
            .map_or(Ok(()), |all| save_all(&browser, home, &all))
    }
}

/// Saves each page in each look as `dir/PAGE-LOOK.png`. `home` is the address of the overview.
fn save_all(browser: &Browser, home: &str, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    browser.open(&format!("{home}tunnels"))?;
    browser.wait_for("tr[data-sa]", "")?;
    let find = r#"return document.querySelector('tr[data-sa] a[href^="/tunnels/"]').pathname"#;
    let tunnel = browser.script(find)?;
    let tunnel = tunnel.as_str().context("no link to a tunnel")?;
    let named = PAGES.map(|page| match page {
        "" => ("overview".to_owned(), page),
        _ => (page.replace(['/', '?', '='], "-"), page),
    });
    let tunnel = ("tunnel".to_owned(), tunnel.trim_start_matches('/'));
    for (name, page) in named.into_iter().chain([tunnel]) {
        browser.open(&format!("{home}{page}"))?;
        for (look, (width, height), dark) in LOOKS {
            browser.resize(width, height)?;
            browser.set_dark(dark)?;
            browser.screenshot(&dir.join(format!("{name}-{look}.png")))?;
        }
    }
    println!("{}", dir.display());
    Ok(())
}
