//! Measures how the cost of a change and of a handshake grows with the number of sites, on a
//! standalone member. Each site has a connection and a pre-shared key, and is known by its name.

use super::{
    reported,
    results::{Key, Line, Results, Target, Turn},
};
use crate::binaries;
use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::{Result, process, secs, until};
use evergate_testkit::usage::Usage;
use std::{fs, net::Ipv4Addr, thread::sleep, time::Instant};

/// The numbers of sites with which the cost of a change, and that of a handshake, are compared.
const FEW: u32 = 10;
const SOME: u32 = 200;
/// Changes in a round.
const CHANGES: u32 = 5;
/// Runs of the load in a round, each with up to [`SOME`] sites.
const LOADS: u32 = 10;

const CHANGE_CPU: &str = "change, CPU ms of the member";
const CHANGE_BYTES: &str = "change, bytes written";
const HANDSHAKE_CPU: &str = "handshake and deletion, CPU ms";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Numbers of sites, besides 10 and 200
    #[arg(default_values_t = [5000, 50_000])]
    sizes: Vec<u32>,
    /// Number of rounds
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    #[command(flatten)]
    binaries: binaries::Both,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    args.binaries.release()?;
    let sizes = [&[FEW, SOME], &args.sizes[..]].concat();
    let cases = Vec::from_iter(sizes.iter().map(|size| format!("{size} sites")));
    results.rounds(args.rounds, &cases, |turn| {
        let size = sizes[turn.case];
        let mut crowd = start(size, turn)?;
        handshakes(&mut crowd, size, turn)?;
        changes(&mut crowd, turn)?;
        crowd.lab.passed();
        Ok(())
    });
    let mut lines = Vec::from_iter(cases.iter().flat_map(|case| results.lines(case, None)));
    for Line {
        own, other, target, ..
    } in &mut lines
    {
        let (baseline, most) = match &own.figure[..] {
            CHANGE_CPU | CHANGE_BYTES => (&cases[0], 2.0),
            HANDSHAKE_CPU => (&cases[1], 1.2),
            _ => continue,
        };
        if cases[2..].contains(&own.case) {
            *other = Some(Key::new(baseline, &own.figure));
            *target = Some(Target::AtMost(most));
        }
    }
    results.print(&lines)
}

/// The tables of the site for which `evergate-bench` has this client.
fn site(client: u32) -> String {
    let address = Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 128, 0, 1)) + client);
    format!(
        "[connections.site{client}]\nlocal.id = 'gw.test'\nremote.id = 'client-{client}.test'\n\
         encap = true\nchildren.net.local_ts = ['10.10.2.0/24']\n\
         children.net.remote_ts = ['{address}']\n\
         [secrets.site{client}]\nids = ['gw.test', 'client-{client}.test']\nsecret = '{SECRET}'\n"
    )
}

/// Starts a member whose file has so many sites.
fn start(size: u32, turn: &mut Turn<'_>) -> Result<Crowd> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let own = format!(
        "[member]\nname = 'm1'\nstate_dir = '{{dir}}/state'\nkey_file = '{{dir}}/key'\n\
         admin_socket = '{{dir}}/admin.sock'\n[limits]\n{}\n",
        Crowd::peers().limits
    );
    let sites: String = (0..size).map(site).collect();
    let mut member = Member::with_config(&lab, "gw", &(own + &sites))?;
    let key = member.dir().join("key").display().to_string();
    process::run(&[&binary()?, "keygen", "--out", &key])?;
    let began = Instant::now();
    member.spawn(&[])?;
    until(secs(600), "the member has its sites", || {
        Ok(member
            .status()
            .is_ok_and(|status| status["connections"] == size))
    })?;
    turn.add("first start, s", began.elapsed().as_secs_f64())?;
    let mut crowd = Crowd {
        members: vec![member],
        lab,
        gateway: String::new(),
        env: &[],
    };
    let settled = settle(&mut crowd)?;
    turn.add("memory, MiB", settled.rss_kib as f64 / 1024.0)?;
    sleep(secs(5));
    let idle = Usage::of(&[crowd.pid(0)?])?.cpu - settled.cpu;
    turn.add("idle, CPU ms a second", idle.as_secs_f64() * 1000.0 / 5.0)?;
    Ok(crowd)
}

/// Waits until the member has done the work that it began, and returns its usage so far.
fn settle(crowd: &mut Crowd) -> Result<Usage> {
    let pids = [crowd.pid(0)?];
    let mut usage = Usage::of(&pids)?;
    until(secs(600), "the member is idle", || {
        sleep(secs(1) / 2);
        let before = std::mem::replace(&mut usage, Usage::of(&pids)?);
        Ok(usage.cpu - before.cpu < secs(1) / 10)
    })?;
    Ok(usage)
}

/// The last sites connect, since a search in order would find those last.
fn handshakes(crowd: &mut Crowd, size: u32, turn: &mut Turn<'_>) -> Result<()> {
    let count = size.min(SOME);
    let [first, clients] = [size - count, count].map(|number| number.to_string());
    let before = settle(crowd)?;
    for _ in 0..LOADS {
        let arguments = ["--json", "--first", &first, "--count", &clients];
        let report = crowd.bench("handshake", &arguments)?.line(secs(120))?;
        ensure!(
            reported(&report, "/established")? == f64::from(count),
            "{report}"
        );
    }
    let used = settle(crowd)?.cpu - before.cpu;
    turn.add(
        HANDSHAKE_CPU,
        used.as_secs_f64() * 1000.0 / f64::from(LOADS * count),
    )
}

fn changes(crowd: &mut Crowd, turn: &mut Turn<'_>) -> Result<()> {
    let before = settle(crowd)?;
    let bytes_before = written(crowd)?;
    for delay in 1..=CHANGES {
        let setting = format!("dpd_delay={delay}m");
        crowd.members[0].ctl(&["set", "connection", "site5", &setting])?;
    }
    let used = settle(crowd)?.cpu - before.cpu;
    turn.add(CHANGE_CPU, used.as_secs_f64() * 1000.0 / f64::from(CHANGES))?;
    turn.add(
        CHANGE_BYTES,
        (written(crowd)? - bytes_before) / f64::from(CHANGES),
    )
}

/// The bytes that the member has passed to write calls (proc_pid_io(5)).
fn written(crowd: &mut Crowd) -> Result<f64> {
    let counters = fs::read_to_string(format!("/proc/{}/io", crowd.pid(0)?))?;
    let count = counters
        .lines()
        .find_map(|line| line.strip_prefix("wchar: "));
    Ok(count.context("the kernel does not count writes")?.parse()?)
}
