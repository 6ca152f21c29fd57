//! Measures the time of the console's pages with few and with many IKE SAs, and what open consoles
//! cost a tunnel and the members.
//!
//! There are three members. The console is beside the one that serves the gateway.

use super::say;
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

/// The pages that are timed, as [`page_times`] returns them.
const PAGES: [&str; 4] = ["first page", "later page", "search", "overview"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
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

pub(super) fn run(args: &Args) -> Result<()> {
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
    let (at_first, few) = (crowd.sas(owner)?.0, page_times(&people[0], false)?);
    peers.say(&format!("connect {} 0", args.sas - FEW))?;
    peers.line(secs(3600))?;
    // Snapshots may still be in progress.
    thread::sleep(secs(3));
    let (at_last, many) = (crowd.sas(owner)?.0, page_times(&people[0], true)?);
    ensure!(at_last >= u64::from(args.sas), "only {at_last} SAs are up");
    say(&format!(
        "median ms at SAs{at_first:>9}{at_last:>9}    ratio"
    ))?;
    for ((name, few), many) in PAGES.iter().zip(few).zip(many) {
        let ratio = many / few;
        say(&format!("{name:<16}{few:>9.2}{many:>9.2}{ratio:>9.2}"))?;
    }
    say("The target for the first and the later page is a ratio of at most 2.\n")?;

    if let Some(dir) = &args.screenshots {
        let link = console.link(&crowd.members[owner], "alice", "administrator")?;
        photograph(&crowd.lab, &console, &link, dir)?;
    }
    compare(&mut crowd, &people, args.rounds)?;
    ensure!(crowd.active()? == owner, "the gateway has moved meanwhile");
    crowd.lab.passed();
    Ok(())
}

/// The median times of [`PAGES`], in milliseconds.
fn page_times(client: &Client, has_many: bool) -> Result<[f64; 4]> {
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
    Ok([
        median(client, "/tunnels")?,
        median(client, &later)?,
        // The worst case: no SA matches, so all are read.
        median(client, "/tunnels?search=nothing")?,
        median(client, "/")?,
    ])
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
    let (url, mut command) = (client.url(path), client.curl());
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

/// Runs transfers with and without open consoles in turns, and prints what they differ in.
fn compare(crowd: &mut Crowd, people: &[Client], rounds: u32) -> Result<()> {
    let pids = (0..MEMBERS).map(|n| crowd.pid(n));
    let pids = pids.collect::<Result<Vec<_>>>()?;
    let (mut throughput, mut cpu) = (Vec::new(), Vec::new());
    say("consoles   Mbit/s  members' CPU s per GB")?;
    for round in 0..rounds {
        let mut results = [(0.0, 0.0); 2];
        // They take turns at being first.
        for with in [round % 2 == 0, round % 2 != 0] {
            let watchers = if with { people } else { &[] };
            let mut clients = watch(&crowd.lab, watchers, round)?;
            let before = Usage::of(&pids)?.cpu;
            let (bytes, took) = transfer(&crowd.lab)?;
            let cost = (Usage::of(&pids)?.cpu - before).as_secs_f64() * 1e9 / bytes;
            for client in &mut clients {
                let log = process::tail(client.log_path(), 5);
                ensure!(client.ended()?.is_none(), "a client has ended: {log}");
            }
            let rate = bytes * 8.0 / 1e6 / took.as_secs_f64();
            say(&format!("{:>8}{rate:>9.0}{cost:>23.2}", watchers.len()))?;
            results[usize::from(with)] = (rate, cost);
        }
        throughput.push(results[1].0 / results[0].0);
        cpu.push(results[1].1 / results[0].1);
    }
    say("\nWith consoles / without, as a mean with two standard errors")?;
    say(&format!("throughput       {}", mean(&throughput)))?;
    say(&format!("CPU time per GB  {}", mean(&cpu)))
}

/// Starts clients that do what the overview's script does, evenly spread over its interval.
fn watch(lab: &Lab, people: &[Client], round: u32) -> Result<Vec<Process>> {
    let (rate, mut all) = (format!("{}/m", 60 / REFRESH.as_secs()), Vec::new());
    for (n, person) in people.iter().enumerate() {
        let file = |kind: &str| lab.dir().join(format!("{kind}-{round}-{n}"));
        let began = Instant::now();
        all.push(person.live(&file("live"))?);
        let (url, mut command) = (person.url("/"), person.curl());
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

/// The mean of ratios, and twice its standard error.
fn mean(ratios: &[f64]) -> String {
    let count = ratios.len() as f64;
    let mean = ratios.iter().sum::<f64>() / count;
    let squares: f64 = ratios.iter().map(|ratio| (ratio - mean).powi(2)).sum();
    let error = (squares / (count - 1.0) / count).sqrt();
    format!("{mean:.3} ± {:.3}", 2.0 * error)
}
