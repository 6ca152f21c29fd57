//! The fault script, generated from the seed in advance.

use crate::{
    checks,
    conductor::{self, MILLI, Random, SECOND},
    holdover,
    host::{Host, HostMembership, Order},
    layout::Layout,
    network::{HostId, NetworkConditions},
    resistance,
    routing::Misdelivery,
    trace::say,
    traffic,
    world::{CrashTrigger, Event, World},
};
use std::collections::BTreeSet;

/// A scripted action.
#[derive(Clone, Debug)]
pub(crate) enum Act {
    /// Starts a process, unless one is running.
    Start(HostId),
    /// Kills a process or powers off its machine.
    Kill { host: HostId, machine: bool },
    /// Pauses a process for `span`.
    Pause { host: HostId, span: u64 },
    /// Stops a process gracefully.
    Stop(HostId),
    /// Cuts or restores links between hosts.
    Cut {
        ways: Vec<(HostId, HostId)>,
        cut: bool,
    },
    /// Changes the network conditions.
    NetworkConditions(NetworkConditions),
    /// Shifts a host's wall clock.
    Jump { host: HostId, by: i64 },
    /// Adds `delay` to a host's disk latency.
    SlowDisk { host: HostId, delay: u64 },
    /// Lets no write to a host's disk complete for `span`.
    HungDisk { host: HostId, span: u64 },
    /// Takes one path between all members down, or none.
    LostPath(Option<usize>),
    /// Makes the next append fail after `written` entries.
    TornAppend { host: HostId, written: usize },
    /// Fills a host's disk.
    FullDisk(HostId),
    /// Crashes a process when it sends a datagram.
    DeadlySend { host: HostId, deadly: CrashTrigger },
    /// Crashes a process or its machine during a disk write.
    DeadlyAppend { host: HostId, deadly: CrashTrigger },
    /// Requests a gateway handover.
    Move { gateway: String, to: HostId },
    /// Begins or ends the delivery of packets to wrong members.
    Misdeliver(Option<Misdelivery>),
    /// Gives the ECMP routers another hash.
    Rehash(u64),
    /// Destroys data on a host's disk while its process is down.
    BadDisk { host: HostId, loss: Loss },
    /// Gives a peer that is switched off an empty disk.
    Forget(HostId),
    /// Adds a host as a member, optionally replacing another.
    Join {
        host: HostId,
        replaces: Option<HostId>,
    },
    /// Removes a member.
    Remove(HostId),
    /// Performs one step of a peer that resists the end of its SAs.
    Resist { peer: usize, step: u32 },
    /// Sends packets between a peer and the protected network.
    Traffic(usize),
    /// Runs the periodic checks.
    Look,
}

/// A kind of data loss on disk.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Loss {
    /// The disk is wiped.
    Everything,
    /// One bit flips.
    Bit(u64),
    /// The last entries are lost.
    Tail(u64),
}

