//! The cost of a change and of a handshake, and the memory for a site, on a standalone member.
//!
//! Each site has a connection, a /24 and a pre-shared key, written out in full. The first half of
//! the sites have fixed addresses, and stay down. The others are known by their names only, and
//! have tunnels for one more host during the changes.

use super::{Args, PATIENCE, settle, standalone, until_serving};
use crate::measure::{
    ms, reported,
    results::{Key, Line, Results, Target, Turn},
};
use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, secs};
use evergate_testkit::usage::Usage;
use std::{fs, net::Ipv4Addr, ops::Range, path::Path, thread::sleep, time::Instant};

/// The numbers of sites with which the cost of a change, and that of a handshake, are compared.
const FEW: u32 = 10;
const SOME: u32 = 200;
/// About as many sites as an earlier binary takes.
const EARLIER_LIMIT: u32 = 1500;
/// Changes in a round. An earlier binary, which takes up to a second for each, gets a tenth.
const CHANGES: u32 = 200;
/// Runs of the load in a round, each with up to 100 sites.
const LOADS: u32 = 20;

const CHANGE_CPU: &str = "change, CPU ms of the member";
const ADDITION_CPU: &str = "one more site with a network, CPU ms of the member";
const CHANGE_BYTES: &str = "change, bytes written";
const HANDSHAKE_CPU: &str = "handshake and deletion, CPU ms";
const MEMORY: &str = "memory, MiB";
const MEMORY_PER_SITE: &str = "memory for a site, KiB";

/// What has the sites.
#[derive(Clone, Copy, PartialEq)]
enum Subject<'a> {
    Own,
    Earlier(&'a Path),
    Charon,
}

impl Subject<'_> {
    fn case(self, size: u32) -> String {
        match self {
            Self::Own => format!("{size} sites"),
            Self::Earlier(_) => format!("earlier binary, {size} sites"),
            Self::Charon => format!("charon, {size} sites"),
        }
    }
}

pub(super) fn measure(args: &Args, results: &mut Results) -> Result<Vec<Line>> {
    let sizes = [FEW, SOME].into_iter().chain(args.sites.clone());
    let mut all = Vec::from_iter(sizes.map(|size| (Subject::Own, size)));
    if let Some(program) = &args.beside {
        all.extend([FEW, SOME, EARLIER_LIMIT].map(|size| (Subject::Earlier(program), size)));
    }
    all.extend([FEW, args.sites[0]].map(|size| (Subject::Charon, size)));
    let cases = Vec::from_iter(all.iter().map(|(subject, size)| subject.case(*size)));
    results.rounds(args.rounds, &cases, |turn| match all[turn.case] {
        (Subject::Own, size) => member(None, size, turn),
        (Subject::Earlier(program), size) => member(Some(program), size, turn),
        (Subject::Charon, size) => charon(size, turn),
    });
    let mut lines = Vec::new();
    for (subject, size) in all {
        let case = subject.case(size);
        if size <= SOME {
            lines.extend(results.lines(&case, None));
            continue;
        }
        let memory = |size| results.values(&Key::new(&subject.case(size), MEMORY));
        let pairs = memory(size).iter().zip(memory(FEW));
        let each = pairs.map(|(many, few)| (many - few) * 1024.0 / f64::from(size - FEW));
        for value in Vec::from_iter(each) {
            results.add(Key::new(&case, MEMORY_PER_SITE), value)?;
        }
        for mut line in results.lines(&case, None) {
            let baseline = match &line.own.figure[..] {
                CHANGE_CPU | ADDITION_CPU | CHANGE_BYTES => Some((subject.case(FEW), 2.0)),
                HANDSHAKE_CPU => Some((subject.case(SOME), 1.2)),
                MEMORY_PER_SITE if subject != Subject::Charon && size <= args.sites[0] => {
                    Some((Subject::Charon.case(args.sites[0]), 0.5))
                }
                _ => None,
            };
            if let Some((baseline, most)) = baseline {
                line.other = Some(Key::new(&baseline, &line.own.figure));
                line.target = (subject == Subject::Own).then_some(Target::AtMost(most));
            }
            lines.push(line);
        }
    }
    Ok(lines)
}

/// The inner address that `evergate-bench` gives a client.
pub(super) fn network_of(client: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 128, 0, 1)) + client)
}

/// The /24 of a site.
pub(super) fn prefix_of(site: u32) -> String {
    let first = u32::from(Ipv4Addr::new(11, 0, 0, 0)) + (site << 8);
    format!("{}/24", Ipv4Addr::from(first))
}

