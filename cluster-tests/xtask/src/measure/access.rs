//! Measures what access rules cost a member for each packet.
//!
//! The time is that of the member's process. It includes nftables, because the kernel forwards a
//! packet, and here also its echo, within the call that writes the packet to the TUN device.

use super::results::{Results, Target};
use crate::binaries;
use anyhow::{Context, ensure};
use evergate_cluster_tests::crowd::Bench;
use evergate_cluster_tests::lab::{Lab, PROTECTED};
use evergate_cluster_tests::member::{Member, bench_binary, binary};
use evergate_cluster_tests::pki::{Certificate, Key, Pki};
use evergate_cluster_tests::{Result, process, secs};
use evergate_testkit::usage::Usage;
use std::fmt::Write;
use std::fs::File;
use std::process::Command;
use std::time::Duration;

const PASSWORD: &str = "the-password-of-all";

/// The number of rules that name each group. A user is in two such groups.
const RULES_PER_GROUP: u32 = 5;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of users, each with an SA
    #[arg(long, default_value_t = 10_000)]
    users: u32,
    /// Number of access rules
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(20..))]
    rules: u32,
    /// Number of rounds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of a turn
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Milliseconds between two echo requests of a user
    #[arg(long, value_name = "MS", default_value_t = 1000)]
    interval: u32,
    #[command(flatten)]
    binaries: binaries::Both,
}

/// A member's file. Of the rules, only the last, `echo`, lets the echo requests pass. It is for
/// each user's third group, whose rules a packet is compared with last.
fn configuration(args: &Args, certificate: &Certificate, has_rules: bool) -> Result<String> {
    let (chain, key) = (certificate.chain.display(), certificate.key.display());
    let mut text = format!(
        "[member]\nname = 'm1'\nstate_dir = '{{dir}}/state'\nkey_file = '{{dir}}/key'\n\
         admin_socket = '{{dir}}/admin.sock'\n\
         [limits]\ncookie_threshold = 0\ncookie_threshold_ip = 0\nblock_threshold = 0\n\
         [pools.people]\naddrs = '10.128.0.0/16'\n[secrets.key]\nfile = '{key}'\n\
         [connections.people]\npools = ['people']\nencap = true\naccess_rules = {has_rules}\n\
         local = {{ auth = 'pubkey', id = 'gw.test', certs = ['{chain}'] }}\n\
         remote = {{ auth = 'eap-mschapv2', eap_id = '%any' }}\n\
         children.net.local_ts = ['10.0.0.0/9']\n"
    );
    let groups = args.rules / RULES_PER_GROUP;
    for n in 0..args.users {
        writeln!(text, "[users.'client-{n}.test']\npassword = '{PASSWORD}'")?;
        if has_rules {
            // Few users have the same pair of groups, and so the same rules.
            let (first, second) = (n % groups, (n + 1 + n / groups % (groups - 1)) % groups);
            writeln!(text, "groups = ['g{first}', 'g{second}', 'staff']")?;
        }
    }
    if has_rules {
        for n in 1..args.rules {
            let (group, to) = (n % groups, format!("10.20.{}.{}", n / 256, n % 256));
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

/// A member in a network of its own, with all users logged in. Fields are in drop order.
struct Gateway {
    users: Bench,
    member: Member,
    lab: Lab,
}

impl Gateway {
    fn start(args: &Args, certificate: &Certificate, has_rules: bool) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        let host = lab.add_peer(1)?;
        let text = configuration(args, certificate, has_rules)?;
        let mut member = Member::with_config(&lab, "gw", &text)?;
        let key = member.dir().join("key").display().to_string();
        process::run(&[&binary()?, "keygen", "--out", &key])?;
        member.start_again(&[])?;
        let options = format!(
            "traffic --against 192.0.2.2 --vip --remote-ts 10.0.0.0/9 --sockets 8 --timeout 600 \
             --password {PASSWORD} --to {} --count {} --interval {} --close 0 --patience 10",
            PROTECTED[0], args.users, args.interval
        );
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--", "ip", "netns", "exec"]);
        command.args([lab.namespace(&host), bench_binary()?]);
        command.args(options.split(' '));
        command.arg("--cacert").arg(&certificate.root);
        let mut users = Bench::start(command.stderr(File::create(lab.dir().join("bench.log"))?))?;
        let up = users.line(secs(700))?;
        ensure!(up["sas"] == args.users, "not all users logged in: {up}");
        users.say("pause")?;
        Ok(Self { users, member, lab })
    }

    /// The member's CPU time, and the packets on its inner interface.
    fn counters(&mut self) -> Result<(Duration, u64)> {
        let files = "cd /sys/class/net/in0/statistics; cat rx_packets tx_packets";
        let counts = self.lab.exec("gw", &["sh", "-c", files])?;
        let counts = counts.lines().map(str::parse::<u64>);
        let packets = counts.sum::<std::result::Result<u64, _>>()?;
        Ok((Usage::of(&[self.member.process()?.pid()])?.cpu, packets))
    }

    /// Has the users send for a time, and returns the CPU time per packet in microseconds.
    fn turn(&mut self, time: Duration) -> Result<f64> {
        let resumed = self.users.ask("resume")?;
        ensure!(resumed["missing"] == 0, "not all are answered: {resumed}");
        let before = self.counters()?;
        std::thread::sleep(time);
        let after = self.counters()?;
        self.users.say("pause")?;
        Ok((after.0 - before.0).as_secs_f64() * 1e6 / (after.1 - before.1) as f64)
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
    args.binaries.release()?;
    let pki = Pki::new("root", Key::P256)?;
    let certificate = pki.issue("gw.test", Key::P256)?;
    let mut gateways = [
        Gateway::start(args, &certificate, false).context("without rules")?,
        Gateway::start(args, &certificate, true).context("with rules")?,
    ];
    let cases = ["no rules".to_owned(), format!("{} rules", args.rules)];
    results.rounds(args.rounds, &cases, |turn| {
        let cost = gateways[turn.case].turn(secs(args.seconds))?;
        turn.add("CPU µs per packet", cost)
    });
    let mut lines = results.lines(&cases[1], Some(&cases[0]));
    for line in &mut lines {
        line.target = Some(Target::AtMost(1.1));
    }
    results.print(&lines)?;
    gateways[1].depends_on_the_rules(args.users)?;
    gateways.iter_mut().for_each(|gateway| gateway.lab.passed());
    Ok(())
}