impl Act {
    /// Performs the action.
    pub(crate) fn perform(self, world: &World) {
        match &self {
            Self::Traffic(_) | Self::Look | Self::Resist { step: 1.., .. } => {}
            act => {
                say!("{}", act.describe(world));
                if let Some(kind) = act.kind() {
                    world.count(kind);
                }
            }
        }
        match self {
            Self::Start(host) => Host::start(world, host),
            Self::Kill { host, machine } => {
                if world.scene().hosts[host].process.is_some() {
                    let again = world.scene().random.range(200, 3000) * MILLI;
                    world.schedule(conductor::now() + again, Event::Act(Self::Start(host)));
                    Host::kill(world, host, machine);
                }
            }
            Self::Pause { host, span } => {
                let process = world.scene().hosts[host].process;
                if let Some(process) = process {
                    traffic::late_packets(world, host, span);
                    conductor::pause(process, conductor::now() + span);
                }
            }
            Self::Stop(host) => order(world, host, Order::Stop),
            Self::Cut { ways, cut } => {
                let cuts = &mut world.scene().cuts;
                for (from, to) in ways {
                    cuts.set(from, to, cut);
                }
            }
            Self::NetworkConditions(network_conditions) => {
                world.scene().network_conditions = network_conditions
            }
            Self::Jump { host, by } => {
                let process = world.scene().hosts[host].process;
                if let Some(process) = process {
                    conductor::jump(process, by);
                }
            }
            Self::SlowDisk { host, delay } => world.scene().hosts[host].disk_delay = delay,
            Self::HungDisk { host, span } => {
                world.scene().hosts[host].disk_hangs_until = conductor::now() + span;
            }
            Self::LostPath(path) => world.scene().cuts.path = path,
            Self::TornAppend { host, written } => {
                world.scene().hosts[host].disk.tear_next_append(written);
            }
            Self::FullDisk(host) => world.scene().hosts[host].disk.set_full(true),
            Self::DeadlySend { host, deadly } => {
                world.scene().hosts[host].deadly_send = Some(deadly);
            }
            Self::DeadlyAppend { host, deadly } => {
                world.scene().hosts[host].deadly_append = Some(deadly);
            }
            Self::BadDisk { host, loss } => bad_disk(world, host, loss),
            Self::Forget(host) => forget(world, host),
            Self::Join { host, replaces } => {
                let absent = world.scene().hosts[host].part == HostMembership::Absent;
                if absent && !ask_any(world, || Order::Add(host, replaces)) {
                    let again = Event::Act(Self::Join { host, replaces });
                    world.schedule(conductor::now() + SECOND, again);
                }
            }
            Self::Remove(host) => remove(world, host),
            Self::Move { gateway, to } => move_gateway(world, &gateway, to),
            Self::Misdeliver(misdelivery) => world.scene().routing.misdelivery = misdelivery,
            Self::Rehash(salt) => world.scene().routing.salt = salt,
            Self::Resist { peer, step } => resistance::step(world, peer, step),
            Self::Traffic(peer) => traffic::send(world, peer),
            Self::Look => look(world),
        }
    }

    /// Returns the kind of fault, or `None` if the action is not a fault or ends one.
    fn kind(&self) -> Option<&'static str> {
        Some(match self {
            Self::Kill { machine: false, .. } => "kill",
            Self::Kill { machine: true, .. } => "machine off",
            Self::Pause { .. } => "pause",
            Self::Stop(_) => "stop",
            Self::Cut { cut: true, .. } => "cut",
            Self::NetworkConditions(NetworkConditions { loss, late, .. }) if loss + late > 0 => {
                "bad weather"
            }
            Self::Jump { .. } => "clock jump",
            Self::SlowDisk { delay: 1.., .. } => "slow disk",
            Self::HungDisk { .. } => "hung disk",
            Self::LostPath(Some(_)) => "lost path",
            Self::TornAppend { .. } => "torn append",
            Self::FullDisk(_) => "full disk",
            Self::BadDisk {
                loss: Loss::Everything,
                ..
            } => "lost disk",
            Self::BadDisk {
                loss: Loss::Bit(_), ..
            } => "bit rot",
            Self::BadDisk { .. } => "lost tail",
            Self::Forget(_) => "forgetful peer",
            Self::Move { .. } => "handover",
            Self::Misdeliver(Some(_)) => "misdelivery",
            Self::Rehash(_) => "rehash",
            Self::Resist { .. } => "resisting peer",
            _ => return None,
        })
    }

    fn describe(&self, world: &World) -> String {
        let name = |host: &HostId| world.scene().hosts[*host].name.clone();
        match self {
            Self::Start(host) => format!("start {}", name(host)),
            Self::Kill { host, machine } => {
                let what = if *machine { "machine off" } else { "kill" };
                format!("{what}: {}", name(host))
            }
            Self::Pause { host, span } => format!("pause {} for {} ms", name(host), span / MILLI),
            Self::Stop(host) => format!("stop {}", name(host)),
            Self::Cut { ways, cut } => {
                let ways: Vec<_> = ways
                    .iter()
                    .map(|(a, b)| format!("{}>{}", name(a), name(b)))
                    .collect();
                format!("{} {}", if *cut { "cut" } else { "join" }, ways.join(" "))
            }
            Self::Move { gateway, to } => format!("move {gateway} to {}", name(to)),
            other => format!("{other:?}"),
        }
    }
}