/// The remote selectors of a site: its network, and the address of its client unless it is fixed.
fn selectors_of(client: u32, is_fixed: bool) -> Vec<String> {
    let host = (!is_fixed).then(|| network_of(client).to_string());
    [prefix_of(client)].into_iter().chain(host).collect()
}

/// The outer address of a site that has a fixed one.
pub(super) fn address_of(client: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(Ipv4Addr::new(100, 64, 0, 1)) + client)
}

/// The tables of so many sites, for the clients of `evergate-bench`. The `fixed` ones have
/// addresses, from which the clients do not come.
pub(super) fn tables(size: u32, fixed: Range<u32>) -> String {
    let site = |client| {
        let networks = selectors_of(client, fixed.contains(&client));
        let address = format!("remote_addrs = ['{}']\n", address_of(client));
        let address = if fixed.contains(&client) {
            &address
        } else {
            ""
        };
        format!(
            "[connections.site{client}]\n{address}local.id = 'gw.test'\n\
             remote.id = 'client-{client}.test'\nencap = true\n\
             children.net.local_ts = ['10.10.2.0/24']\nchildren.net.remote_ts = {networks:?}\n\
             [secrets.site{client}]\nids = ['gw.test', 'client-{client}.test']\nsecret = '{SECRET}'\n"
        )
    };
    (0..size).map(site).collect()
}

/// The memory of charon, as its packages ship it, with the same sites.
fn charon(size: u32, turn: &mut Turn<'_>) -> Result<()> {
    let connection = |client| {
        let network = selectors_of(client, client < size / 2).join(",");
        let address = format!("remote_addrs = {}\n", address_of(client));
        let address = if client < size / 2 { &address } else { "" };
        format!(
            "site{client} {{\n{address}encap = yes\nlocal {{\nauth = psk\nid = gw.test\n}}\n\
             remote {{\nauth = psk\nid = client-{client}.test\n}}\n\
             children {{\nnet {{\nlocal_ts = 10.10.2.0/24\nremote_ts = {network}\n}}\n}}\n}}\n"
        )
    };
    let secret = |client| {
        format!(
            "ike-site{client} {{\nid-1 = gw.test\nid-2 = client-{client}.test\nsecret = \"{SECRET}\"\n}}\n"
        )
    };
    let connections: String = (0..size).map(connection).collect();
    let secrets: String = (0..size).map(secret).collect();
    let file = format!("connections {{\n{connections}}}\nsecrets {{\n{secrets}}}\n");
    let mut lab = Lab::new(1500)?;
    let mut charon = StrongSwan::shipped(&lab, "gw", Esp::InUdp, &file)?;
    let usage = settle(&[charon.process().pid()])?;
    lab.passed();
    turn.add(MEMORY, usage.rss_kib as f64 / 1024.0)
}

fn member(program: Option<&Path>, size: u32, turn: &mut Turn<'_>) -> Result<()> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let own = format!(
        "[telemetry]\nmetrics = '127.0.0.1:9451'\n[limits]\n{}\n",
        Crowd::peers().limits
    );
    let mut member = standalone(&lab, "gw", &(own + &tables(size, 0..size / 2)))?;
    if let Some(program) = program {
        member.use_program(&program.display().to_string());
    }
    let mut crowd = Crowd {
        members: vec![member],
        lab,
        gateway: String::new(),
        env: &[],
    };
    start(&mut crowd, ["first start, s", MEMORY], turn)?;
    crowd.members[0].stop()?;
    start(&mut crowd, ["restart, s", "memory after it, MiB"], turn)?;
    // The last sites connect, since a search in order would find those last.
    handshakes(&mut crowd, size - size.min(SOME) / 2..size, turn)?;
    connect(&crowd, size / 2..size, &["--keep"])?;
    let count = program.map_or(CHANGES, |_| CHANGES / 10);
    changes(&mut crowd, size, count, turn)?;
    tools(&crowd, turn)?;
    crowd.lab.passed();
    Ok(())
}

fn start(crowd: &mut Crowd, [time, memory]: [&str; 2], turn: &mut Turn<'_>) -> Result<()> {
    let began = Instant::now();
    crowd.members[0].spawn(&[])?;
    until_serving(&crowd.members[0])?;
    turn.add(time, began.elapsed().as_secs_f64())?;
    turn.add(memory, settle(&[crowd.pid(0)?])?.rss_kib as f64 / 1024.0)
}

