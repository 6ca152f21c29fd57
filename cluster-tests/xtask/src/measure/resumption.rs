//! Measures how peers return after a power cut, with tickets and without.

use crate::binaries;
use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use evergate_cluster_tests::connection::{Auth, Connection};
use evergate_cluster_tests::lab::{Family, Lab};
use evergate_cluster_tests::member::{Member, bench_binary};
use evergate_cluster_tests::pki::{Key, Pki};
use serde_json::Value;
use std::io::Write;

/// The keys of all certificates, and the key exchanges.
const CASES: [(&str, Key, &str); 4] = [
    ("RSA-2048", Key::Rsa, "modp2048"),
    ("RSA-2048", Key::Rsa, "x25519"),
    ("ECDSA P-256", Key::P256, "x25519"),
    ("ECDSA P-256", Key::P256, "x25519-ke1_mlkem768"),
];

/// Each peer protects one address in this network.
const PEER_NET: &str = "10.128.0.0/9";

/// The peers share one outer address, so limits per address are off.
const LIMITS: &str = "cookie_threshold_ip = 0\nblock_threshold = 0";

/// The number of peers that return, in total and at a time.
#[derive(Clone, Copy)]
struct Peers {
    count: u32,
    concurrency: u32,
}

/// The time until all peers are up, and the gateway's CPU time for each.
struct Cost {
    seconds: f64,
    cpu_ms: f64,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of peers
    #[arg(default_value_t = 10_000)]
    peers: u32,
    /// Number of handshakes at a time
    #[arg(long, default_value_t = 128)]
    concurrency: u32,
    #[command(flatten)]
    binaries: binaries::Both,
}

pub(super) fn run(args: Args) -> Result<()> {
    args.binaries.release()?;
    let peers = Peers {
        count: args.peers,
        concurrency: args.concurrency,
    };
    let mut out = std::io::stdout();
    writeln!(
        out,
        "| certificates | key exchange | all up | with tickets | CPU per peer | with tickets | share |"
    )?;
    writeln!(out, "{}|", "| --- ".repeat(7))?;
    for (name, key, groups) in CASES {
        let full = measure(peers, key, groups, false)?;
        let resumed = measure(peers, key, groups, true)?;
        writeln!(
            out,
            "| {name} | {groups} | {:.2} s | {:.2} s | {:.3} ms | {:.3} ms | {:.0} % |",
            full.seconds,
            resumed.seconds,
            full.cpu_ms,
            resumed.cpu_ms,
            100.0 * resumed.cpu_ms / full.cpu_ms
        )?;
    }
    Ok(())
}

fn measure(
    Peers { count, concurrency }: Peers,
    key: Key,
    groups: &str,
    tickets: bool,
) -> Result<Cost> {
    let pki = Pki::new("root", key)?;
    let client = pki.issue("peer1.test", key)?;
    let proposal = format!("aes256gcm16-prfsha256-{groups}");
    let connection = Connection {
        local_auth: Auth::pubkey(pki.issue("gw.test", key)?),
        remote_auth: Auth::pubkey(client.clone()),
        proposals: vec![proposal.clone()],
        remote_ts: vec![PEER_NET.into()],
        unique: "never",
        session_resumption: tickets,
        limits: LIMITS.into(),
        ..Connection::peer(1, Family::V4).mirrored()
    };
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    let mut member = Member::start(&lab, "gw", &[connection], &[])?;
    let (program, pid) = (bench_binary()?, member.process()?.pid());
    let [chain, key, root] = [&client.chain, &client.key, &client.root].map(|p| p.display());
    let options = format!(
        "handshake --against 192.0.2.2 --power-cut --keep --json --timeout 600 \
         --count {count} --concurrency {concurrency} --proposal {proposal} --responder-pid {pid} \
         --cert {chain} --key {key} --cacert {root} --id-template peer1.test \
         --local-net {PEER_NET} --remote-ts 10.10.2.0/24"
    );
    let mut command = vec![&*program];
    command.extend(options.split(' ').chain(tickets.then_some("--tickets")));
    let report: Value = serde_json::from_str(&lab.exec(&host, &command)?)?;
    let resumed = if tickets { count } else { 0 };
    ensure!(
        report["established"] == count && report["resumed"] == resumed,
        "{report}"
    );
    lab.passed();
    let number = |value: &Value| value.as_f64().with_context(|| report.to_string());
    Ok(Cost {
        seconds: number(&report["seconds"])?,
        cpu_ms: number(&report["responder"]["cpu_ms_per_handshake"])?,
    })
}