/// Sends a command to the process of a host, if there is one.
pub(crate) fn order(world: &World, host: HostId, order: Order) {
    let orders = world.scene().hosts[host].orders.clone();
    if let Some(orders) = orders {
        let _ = orders.send(order);
        conductor::leak_foreign(orders);
    }
}

/// Powers off a machine and damages its disk. Limited to one host per cluster, since more would
/// lose committed entries.
fn bad_disk(world: &World, host: HostId, loss: Loss) {
    let running = world.scene().hosts[host].process.is_some();
    if !running {
        return;
    }
    Act::Kill {
        host,
        machine: true,
    }
    .perform(world);
    let mut scene = world.scene();
    let this = &mut scene.hosts[host];
    match loss {
        Loss::Everything => this.disk.wipe(),
        Loss::Bit(pick) => this.damaged = this.disk.rot(pick),
        Loss::Tail(count) => this.damaged = this.disk.lose_tail(count),
    }
}

/// Sends a command to a random running member. Returns false if there is none.
pub(crate) fn ask_any(world: &World, order_of: impl Fn() -> Order) -> bool {
    let hosts: Vec<HostId> = {
        let scene = world.scene();
        let runs = |h: &Host| h.is_member && h.member.is_some() && h.part == HostMembership::In;
        let all = scene.hosts.iter().enumerate();
        all.filter(|(_, h)| runs(h)).map(|(at, _)| at).collect()
    };
    let awake = |host: &HostId| {
        let process = world.scene().hosts[*host].process;
        process.is_some_and(|p| conductor::paused_until(p).is_none())
    };
    let hosts: Vec<HostId> = hosts.into_iter().filter(awake).collect();
    if hosts.is_empty() {
        return false;
    }
    let host = *world.scene().random.pick(&hosts);
    order(world, host, order_of());
    true
}

fn move_gateway(world: &World, gateway: &str, to: HostId) {
    let (name, asked, member) = {
        let scene = world.scene();
        let asked = scene
            .hosts
            .iter()
            .position(|h| h.is_member && h.member.is_some());
        let member = asked.and_then(|a| scene.hosts[a].member.clone());
        (scene.hosts[to].name.clone(), asked, member)
    };
    let (Some(asked), Some(member)) = (asked, member) else {
        return;
    };
    let process = world.scene().hosts[asked].process;
    if process.is_none_or(|p| conductor::paused_until(p).is_some()) {
        conductor::leak_foreign(member);
        return;
    }
    let id = member.replica.read(|state| {
        let all = &state.policy().gateways;
        all.iter().find(|g| g.name == gateway).map(|g| g.id)
    });
    conductor::leak_foreign(member);
    if let Some(id) = id {
        order(world, asked, Order::Move(id, name));
    }
}

/// Checks the state of all members.
fn look(world: &World) {
    world.schedule(conductor::now() + 150 * MILLI, Event::Act(Act::Look));
    holdover::check_silence(world);
    let mut there: BTreeSet<String> = BTreeSet::new();
    let mut looked = 0;
    for (member, process) in world.running() {
        if conductor::paused_until(process).is_none() {
            member.replica.read(checks::addresses);
            member.replica.read(checks::entitlement);
        }
        let all = member.replica.cluster().members();
        looked += usize::from(all.len() > 1);
        there.extend(all.into_iter().map(|m| m.name));
        conductor::leak_foreign(member);
    }
    // A single member's view might not be committed.
    if looked > 1 {
        world.gone(&there);
    }
    for host in world.to_remove() {
        ask_any(world, || Order::Remove(host));
    }
}

/// Parameters for generating faults within a time range.
pub(crate) struct Script {
    pub(crate) members: usize,
    pub(crate) layout: Layout,
    pub(crate) hosts: usize,
    /// The names of the gateways.
    pub(crate) gateways: Vec<String>,
    pub(crate) from: u64,
    pub(crate) to: u64,
}

/// The kinds of faults that can occur repeatedly in a run.
#[derive(Clone, Copy)]
enum FaultKind {
    Kill,
    Pause,
    Stop,
    Cut,
    NetworkConditions,
    ClockJump,
    SlowDisk,
    HungDisk,
    LostPath,
    TornAppend,
    FullDisk,
    DeadlySend,
    DeadlyAppend,
    KillPeer,
    Move,
}

