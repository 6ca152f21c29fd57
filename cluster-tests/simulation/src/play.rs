//! One simulation from its beginning to its end.

use crate::{
    agreement,
    conductor::{self, MILLI, Random, SECOND},
    config::{self, Gateway, Peer},
    host::{Host, HostMembership},
    layout::Layout,
    network::{HostId, NetworkConditions},
    packet::PAYLOAD,
    relaying, resistance, routing,
    script::{Act, Script},
    secrecy,
    splits::Split,
    trace::{self, say},
    trial::{self, Trial},
    world::{Event, World},
};
use anyhow::Context;
use evergate_faults::Faults;
use evergate_interconnect::TlsCredentials;
use evergate_provision::pki;
use evergate_store::Disk;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::ExitCode,
};

/// Time within which all tunnels must come up without faults.
const BEGINNING: u64 = 40 * SECOND;

/// Range for the duration of the fault phase, in seconds. It is short after a trial.
const FAULTS: (u64, u64) = (4, 11);

/// Time after the last fault within which every tunnel must carry traffic again (invariant 13).
const HEALING: u64 = 45 * SECOND;

/// Creates the directory for the files of one simulation.
pub(crate) fn new_directory() -> std::io::Result<tempfile::TempDir> {
    tempfile::Builder::new()
        .prefix("evergate-simulation")
        .tempdir()
}

/// Starts the trace and the conductor. Returns the directory, which is new unless one is given, or
/// prints an error.
pub(crate) fn open(seed: u64, loud: bool, log: &str, directory: Option<&Path>) -> Option<PathBuf> {
    let made = trace::begin(loud, log).and_then(|()| {
        let directory = match directory {
            Some(given) => given.to_owned(),
            None => new_directory().context("no directory")?.keep(),
        };
        trace::hide(&directory);
        Ok(directory)
    });
    let directory = made.inspect_err(|e| println!("{e:#}")).ok()?;
    secrecy::learn(&PAYLOAD);
    conductor::begin(seed);
    trace::name(conductor::WORLD, "world");
    Some(directory)
}

/// Runs one seed to completion, in a new directory unless one is given, and removes the directory.
pub(crate) fn play(seed: u64, loud: bool, log: &str, directory: Option<&Path>) -> ExitCode {
    let Some(directory) = open(seed, loud, log, directory) else {
        return ExitCode::FAILURE;
    };
    trace::called(format!("seed {seed}"));
    let mut random = Random::new(seed.wrapping_mul(0x2545_f491_4f6c_dd1d));
    let (world, script) = match begin(seed, &mut random, &directory) {
        Ok(begun) => begun,
        Err(e) => trace::fatal(&format!("{e:#}")),
    };
    let summary = run(world, seed, &script, &mut random);
    trace::remove_directory();
    let happened = happened(world);
    println!(
        "seed {seed}: {summary}, digest {:016x}{FAULTS_WERE}{happened}",
        conductor::digest()
    );
    crate::leave(0)
}

/// Prefix printed before the output of [`happened`].
pub(crate) const FAULTS_WERE: &str = ", faults: ";

/// Formats the count of each kind of event.
fn happened(world: &World) -> String {
    let scene = world.scene();
    let all = scene.happened.iter();
    let all: Vec<_> = all.map(|(what, n)| format!("{what} {n}")).collect();
    all.join(", ")
}

/// Looks for keys on all disks.
pub(crate) fn search_disks(world: &World) {
    let disks: Vec<Disk> = world.scene().hosts.iter().map(|h| h.disk.clone()).collect();
    for blob in disks.iter().flat_map(Disk::content) {
        secrecy::search("a disk", &blob);
    }
}