fn connect(crowd: &Crowd, sites: Range<u32>, more: &[&str]) -> Result<()> {
    let count = sites.end - sites.start;
    let options = format!(
        "--json --timeout 3600 --first {} --count {count}",
        sites.start
    );
    let options = Vec::from_iter(options.split(' ').chain(more.iter().copied()));
    let report = crowd.bench("handshake", &options)?.line(PATIENCE)?;
    let established = reported(&report, "/established")?;
    ensure!(established == f64::from(count), "{report}");
    Ok(())
}

fn handshakes(crowd: &mut Crowd, sites: Range<u32>, turn: &mut Turn<'_>) -> Result<()> {
    let pids = [crowd.pid(0)?];
    let before = settle(&pids)?;
    (0..LOADS).try_for_each(|_| connect(crowd, sites.clone(), &[]))?;
    let used = settle(&pids)?.cpu - before.cpu;
    turn.add(
        HANDSHAKE_CPU,
        ms(used) / f64::from(LOADS * (sites.end - sites.start)),
    )
}

/// Changes a site with a fixed address, and one with a tunnel, in turn. Then adds sites, each in
/// the place of the one before it, so that their number stays the same.
fn changes(crowd: &mut Crowd, size: u32, count: u32, turn: &mut Turn<'_>) -> Result<()> {
    let pids = [crowd.pid(0)?];
    let ctl = |line: String| crowd.members[0].ctl(&Vec::from_iter(line.split(' ')));
    let cost = |change: &dyn Fn(u32) -> String| {
        let before = (settle(&pids)?.cpu, written(pids[0])?, Instant::now());
        (1..=count).try_for_each(|n| ctl(change(n)).map(drop))?;
        let after = (settle(&pids)?.cpu, written(pids[0])?, before.2.elapsed());
        // What the member uses in that time without a change, such as for watching its tunnels, is
        // subtracted.
        let rest = after.2.max(secs(10));
        sleep(rest);
        let idle = (Usage::of(&pids)?.cpu - after.0).div_duration_f64(rest);
        let used = ms(after.0 - before.0) - idle * ms(after.2);
        let [used, bytes] = [used, after.1 - before.1].map(|sum| sum / f64::from(count));
        anyhow::Ok((idle, used, bytes))
    };
    let (idle, used, bytes) = cost(&|n| {
        let site = n % 2 * (size - 1);
        format!("set connection site{site} dpd_delay={}m", 60 + n)
    })?;
    turn.add("idle, CPU ms a second", idle * 1000.0)?;
    turn.add(CHANGE_CPU, used)?;
    turn.add(CHANGE_BYTES, bytes)?;
    let addition = |n| {
        let network = prefix_of(size + n);
        format!(
            "set connection more{n} --create remote.id=more-{n}.test children.net={{}} \
             children.net.local_ts=10.10.2.0/24 children.net.remote_ts={network}"
        )
    };
    ctl(addition(0))?;
    let (_, used, _) = cost(&|n| format!("{} --replace more{}", addition(n), n - 1))?;
    turn.add(ADDITION_CPU, used)
}

/// The bytes that a process has passed to write calls (proc_pid_io(5)).
fn written(pid: u32) -> Result<f64> {
    let counters = fs::read_to_string(format!("/proc/{pid}/io"))?;
    let count = counters
        .lines()
        .find_map(|line| line.strip_prefix("wchar: "));
    Ok(count.context("the kernel does not count writes")?.parse()?)
}

/// The times of what operators and their monitoring ask for.
fn tools(crowd: &Crowd, turn: &mut Turn<'_>) -> Result<()> {
    let member = &crowd.members[0];
    let scrape = [
        "curl",
        "--silent",
        "--fail",
        "http://127.0.0.1:9451/metrics",
    ];
    let calls: [(&str, &dyn Fn() -> Result<String>); 4] = [
        ("`ctl doctor`, ms", &|| member.ctl(&["doctor"])),
        ("`ctl connections`, ms", &|| member.ctl(&["connections"])),
        ("metrics, ms", &|| crowd.lab.exec("gw", &scrape)),
        ("`ctl delete` of a site, ms", &|| {
            member.ctl(&["delete", "connection", "site1"])
        }),
    ];
    for (figure, call) in calls {
        let began = Instant::now();
        call()?;
        turn.add(figure, ms(began.elapsed()))?;
    }
    Ok(())
}