impl FaultKind {
    /// All kinds. Changing the order changes what each seed plays.
    const ALL: [Self; 15] = [
        Self::Kill,
        Self::Pause,
        Self::Stop,
        Self::Cut,
        Self::NetworkConditions,
        Self::ClockJump,
        Self::SlowDisk,
        Self::HungDisk,
        Self::LostPath,
        Self::TornAppend,
        Self::FullDisk,
        Self::DeadlySend,
        Self::DeadlyAppend,
        Self::KillPeer,
        Self::Move,
    ];
}

impl Script {
    /// Generates the actions.
    pub(crate) fn draw(&self, random: &mut Random) -> Vec<(u64, Act)> {
        let mut acts = Vec::new();
        // Pick only a few kinds of fault: all at once would mask each other.
        let kinds: Vec<FaultKind> = (0..random.range(2, 6))
            .map(|_| *random.pick(&FaultKind::ALL))
            .collect();
        self.rare(random, &mut acts);
        for _ in 0..random.range(4, 14) {
            let at = random.range(self.from, self.to);
            let kind = *random.pick(&kinds);
            self.fault(kind, at, random, &mut acts);
        }
        acts
    }

    /// Generates the events that occur at most once: disk loss and membership changes.
    fn rare(&self, random: &mut Random, acts: &mut Vec<(u64, Act)>) {
        let at = |random: &mut Random| random.range(self.from, self.to);
        let host = usize::try_from(random.below(self.layout.first as u64)).unwrap_or_default();
        let loses_disk = random.one_in(4);
        if loses_disk {
            let loss = match random.below(3) {
                0 => Loss::Everything,
                1 => Loss::Bit(random.next()),
                _ => Loss::Tail(random.range(1, 40)),
            };
            acts.push((at(random), Act::BadDisk { host, loss }));
        }
        if !random.one_in(3) {
            return;
        }
        // A two-member cluster must not lose a disk, or it would lose its majority permanently.
        // Nor may a single member be left with an arbiter.
        let may_shrink = !(loses_disk || self.layout.has_arbiter) || self.layout.first > 3;
        let at = at(random);
        let host = (host + 1) % self.layout.first;
        let replaces = random.one_in(2).then_some(host);
        if self.layout.first == self.members {
            if may_shrink {
                acts.push((at, Act::Remove(host)));
            }
        } else {
            let new_member = self.layout.first;
            let joins = Act::Join {
                host: new_member,
                replaces,
            };
            acts.push((at, joins));
            if replaces.is_none() && random.one_in(2) {
                let later = at + random.range(500, 4000) * MILLI;
                if may_shrink {
                    acts.push((later, Act::Remove(host)));
                }
            }
        }
    }

    pub(crate) fn member(&self, random: &mut Random) -> HostId {
        usize::try_from(random.below(self.members as u64)).unwrap_or_default()
    }

    fn any(&self, random: &mut Random) -> HostId {
        usize::try_from(random.below(self.hosts as u64)).unwrap_or_default()
    }

    fn deadly(random: &mut Random) -> CrashTrigger {
        CrashTrigger {
            left: u32::try_from(random.range(1, 25)).unwrap_or(1),
            before: random.one_in(2),
        }
    }