/// Creates the hosts, the world and the fault script.
fn begin(
    seed: u64,
    random: &mut Random,
    directory: &Path,
) -> anyhow::Result<(&'static World, Script)> {
    let trial = Trial::of(seed);
    let mut layout = Layout::draw(seed, random);
    if let Some(trial) = trial {
        trial.prepare(&mut layout);
    }
    let split = Split::of(seed);
    if let Some(split) = split {
        split.prepare(&mut layout, &Faults::from_env()?);
    }
    let first = layout.first;
    // A cluster of three has a spare host that may join.
    let members = if first == 3 { 4 } else { first };
    let gateways = match layout.is_shared {
        // Some members have no sibling, or two.
        true => config::siblings(u8::try_from(random.range(2, 6))?),
        false => config::gateways(u8::try_from(random.range(1, 4))?),
    };
    let peers: Vec<Peer> = (1..=u8::try_from(random.range(2, 4))?)
        .map(|n| Peer::draw(n, &gateways, random))
        .map(|peer| match split {
            Some(split) => split.prepare_peer(peer),
            None => peer,
        })
        .collect();
    let mut hosts = member_hosts(members, &layout, &gateways, &peers, directory, random)?;
    for (n, peer) in (1..).zip(&peers) {
        hosts.push(peer_host(n, peer, directory, random)?);
    }
    say!(
        "{layout:?}, {} gateways, {} peers: {peers:?}",
        gateways.len(),
        peers.len()
    );
    let script = Script {
        members,
        layout,
        hosts: hosts.len(),
        gateways: gateways.iter().map(|g| g.name.clone()).collect(),
        from: 0,
        to: random.range(
            FAULTS.0,
            if trial.is_some() || split.is_some() {
                FAULTS.0 + 1
            } else {
                FAULTS.1
            },
        ) * SECOND,
    };
    Ok((World::create(seed, layout, hosts, members, peers), script))
}

/// Creates the hosts of this many members. Those beyond the initial members may join later.
pub(crate) fn member_hosts(
    count: usize,
    layout: &Layout,
    gateways: &[Gateway],
    peers: &[Peer],
    directory: &Path,
    random: &mut Random,
) -> anyhow::Result<Vec<Host>> {
    let authority = pki::authority()?;
    let mut hosts = Vec::new();
    for n in 1..=count {
        let issue = if layout.is_arbiter(n) {
            pki::issue_arbiter
        } else {
            pki::issue
        };
        let pair = issue(&authority, &format!("m{n}"))?;
        let directory = place(directory, &format!("m{n}"))?;
        hosts.push(Host {
            text: config::member(n, layout, gateways, peers, &directory),
            part: if n > layout.first {
                HostMembership::Absent
            } else {
                HostMembership::In
            },
            listens: layout.addresses(n),
            is_member: true,
            is_arbiter: layout.is_arbiter(n),
            credentials: Some(TlsCredentials {
                crl: None,
                authority: authority.certificate.clone().into_bytes(),
                certificate: pair.certificate.into_bytes(),
                key: pair.key.as_bytes().to_vec().into(),
            }),
            ..host(format!("m{n}"), directory, random)
        });
    }
    Ok(hosts)
}

/// Creates the host of the peer with this number.
pub(crate) fn peer_host(
    n: usize,
    peer: &Peer,
    directory: &Path,
    random: &mut Random,
) -> anyhow::Result<Host> {
    let directory = place(directory, &format!("peer{n}"))?;
    Ok(Host {
        text: peer.text(n, &directory),
        address: Some(peer.address.into()),
        ..host(format!("peer{n}"), directory, random)
    })
}

pub(crate) fn place(directory: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let place = directory.join(name);
    std::fs::create_dir(&place).with_context(|| format!("cannot make {}", place.display()))?;
    Ok(place)
}

pub(crate) fn host(name: String, directory: PathBuf, random: &mut Random) -> Host {
    // Any two clock rates differ by less than the 1 % that leases allow for.
    let ppm = i64::try_from(random.below(8000)).unwrap_or_default() - 4000;
    Host {
        name,
        directory,
        ppm,
        clock_ahead: 0,
        misses_policy: false,
        is_off: false,
        last_sent: 0,
        is_member: false,
        is_arbiter: false,
        arbiter: None,
        disk_full_until: 0,
        address: None,
        listens: Vec::new(),
        text: String::new(),
        credentials: None,
        disk: Disk::new(),
        process: None,
        plane: None,
        door: None,
        member: None,
        orders: None,
        off: BTreeSet::new(),
        guarded: BTreeSet::new(),
        fence_order: None,
        is_switch_held: false,
        deadly_send: None,
        deadly_append: None,
        damaged: false,
        disk_delay: 0,
        disk_hangs_until: 0,
        part: HostMembership::In,
        asked: 0,
    }
}

