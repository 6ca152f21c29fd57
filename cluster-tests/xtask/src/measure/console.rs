//! Measures the time of the console's pages with few and with many IKE SAs, and what open consoles
//! cost a tunnel and the members.
//!
//! There are three members. The console is beside the one that serves the gateway.

use super::results::{Results, Target, Turn};
use crate::{binaries, project::absolute};
use anyhow::{Context, ensure};
use evergate_cluster_tests::browser::Browser;
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::console::{Client, Console, attribute};
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::lab::{Family, Lab};
use evergate_cluster_tests::member::{Member, WITH_CONSOLE};
use evergate_cluster_tests::process::{self, Process};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs};
use evergate_testkit::usage::Usage;
use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

/// The number of IKE SAs with which the many are compared.
const FEW: u32 = 100;
/// Requests for each page, after one that opens the connection.
const REQUESTS: usize = 21;
/// The number of open consoles.
const CONSOLES: u32 = 10;
/// The interval at which a page refreshes itself, and the length of a transfer.
const REFRESH: Duration = secs(5);

/// The figures of the pages of tunnels, which may take twice as long with the many SAs.
const FIRST_PAGE: &str = "first page, ms";
const LATER_PAGE: &str = "later page, ms";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of IKE SAs
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(101..))]
    sas: u32,
    /// Number of pairs of transfers, one with open consoles and one without
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(2..))]
    rounds: u32,
    /// Save screenshots of pages with all SAs here; needs chromium and chromium-driver
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    screenshots: Option<PathBuf>,
    #[command(flatten)]
    binaries: binaries::Both,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    args.binaries.release()?;
    let probe = Connection::peer(3, Family::V4);
    // The peers and the transfer leave the members little CPU time for their leases.
    let mut crowd = Crowd::unstarted(Pace::Patient, 1, |peers| {
        peers.tables = probe.mirrored().toml();
    })?;
    crowd.env = &[WITH_CONSOLE];
    crowd.run()?;
    let host = crowd.lab.add_peer(3)?;
    let prober = Member::start(&crowd.lab, &host, std::slice::from_ref(&probe), &[])?;
    prober.initiate(&probe.name, &probe.name)?;
    let owner = crowd.place(true)?;
    let console = Console::of_cluster(&crowd.lab, &crowd.members, owner)?;
    let person = |n| console.person(&crowd.members[owner], &format!("p{n}"), "administrator");
    let people = (0..CONSOLES).map(person).collect::<Result<Vec<_>>>()?;

    let count = (FEW - 1).to_string();
    let options = [
        "--count",
        &count,
        "--concurrency",
        "32",
        "--timeout",
        "3600",
    ];
    let mut peers = crowd.bench("scale", &options)?;
    peers.line(secs(600))?;
    let sizes = [FEW, args.sas].map(|count| format!("{count} SAs"));
    results.rounds(1, &sizes, |turn| {
        let has_many = turn.case == 1;
        if has_many {
            peers.say(&format!("connect {} 0", args.sas - FEW))?;
            peers.line(secs(3600))?;
            // Snapshots may still be in progress.
            thread::sleep(secs(3));
            let up = crowd.sas(owner)?.0;
            ensure!(up >= u64::from(args.sas), "only {up} SAs are up");
        }
        time_pages(&people[0], has_many, turn)
    });
    if let Some(dir) = &args.screenshots {
        let link = console.link(&crowd.members[owner], "alice", "administrator")?;
        photograph(&crowd.lab, &console, &link, dir)?;
    }
    let pids = (0..MEMBERS).map(|n| crowd.pid(n));
    let pids = pids.collect::<Result<Vec<_>>>()?;
    let consoles = ["no console".to_owned(), format!("{CONSOLES} consoles")];
    results.rounds(args.rounds, &consoles, |turn| {
        let watchers = if turn.case == 1 { &people[..] } else { &[] };
        watched_transfer(&crowd.lab, &pids, watchers, turn)
    });

    let mut lines = results.lines(&sizes[1], Some(&sizes[0]));
    for line in &mut lines {
        let is_of_tunnels = [FIRST_PAGE, LATER_PAGE].contains(&line.own.figure.as_str());
        line.target = is_of_tunnels.then_some(Target::AtMost(2.0));
    }
    lines.extend(results.lines(&consoles[1], Some(&consoles[0])));
    results.print(&lines)?;
    ensure!(crowd.active()? == owner, "the gateway has moved meanwhile");
    crowd.lab.passed();
    Ok(())
}

fn time_pages(client: &Client, has_many: bool, turn: &mut Turn<'_>) -> Result<()> {
    // The tenth page, or the last if there are fewer.
    let mut later = "/tunnels".to_owned();
    for _ in 1..10 {
        match next_page(&client.page(&later)?) {
            Some(query) => later = format!("/tunnels?{query}"),
            None => break,
        }
    }
    let is_paged = later != "/tunnels" || !has_many;
    ensure!(is_paged, "/tunnels has no link to a next page");
    turn.add(FIRST_PAGE, median(client, "/tunnels")?)?;
    turn.add(LATER_PAGE, median(client, &later)?)?;
    // The worst case: no SA matches, so all are read.
    turn.add("search, ms", median(client, "/tunnels?search=nothing")?)?;
    turn.add("overview, ms", median(client, "/")?)
}