    fn fault(&self, kind: FaultKind, at: u64, random: &mut Random, acts: &mut Vec<(u64, Act)>) {
        let host = self.member(random);
        match kind {
            FaultKind::Kill => acts.push((
                at,
                Act::Kill {
                    host,
                    machine: random.one_in(3),
                },
            )),
            FaultKind::Pause => {
                let span = random.range(20, 2500) * MILLI;
                acts.push((
                    at,
                    Act::Pause {
                        host: self.any(random),
                        span,
                    },
                ));
            }
            FaultKind::Stop => acts.push((at, Act::Stop(host))),
            FaultKind::Cut => self.cut(at, random, acts),
            FaultKind::NetworkConditions => Self::network_conditions(at, random, acts),
            FaultKind::ClockJump => {
                const DAY: u64 = 24 * 3600 * SECOND;
                let span = i64::try_from(random.below(2 * DAY)).unwrap_or_default();
                let by = span - i64::try_from(DAY).unwrap_or_default();
                acts.push((at, Act::Jump { host, by }));
            }
            FaultKind::SlowDisk => {
                let delay = random.range(5, 500) * MILLI;
                acts.push((at, Act::SlowDisk { host, delay }));
                let end = at + random.range(300, 2500) * MILLI;
                acts.push((end, Act::SlowDisk { host, delay: 0 }));
            }
            FaultKind::HungDisk => {
                let span = (random.range(500, 8000) * MILLI).min(self.to - at);
                acts.push((at, Act::HungDisk { host, span }));
            }
            FaultKind::LostPath => {
                let path = usize::from(self.layout.paths > 1 && random.one_in(3));
                acts.push((at, Act::LostPath(Some(path))));
                acts.push((at + random.range(100, 4000) * MILLI, Act::LostPath(None)));
            }
            FaultKind::TornAppend => {
                let written = usize::try_from(random.below(3)).unwrap_or_default();
                acts.push((at, Act::TornAppend { host, written }));
            }
            FaultKind::FullDisk => acts.push((at, Act::FullDisk(host))),
            FaultKind::DeadlySend => acts.push((
                at,
                Act::DeadlySend {
                    host,
                    deadly: Self::deadly(random),
                },
            )),
            FaultKind::DeadlyAppend => acts.push((
                at,
                Act::DeadlyAppend {
                    host,
                    deadly: Self::deadly(random),
                },
            )),
            FaultKind::KillPeer => {
                let host = self.members
                    + usize::try_from(random.below((self.hosts - self.members) as u64))
                        .unwrap_or_default();
                acts.push((
                    at,
                    Act::Kill {
                        host,
                        machine: true,
                    },
                ));
                // Most peers know nothing of their SAs after a restart.
                if !random.one_in(3) {
                    acts.push((at + 1, Act::Forget(host)));
                }
            }
            FaultKind::Move => {
                let gateway = random.pick(&self.gateways).clone();
                acts.push((at, Act::Move { gateway, to: host }));
            }
        }
    }

    /// The network loses, duplicates and delays packets for a while.
    fn network_conditions(at: u64, random: &mut Random, acts: &mut Vec<(u64, Act)>) {
        let rate = |random: &mut Random| *random.pick(&[0, 3, 10, 30]);
        let network_conditions = NetworkConditions {
            loss: rate(random),
            duplication: rate(random),
            late: rate(random),
            delay: random.range(1, 80) * MILLI,
        };
        acts.push((at, Act::NetworkConditions(network_conditions)));
        let end = at + random.range(500, 4000) * MILLI;
        acts.push((end, Act::NetworkConditions(NetworkConditions::FINE)));
    }

    /// Generates a temporary partition, possibly repeated.
    fn cut(&self, at: u64, random: &mut Random, acts: &mut Vec<(u64, Act)>) {
        let host = self.member(random);
        let others = match random.below(3) {
            // Cut off from all hosts.
            0 => (0..self.hosts).collect::<Vec<_>>(),
            // Cut off from the other members.
            1 => (0..self.members).collect(),
            _ => vec![self.any(random)],
        };
        let both = random.below(3);
        let mut ways = Vec::new();
        for other in others.into_iter().filter(|o| *o != host) {
            if both != 0 {
                ways.push((host, other));
            }
            if both != 1 {
                ways.push((other, host));
            }
        }
        let mut at = at;
        for _ in 0..*random.pick(&[1, 1, 1, 4]) {
            let span = random.range(30, 2500) * MILLI;
            let ways = ways.clone();
            acts.push((
                at,
                Act::Cut {
                    ways: ways.clone(),
                    cut: true,
                },
            ));
            acts.push((at + span, Act::Cut { ways, cut: false }));
            at += span + random.range(20, 600) * MILLI;
        }
    }
}

fn remove(world: &World, host: HostId) {
    let this = &mut world.scene().hosts[host];
    if this.part == HostMembership::In {
        (this.part, this.asked) = (HostMembership::Leaving, 0);
    }
}

fn forget(world: &World, host: HostId) {
    let peer = &mut world.scene().hosts[host];
    if peer.process.is_none() {
        peer.disk = evergate_store::Disk::new();
    }
}