/// Runs the start-up, fault and recovery phases, and returns a summary.
fn run(world: &'static World, seed: u64, script: &Script, random: &mut Random) -> String {
    let act = |at: u64, act: Act| world.schedule(at, Event::Act(act));
    for host in 0..script.hosts {
        if host == script.members && world.layout.round_trip + world.layout.sync > 0 {
            let addresses = match world.layout.is_shared {
                true => 1,
                false => script.gateways.len(),
            };
            until_served(world, addresses);
        }
        act(
            conductor::now() + random.below(300) * MILLI,
            Act::Start(host),
        );
    }
    for peer in 0..script.hosts - script.members {
        act(SECOND, Act::Traffic(peer));
    }
    act(SECOND, Act::Look);
    if let Some(missing) = until_well(world, 0, BEGINNING) {
        trace::fatal(&format!(
            "violated: every tunnel is up from the beginning: {missing}"
        ));
    }
    trial::check_round_trips(world);
    if let Some(trial) = Trial::of(seed) {
        trial.run(world, random);
        recover(world, script.hosts);
    }
    if let Some(split) = Split::of(seed) {
        split.run(world, random);
        recover(world, script.hosts);
    }
    world.scene().has_bursts = true;
    let began = conductor::now();
    say!("all is well, and faults begin");
    let mut faults = script.draw(random);
    faults.extend(resistance::draw(world, script.to, random));
    faults.extend(routing::draw(script, seed));
    for (at, fault) in faults {
        act(began + at, fault);
    }
    world.run_until(began + script.to);
    let healed = conductor::now();
    recover(world, script.hosts);
    let well = conductor::now();
    if world.layout.is_shared {
        relaying::expect_settling(world);
        let moves = relaying::sum(world, |member| member.gateways.moved_sas());
        world.scene().happened.insert("moved SA", moves);
    }
    if world.layout.misdelivers {
        relaying::expect_relaying(world);
    }
    relaying::check_replays(world);
    agreement::same_state(world);
    let scene = world.scene();
    format!(
        "{} members, {:.1} s, well {:.1} s after the last fault, {} IKE messages, {} ESP packets, {} silenced",
        script.layout.first,
        seconds(conductor::now()),
        seconds(well - healed),
        scene.checks.ike,
        scene.checks.esp,
        scene.silenced
    )
}

/// Waits until this many addresses are announced. A peer that starts long before would spend its
/// retransmissions on its unreachable addresses, while nothing happens.
fn until_served(world: &World, addresses: usize) {
    while world.scene().taken.len() < addresses && conductor::now() < BEGINNING {
        world.run_until(conductor::now() + 100 * MILLI);
        trial::check_round_trips(world);
    }
}

/// Ends all faults, and checks that every tunnel comes back (invariant 13).
fn recover(world: &World, hosts: HostId) {
    heal(world, hosts);
    let missing = until_well(world, conductor::now(), HEALING);
    search_disks(world);
    if let Some(missing) = missing {
        trace::fatal(&format!(
            "violated: every tunnel that should be up is: {} s after the last fault: {missing}",
            HEALING / SECOND
        ));
    }
}

/// Ends all faults and restarts dead processes.
fn heal(world: &World, hosts: HostId) {
    say!("nothing fails any more");
    world.cancel_faults();
    {
        let mut scene = world.scene();
        scene.cuts.heal();
        scene.routing.misdelivery = None;
        scene.network_conditions = NetworkConditions::FINE;
        for host in &mut scene.hosts {
            host.disk_delay = 0;
            host.disk.repair();
            (host.deadly_send, host.deadly_append) = (None, None);
        }
    }
    for host in 0..hosts {
        Host::start(world, host);
    }
}

#[allow(clippy::cast_precision_loss)]
fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

/// Waits for the cluster to converge. On timeout, returns the unmet condition.
fn until_well(world: &World, since: u64, limit: u64) -> Option<String> {
    let end = conductor::now() + limit;
    loop {
        world.run_until(conductor::now() + 200 * MILLI);
        let missing = agreement::missing(world, since);
        match missing {
            None => return None,
            Some(what) if conductor::now() > end => return Some(what),
            Some(_) => {}
        }
    }
}
