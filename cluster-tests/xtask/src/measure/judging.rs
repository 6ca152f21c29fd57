//! Measures what it costs to judge many IKE SAs again after a change that takes the access of a
//! few away.

use super::{
    ms,
    results::{Key, Results},
};
use crate::binaries;
use anyhow::{Context, ensure};
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{PROTECTED, inside};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::{Result, secs, until};
use std::time::Duration;

/// The name of the only case.
const CASE: &str = "a change";
/// Changes of the policy.
const ROUNDS: u32 = 5;
/// Other sites that each change adds, with a connection and a pre-shared key for each.
const SITES: usize = 250;
/// Peers whose pre-shared key each change replaces.
const LOSERS: usize = 4;
/// Interval between the datagrams of the flow, in each direction.
const INTERVAL: Duration = Duration::from_micros(500);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of IKE SAs
    #[arg(default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(21..))]
    sas: u32,
    #[command(flatten)]
    binaries: binaries::Both,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    args.binaries.release()?;
    let (crowd, _peers, _prober) = Crowd::standalone_with(&args.sas.to_string())?;
    // A snapshot may still be in progress.
    std::thread::sleep(secs(3));
    measure(crowd, results)
}

fn measure(mut crowd: Crowd, results: &mut Results) -> Result<()> {
    let member = &crowd.members[0];
    let ends = (("peer3", &*inside(3)[0]), ("host", PROTECTED[0]));
    let flow = Flow::start(&crowd.lab, ends.0, ends.1, INTERVAL, 200)?;
    flow.runs(1000, secs(60))?;
    results.rounds(ROUNDS, &[CASE], |turn| {
        let round = turn.round as usize;
        let id = |n| format!("'client-{}.test'", round * LOSERS + n);
        let losers: Vec<_> = (1..=LOSERS).map(id).collect();
        add_sites(member, round * SITES)?;
        let before = member.log()?.len();
        let began = flow.elapsed();
        replace_keys(member, &losers)?;
        let applying = flow.elapsed() - began;
        let mut log = String::new();
        until(secs(600), "the SAs are judged", || {
            log = member.log()?.split_off(before);
            Ok(log.contains("sas-rechecked"))
        })?;
        let time = began..flow.elapsed();
        let delays = flow
            .delays()
            .into_iter()
            .filter(|(at, _)| time.contains(at));
        let longest = delays.map(|(_, delay)| delay).max().unwrap_or_default();
        let ended = log.matches("access-withdrawn").count();
        ensure!(ended == LOSERS, "{log}");
        turn.add("SAs judged", field(&log, "sas")?)?;
        turn.add("judging, ms", field(&log, "micros")? / 1000.0)?;
        turn.add("`ctl config apply`, ms", ms(applying))?;
        turn.add("longest delay in another tunnel, ms", ms(longest))
    });
    let report = flow.stop();
    let lost = report.forth.lost + report.back.lost;
    results.add(Key::new(CASE, "packets lost in that tunnel"), lost as f64)?;
    results.print_each(&[CASE])?;
    crowd.lab.passed();
    Ok(())
}

/// Writes sites into the member's file, ahead of the peers' connection. A new pool makes the member
/// check all SAs, and not only those whose keys change.
fn add_sites(member: &Member, first: usize) -> Result<()> {
    let site = |n| {
        format!(
            "[connections.site{n}]\nremote.id = 'site{n}.test'\n\
             children.net.local_ts = ['10.10.2.0/24']\n\
             [secrets.site{n}]\nids = ['gw.test', 'site{n}.test']\nsecret = 'the key of site {n} alone'\n"
        )
    };
    let path = member.dir().join("evergate.toml");
    let sites: String = (first..first + SITES).map(site).collect();
    let pool = format!("[pools.p{first}]\naddrs = '10.99.{}.0/24'\n", first / SITES);
    let text = pool + &sites + &std::fs::read_to_string(&path)?;
    Ok(std::fs::write(&path, text)?)
}

/// Gives each of these identities, which are in quotes, a pre-shared key of its own.
fn replace_keys(member: &Member, ids: &[String]) -> Result<()> {
    let path = member.dir().join("evergate.toml");
    let mut text = std::fs::read_to_string(&path)?;
    for id in ids {
        text += &format!("\n[secrets.{id}]\nids = ['gw.test', {id}]\n");
        text += "secret = 'a key that this peer does not have'\n";
    }
    std::fs::write(&path, text)?;
    let said = member.ctl(&["config", "apply", "--force", &path.display().to_string()])?;
    ensure!(said.contains(" being ended"), "{said}");
    Ok(())
}

/// A number in the log event `sas-rechecked`.
fn field(log: &str, name: &str) -> Result<f64> {
    let line = log.lines().find(|line| line.contains("sas-rechecked"));
    let mut words = line.into_iter().flat_map(str::split_whitespace);
    let value = words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
    Ok(value
        .with_context(|| format!("no {name}: {log}"))?
        .parse()?)
}
