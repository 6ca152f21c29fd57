//! Measures what telemetry costs a member that makes handshakes as fast as it can.

use crate::binaries;
use anyhow::ensure;
use evergate_cluster_tests::collector::Collector;
use evergate_cluster_tests::connection::{Connection, SECRET};
use evergate_cluster_tests::lab::{Family, Lab};
use evergate_cluster_tests::member::{Member, bench_binary};
use evergate_cluster_tests::prometheus::{scrape, value};
use evergate_cluster_tests::{Result, secs};
use evergate_testkit::usage::Usage;
use serde_json::Value;
use std::io::Write;
use std::time::{Duration, Instant};

/// Everything on, at the default limits.
const TELEMETRY: &str = "[telemetry]\nmetrics = \"0.0.0.0:9451\"\notlp = \"http://10.10.2.10\"\n\
                         traffic_per_sa = true\ntraffic_per_identity = true\n";

/// A third of Prometheus' usual interval.
const SCRAPE_INTERVAL: Duration = secs(5);

/// Each peer protects one address in this network.
const PEER_NET: &str = "10.128.0.0/9";

/// The cheapest handshake, in which telemetry has the largest share.
const PROPOSAL: &str = "aes256gcm16-prfsha256-x25519";

/// A member in a network of its own.
struct Gateway {
    member: Member,
    lab: Lab,
}

impl Gateway {
    fn start(tables: &str) -> Result<Self> {
        let connection = Connection {
            remote_id: "*.test".into(),
            proposals: vec![PROPOSAL.into()],
            remote_ts: vec![PEER_NET.into()],
            unique: "never",
            // The peers share one address.
            limits: "cookie_threshold = 0\ncookie_threshold_ip = 0\nblock_threshold = 0".into(),
            tables: tables.into(),
            ..Connection::peer(1, Family::V4).mirrored()
        };
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        let member = Member::start(&lab, "gw", &[connection], &[])?;
        Ok(Self { member, lab })
    }

    fn shake_hands(&self, first: u32, count: u32) -> Result<()> {
        let (program, secret) = (bench_binary()?, format!("EVERGATE_BENCH_PSK={SECRET}"));
        let options = format!(
            "handshake --against 192.0.2.2 --keep --json --timeout 600 --concurrency 16 \
             --first {first} --count {count} --proposal {PROPOSAL} --local-net {PEER_NET} \
             --remote-ts 10.10.2.0/24"
        );
        let mut command = vec!["env", &secret, &program];
        command.extend(options.split(' '));
        let report: Value = serde_json::from_str(&self.lab.exec("peer1", &command)?)?;
        ensure!(report["established"] == count, "{report}");
        Ok(())
    }

    fn usage(&mut self) -> Result<Usage> {
        Usage::of(&[self.member.process()?.pid()])
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of turns of each member
    #[arg(long, default_value_t = 100)]
    rounds: u32,
    /// Number of handshakes in a turn
    #[arg(long, default_value_t = 1000)]
    count: u32,
    #[command(flatten)]
    binaries: binaries::Both,
}

pub(super) fn run(args: Args) -> Result<()> {
    args.binaries.release()?;
    let Args { rounds, count, .. } = args;
    let (mut off, mut on) = (Gateway::start("")?, Gateway::start(TELEMETRY)?);
    let collector = Collector::start(&on.lab, "host")?;
    let before = [off.usage()?.cpu, on.usage()?.cpu];
    let mut scraped = Instant::now();
    for round in 0..rounds {
        // They take turns at being first.
        let order = if round % 2 == 0 {
            [&off, &on]
        } else {
            [&on, &off]
        };
        for gateway in order {
            gateway.shake_hands(round * count, count)?;
        }
        // Each of them works for half of the time.
        if scraped.elapsed() >= 2 * SCRAPE_INTERVAL {
            scrape(&on.lab, "gw")?;
            scraped = Instant::now();
        }
    }
    let (after, all) = ([off.usage()?, on.usage()?], f64::from(rounds * count));
    let rate = |n: usize| all / (after[n].cpu - before[n]).as_secs_f64();
    let mut out = std::io::stdout();
    for (n, name) in ["off", "on"].iter().enumerate() {
        let memory = after[n].rss_kib / 1024;
        writeln!(
            out,
            "telemetry {name}: {:.0} handshakes per CPU second, {memory} MiB",
            rate(n)
        )?;
    }
    writeln!(out, "on / off: {:.3}", rate(1) / rate(0))?;
    // The last scrape must be too old to be used again.
    std::thread::sleep(SCRAPE_INTERVAL.saturating_sub(scraped.elapsed()));
    let began = Instant::now();
    let metrics = scrape(&on.lab, "gw")?;
    let (took, traces) = (began.elapsed(), collector.traces("handshake").len());
    let counted = value(&metrics, "evergate_handshakes_total")?;
    ensure!(
        counted == all && traces > 0,
        "{counted} counted, {traces} traced"
    );
    writeln!(
        out,
        "{all} IKE SAs, {traces} traces; a scrape has {} KiB and takes {took:.0?}",
        metrics.len() / 1024
    )?;
    off.lab.passed();
    on.lab.passed();
    Ok(())
}
