//! Figures for a cluster of any size behind one shared address, with one sibling for each member.

use crate::{
    checks::violated,
    conductor::{self, MILLI, Random, SECOND},
    config::{self, Peer},
    host::Host,
    layout::Layout,
    play,
    relaying::{self, read, sum},
    routing::Kind,
    script::Act,
    trace, traffic,
    world::{Event, World},
};
use evergate_ownership::election::MAX_VOTERS;
use std::{path::Path, process::ExitCode};

const SEED: u64 = 1;

/// The duration of the steady state, in seconds. It covers the members' periodic reports.
const STEADY: u64 = 10;

/// The time within which each step must be complete.
const PATIENCE: u64 = 300 * SECOND;

/// Measures one cluster, and prints its figures.
pub fn measure(members: u8, peers: u16, log: &str) -> ExitCode {
    let Some(directory) = play::open(SEED, false, log, None) else {
        return ExitCode::FAILURE;
    };
    trace::called(format!("{members} members"));
    let world = create(members, peers, &directory);
    let world = world.unwrap_or_else(|e| trace::fatal(&format!("{e:#}")));
    println!("{members} members, {peers} peers");
    form_cluster(world);
    connect_peers(world);
    steady_state(world);
    lose_member(world);
    relaying::check_replays(world);
    trace::remove_directory();
    crate::leave(0)
}

/// Creates the members, and one host for all peers: a process for each would be far slower.
fn create(members: u8, peers: u16, directory: &Path) -> anyhow::Result<&'static World> {
    let gateways = config::siblings(members);
    let members = usize::from(members);
    let layout = Layout::shared(members.min(MAX_VOTERS));
    let peers: Vec<Peer> = (1..=peers).map(Peer::of_crowd).collect();
    let random = &mut Random::new(SEED);
    let mut hosts = play::member_hosts(members, &layout, &gateways, &peers, directory, random)?;
    let directory = play::place(directory, "peers")?;
    hosts.push(Host {
        text: config::crowd(&peers, &directory),
        ..play::host("peers".to_owned(), directory, random)
    });
    Ok(World::create(SEED, layout, hosts, members, peers))
}

fn until(world: &World, what: &str, is_done: impl Fn() -> bool) {
    let end = conductor::now() + PATIENCE;
    while !is_done() {
        if conductor::now() > end {
            violated(what, &format!("not after {} s", PATIENCE / SECOND));
        }
        world.run_until(conductor::now() + 100 * MILLI);
    }
}

/// Waits until each tunnel has carried packets in both directions from now on.
fn until_traffic(world: &World) {
    let since = conductor::now();
    until(world, "every tunnel carries traffic", || {
        (0..world.peers().len()).all(|peer| traffic::last_delivery(world, peer) > since)
    });
}

/// Starts the founders. The other members join as learners.
fn form_cluster(world: &World) {
    let members = world.scene().members;
    for host in 0..members {
        let replaces = None;
        match host < world.layout.first {
            true => Act::Start(host).perform(world),
            false => Act::Join { host, replaces }.perform(world),
        }
    }
    until(world, "each member has one gateway", || {
        (0..members).all(|host| read(world, host, |m| m.gateways.all().len()) == Some(1))
    });
    // The last handover ends.
    world.run_until(conductor::now() + SECOND);
}

fn connect_peers(world: &World) {
    let members = world.scene().members;
    let peers = world.peers().len();
    let before = applied(world);
    Act::Start(members).perform(world);
    for (peer, n) in (0..peers).zip(0..) {
        let at = conductor::now() + SECOND * n / peers as u64;
        world.schedule(at, Event::Act(Act::Traffic(peer)));
    }
    until_traffic(world);
    let log = log_since(world, before, peers as u64);
    relaying::expect_settling(world);
    let handshakes: Vec<usize> = {
        let scene = world.scene();
        let of = |host| scene.responders.values().filter(|by| **by == host).count();
        (0..members).map(of).collect()
    };
    println!("  key exchanges for each member: {}", spread(&handshakes));
    println!("  IKE SAs for each member: {}", spread(&sas(world)));
    println!("  log for each handshake, all at once: {log}");
}

fn steady_state(world: &World) {
    let counts = || {
        let routed = world.scene().routing.routed;
        [
            sum(world, |m| m.gateways.relay_counts().sent.esp),
            routed[Kind::Esp as usize],
            sum(world, |m| m.gateways.relay_counts().sent.protected),
            routed[Kind::Protected as usize],
        ]
    };
    let before = counts();
    let index = applied(world);
    world.run_until(conductor::now() + STEADY * SECOND);
    let after = counts();
    let share = |at: usize| {
        let relayed = after[at] - before[at];
        let all = after[at + 1] - before[at + 1];
        format!("{:.1} % of {all}", 100.0 * ratio(relayed, all))
    };
    println!("  peers' packets relayed: {}", share(0));
    println!("  protected packets relayed: {}", share(2));
    let log = log_since(world, index, STEADY);
    println!("  log for each second of traffic: {log}");
}

/// Switches off the member with the most SAs.
fn lose_member(world: &World) {
    let held = sas(world);
    let victim = (0..held.len()).max_by_key(|host| held[*host]);
    let victim = victim.expect("there are members");
    Host::kill(world, victim, true);
    let moved = || sum(world, |m| m.gateways.moved_sas());
    let before = moved();
    // Packets in flight must not count as the recovery.
    world.run_until(conductor::now() + 100 * MILLI);
    until_traffic(world);
    relaying::expect_settling(world);
    println!(
        "  SAs moved after the death of a member with {}: {}",
        held[victim],
        moved() - before
    );
    println!("  IKE SAs for each survivor: {}", spread(&sas(world)));
}

/// The number of established IKE SAs of each running member.
fn sas(world: &World) -> Vec<usize> {
    let members = world.scene().members;
    let of = |host| {
        read(world, host, |member| {
            let served = member.gateways.all();
            let count: u32 = member
                .replica
                .read(|state| served.iter().map(|s| state.established(s.gateway)).sum());
            conductor::leak_foreign(served);
            count as usize
        })
    };
    (0..members).filter_map(of).collect()
}

fn spread(counts: &[usize]) -> String {
    let least = counts.iter().min();
    let most = counts.iter().max();
    let mean = ratio(counts.iter().sum::<usize>() as u64, counts.len() as u64);
    let least = least.unwrap_or(&0);
    let most = most.unwrap_or(&0);
    format!("{least} to {most}, mean {mean:.1}")
}

/// The index of the first member's last applied entry.
fn applied(world: &World) -> u64 {
    read(world, 0, |member| member.replica.stats().applied).expect("the first member runs")
}

/// Describes the growth of the log after the entry `index`, divided by `units`.
fn log_since(world: &World, index: u64, units: u64) -> String {
    let count = applied(world) - index;
    let disk = world.scene().hosts[0].disk.clone();
    let stored = disk.entries();
    // A snapshot may have replaced some of the entries. The others then stand for them.
    let recent = stored.iter().rev().zip(0..count);
    let sizes: Vec<u64> = recent.map(|(entry, _)| entry.len() as u64).collect();
    let size = ratio(sizes.iter().sum(), sizes.len() as u64);
    let entries = ratio(count, units);
    format!("{entries:.2} entries, {:.0} bytes", entries * size)
}

#[allow(clippy::cast_precision_loss)]
fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}