/// The query of a page's link to the next one.
fn next_page(html: &str) -> Option<String> {
    let is_next = |tag: &&str| tag.contains("rel=\"next\"") || tag.contains(">Next");
    let mut tags = html.split('<').filter(is_next);
    let link = tags.find_map(|tag| attribute(tag, "href"))?;
    Some(link.split_once('?')?.1.to_owned())
}

/// The median time of requests for a page over one connection, in milliseconds.
fn median(client: &Client, path: &str) -> Result<f64> {
    let url = client.url(path);
    let mut command = client.curl();
    command.extend([
        "--write-out",
        "%{http_code} %{num_connects} %{time_total}\n",
    ]);
    command.extend(["--output", "/dev/null", url.as_str()].repeat(1 + REQUESTS));
    let mut times = Vec::new();
    for line in process::run(&command)?.lines().skip(1) {
        let seconds = line.strip_prefix("200 0 ");
        let seconds = seconds.with_context(|| format!("{path}: status, connects, time: {line}"))?;
        times.push(seconds.parse::<f64>()? * 1000.0);
    }
    times.sort_by(f64::total_cmp);
    times.get(REQUESTS / 2).copied().context("too few answers")
}

fn photograph(lab: &Lab, console: &Console, link: &str, dir: &Path) -> Result<()> {
    std::fs::create_dir_all(dir)?;
    let browser = Browser::start(Some(&lab.namespace("host")), lab.dir())?;
    browser.open(link)?;
    browser.click("Sign in")?;
    browser.wait_for("button", "Sign out")?;
    for (name, path) in [
        ("overview", ""),
        ("tunnels", "tunnels"),
        ("people", "people"),
    ] {
        browser.open(&format!("{}/{path}", console.url))?;
        browser.screenshot(&dir.join(format!("many-{name}.png")))?;
    }
    Ok(())
}

/// Measures a transfer while these people have the overview open. `pids` are the members.
fn watched_transfer(lab: &Lab, pids: &[u32], people: &[Client], turn: &mut Turn<'_>) -> Result<()> {
    let mut clients = watch(lab, people, turn.round)?;
    let before = Usage::of(pids)?.cpu;
    let (bytes, took) = transfer(lab)?;
    let cpu = Usage::of(pids)?.cpu - before;
    for client in &mut clients {
        let log = process::tail(client.log_path(), 5);
        ensure!(client.ended()?.is_none(), "a client has ended: {log}");
    }
    turn.add("Mbit/s", bytes * 8.0 / 1e6 / took.as_secs_f64())?;
    turn.add("members' CPU s per GB", cpu.as_secs_f64() * 1e9 / bytes)
}

/// Starts clients that do what the overview's script does, evenly spread over its interval.
fn watch(lab: &Lab, people: &[Client], round: u32) -> Result<Vec<Process>> {
    let rate = format!("{}/m", 60 / REFRESH.as_secs());
    let mut all = Vec::new();
    for (n, person) in people.iter().enumerate() {
        let file = |kind: &str| lab.dir().join(format!("{kind}-{round}-{n}"));
        let began = Instant::now();
        all.push(person.live(&file("live"))?);
        let url = person.url("/");
        let mut command = person.curl();
        command.extend(["--header", "X-Live: 1", "--fail", "--fail-early"]);
        command.extend(["--rate", &rate]);
        command.extend(["--output", "/dev/null", url.as_str()].repeat(100));
        all.push(Process::start(&command, &[], &file("refresh"))?);
        thread::sleep((REFRESH / CONSOLES).saturating_sub(began.elapsed()));
    }
    Ok(all)
}

/// Sends by TCP through the tunnel of peer 3 for [`REFRESH`], and returns the bytes and the time.
fn transfer(lab: &Lab) -> Result<(f64, Duration)> {
    let listener = lab.on("peer3", || Ok(TcpListener::bind("10.10.3.1:0")?))?;
    let address = listener.local_addr()?;
    let connect = || Ok(TcpStream::connect_timeout(&address, secs(10))?);
    let mut sender = lab.on("host", connect)?;
    let (mut receiver, _) = listener.accept()?;
    sender.set_write_timeout(Some(secs(10)))?;
    receiver.set_read_timeout(Some(secs(10)))?;
    let began = Instant::now();
    let sending = thread::spawn(move || -> io::Result<()> {
        let block = vec![0; 1 << 16];
        while began.elapsed() < REFRESH {
            sender.write_all(&block)?;
        }
        Ok(())
    });
    let bytes = io::copy(&mut receiver, &mut io::sink())?;
    let took = began.elapsed();
    sending.join().ok().context("the sender has panicked")??;
    Ok((bytes as f64, took))
}
