//! Measures what access rules cost a member for each packet, under saturation, and for each login.
//!
//! The time is that of the member's process. It includes the kernel's share, because the kernel
//! forwards a packet, and here also its echo, within the call that writes the packet to the TUN
//! device.

use super::{
    results::{Results, Target, Turn},
    size::standalone,
};
use crate::{binaries, project::absolute};
use anyhow::{Context, ensure};
use evergate_cluster_tests::crowd::Bench;
use evergate_cluster_tests::lab::{Lab, PROTECTED};
use evergate_cluster_tests::member::{Member, bench_binary};
use evergate_cluster_tests::pki::{Certificate, Key, Pki};
use evergate_cluster_tests::{Result, secs};
use evergate_testkit::usage::Usage;
use std::fmt::Write;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const PASSWORD: &str = "the-password-of-all";

/// The number of rules that name each group. A user is in two such groups.
const RULES_PER_GROUP: u32 = 5;

/// The number of further users, who log in and out in each turn.
const VISITORS: u32 = 500;

const PER_PACKET: &str = "CPU µs per packet";
const PER_LOGIN: &str = "CPU ms per login and logout";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of users, each with an SA
    #[arg(long, default_value_t = 10_000)]
    users: u32,
    /// Number of access rules
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(20..))]
    rules: u32,
    /// Give each client one route, to all networks, and not one for each of its rules
    #[arg(long)]
    route_all: bool,
    /// Number of rounds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of a turn
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Milliseconds between two echo requests of a user; the default saturates the member
    #[arg(long, value_name = "MS", default_value_t = 1)]
    interval: u32,
    /// Another evergate binary, which is measured in the same rounds
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    beside: Option<PathBuf>,
    #[command(flatten)]
    binaries: binaries::Both,
}

/// The users and rules of a member.
pub(super) struct People {
    pub(super) users: u32,
    /// With 0, the connection has no access rules.
    pub(super) rules: u32,
    pub(super) route_all: bool,
}

impl People {
    /// The tables of a member's file. Of the rules, only the last, `echo`, lets the echo requests
    /// pass. It is for each user's third group, whose rules a packet is compared with last.
    pub(super) fn configuration(&self, certificate: &Certificate) -> Result<String> {
        let has_rules = self.rules > 0;
        let chain = certificate.chain.display();
        let key = certificate.key.display();
        let mut text = format!(
            "[limits]\ncookie_threshold = 0\ncookie_threshold_ip = 0\nblock_threshold = 0\n\
             [pools.people]\naddrs = '10.128.0.0/12'\n[secrets.key]\nfile = '{key}'\n\
             [connections.people]\npools = ['people']\nencap = true\naccess_rules = {has_rules}\n\
             local = {{ auth = 'pubkey', id = 'gw.test', certs = ['{chain}'] }}\n\
             remote = {{ auth = 'eap-mschapv2', eap_id = '%any' }}\n\
             children.net.local_ts = ['10.0.0.0/9']\n"
        );
        if has_rules && self.route_all {
            text += "route_all = true\n";
        }
        let groups = self.rules / RULES_PER_GROUP;
        for n in 0..self.users {
            writeln!(text, "[users.'client-{n}.test']\npassword = '{PASSWORD}'")?;
            if has_rules {
                // Few users have the same pair of groups, and so the same rules.
                let first = n % groups;
                let second = (n + 1 + n / groups % (groups - 1)) % groups;
                writeln!(text, "groups = ['g{first}', 'g{second}', 'staff']")?;
            }
        }
        if has_rules {
            for n in 1..self.rules {
                let group = n % groups;
                let to = format!("10.20.{}.{}", n / 256, n % 256);
                writeln!(
                    text,
                    "[access.r{n}]\ngroups = ['g{group}']\nto = ['{to}[tcp/443]']"
                )?;
            }
            let host = PROTECTED[0];
            writeln!(
                text,
                "[access.echo]\ngroups = ['staff']\nto = ['{host}[icmp]']"
            )?;
        }
        Ok(text)
    }
}

/// The command for `evergate-bench` with these options, whose clients are the users of [`People`].
pub(super) fn bench(lab: &Lab, gateway: &Certificate, options: &str) -> Result<Command> {
    clients(lab, gateway, &format!("{options} --password {PASSWORD}"))
}

/// The same for any clients. Their credentials are among the options.
pub(super) fn clients(lab: &Lab, gateway: &Certificate, options: &str) -> Result<Command> {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--", "ip", "netns", "exec"]);
    command.args([lab.namespace("peer1"), bench_binary()?]);
    command.args(options.split(' '));
    command.args([
        "--against",
        "192.0.2.2",
        "--vip",
        "--remote-ts",
        "10.0.0.0/9",
    ]);
    command.arg("--cacert").arg(&gateway.root);
    Ok(command)
}

/// A member in a network of its own, with all users logged in. Fields are in drop order.
struct Gateway {
    users: Bench,
    visitors: Command,
    member: Member,
    lab: Lab,
}

impl Gateway {
    fn start(args: &Args, program: &Path, own: &Certificate, rules: u32) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        let people = People {
            users: args.users + VISITORS,
            rules,
            route_all: args.route_all,
        };
        let mut member = standalone(&lab, "gw", &people.configuration(own)?)?;
        member.use_program(&program.display().to_string());
        member.start_again(&[])?;
        let bench = |options: String| bench(&lab, own, &format!("{options} --timeout 600"));
        let count = args.users;
        let interval = args.interval;
        let visitors = bench(format!(
            "handshake --json --first {count} --count {VISITORS}"
        ))?;
        let mut users = bench(format!(
            "traffic --sockets 8 --to {} --count {count} --interval {interval} --close 0 \
             --patience 10",
            PROTECTED[0]
        ))?;
        let mut users = Bench::start(users.stderr(File::create(lab.dir().join("bench.log"))?))?;
        let up = users.line(secs(700))?;
        ensure!(up["sas"] == count, "not all users logged in: {up}");
        users.say("pause")?;
        Ok(Self {
            users,
            visitors,
            member,
            lab,
        })
    }

    /// The member's CPU time, and the packets on its inner interface.
    fn counters(&mut self) -> Result<(Duration, u64)> {
        let files = "cd /sys/class/net/in0/statistics; cat rx_packets tx_packets";
        let counts = self.lab.exec("gw", &["sh", "-c", files])?;
        let counts = counts.lines().map(str::parse::<u64>);
        let packets = counts.sum::<std::result::Result<u64, _>>()?;
        Ok((Usage::of(&[self.member.process()?.pid()])?.cpu, packets))
    }

    /// Has the users send for a time.
    fn packets(&mut self, time: Duration, turn: &mut Turn<'_>) -> Result<()> {
        let resumed = self.users.ask("resume")?;
        ensure!(resumed["missing"] == 0, "not all are answered: {resumed}");
        let before = self.counters()?;
        let began = Instant::now();
        std::thread::sleep(time);
        let after = self.counters()?;
        let took = began.elapsed();
        self.users.say("pause")?;
        let cpu = after.0 - before.0;
        let packets = (after.1 - before.1) as f64;
        turn.add("packets per second", packets / took.as_secs_f64())?;
        turn.add("busy CPUs", cpu.div_duration_f64(took))?;
        turn.add(PER_PACKET, cpu.as_secs_f64() * 1e6 / packets)
    }

    /// Has the visitors log in and out.
    fn logins(&mut self, turn: &mut Turn<'_>) -> Result<()> {
        let before = self.counters()?.0;
        let report: serde_json::Value = serde_json::from_slice(&self.visitors.output()?.stdout)?;
        ensure!(report["established"] == VISITORS, "logins failed: {report}");
        let cpu = self.counters()?.0 - before;
        turn.add(PER_LOGIN, cpu.as_secs_f64() * 1e3 / f64::from(VISITORS))
    }

    /// Checks that the rules were in force: without `echo`, no user is answered.
    fn depends_on_the_rules(&mut self, users: u32) -> Result<()> {
        self.member.ctl(&["delete", "access", "echo"])?;
        // A changed rule applies within this time.
        std::thread::sleep(secs(2));
        let resumed = self.users.ask("resume")?;
        ensure!(resumed["missing"] == users, "without a rule: {resumed}");
        Ok(())
    }
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    let mut programs = vec![("", args.binaries.release()?.0)];
    programs.extend(args.beside.clone().map(|other| ("other binary, ", other)));
    let pki = Pki::new("root", Key::P256)?;
    let certificate = pki.issue("gw.test", Key::P256)?;
    let mut cases = Vec::new();
    let mut gateways = Vec::new();
    for (prefix, program) in &programs {
        for rules in [0, args.rules] {
            let case = format!("{prefix}{rules} rules");
            let gateway = Gateway::start(args, program, &certificate, rules);
            gateways.push(gateway.context(case.clone())?);
            cases.push(case);
        }
    }
    results.rounds(args.rounds, &cases, |turn| {
        gateways[turn.case].logins(turn)?;
        gateways[turn.case].packets(secs(args.seconds), turn)
    });
    let pairs = cases.as_chunks().0.iter();
    let lines = pairs.flat_map(|[without, with]| results.lines(with, Some(without)));
    let mut lines = Vec::from_iter(lines);
    for line in lines.iter_mut().filter(|line| line.own.case == cases[1]) {
        line.target = match line.own.figure.as_str() {
            PER_PACKET => Some(Target::AtMost(1.05)),
            PER_LOGIN => Some(Target::AtMost(1.1)),
            _ => None,
        };
    }
    results.print(&lines)?;
    gateways[1].depends_on_the_rules(args.users)?;
    gateways.iter_mut().for_each(|gateway| gateway.lab.passed());
    Ok(())
}
