//! The world around the processes: hosts, the network between them, and the checkers.

use crate::{
    checks::{self, Checks},
    conductor::{self, MICRO, Pid, Random},
    config::{Peer, SHARED},
    directed::Direction,
    fencer,
    holdover::Claims,
    host::{Host, HostMembership},
    layout::Layout,
    links::Side,
    network::{Cuts, HostId, NetworkConditions},
    packet::Esp,
    relaying::{self, Ledger},
    resistance::Resistance,
    routing::{self, Kind, Routing},
    script::Act,
    tokens,
    trace::say,
    wire::{AcceptQueue, Connection},
};
use evergate_ike::wire::{ExchangeType, Header};
use evergate_interconnect::FenceProof;
use evergate_member::running::RunningMember;
use evergate_sync::{Mutex, MutexGuard};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    ops::Range,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// A datagram in flight; `local` is its source.
#[derive(Clone, Debug)]
pub(crate) struct Datagram {
    /// The sending host.
    pub(crate) host: HostId,
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    /// The ESP contents, or `None` for an IKE message.
    pub(crate) esp: Option<Esp>,
    pub(crate) bytes: Vec<u8>,
}

/// A scheduled event.
pub(crate) enum Event {
    /// A chunk arrives on a connection between members, sent by the end with this index.
    Part(Arc<Connection>, usize),
    /// A datagram arrives.
    Arrival(Datagram),
    /// A datagram that passed the gate before its process was paused.
    Late(Datagram),
    /// A process has died, and left this to its fencer.
    Death(HostId, FenceProof),
    /// A scripted action.
    Act(Act),
}

/// A trigger that crashes a host at one of its own operations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CrashTrigger {
    /// Countdown of operations until the crash.
    pub(crate) left: u32,
    /// Whether to crash before the operation rather than after it.
    pub(crate) before: bool,
}

/// The mutable state of the world.
pub(crate) struct WorldState {
    events: BTreeMap<(u64, u64), Event>,
    count: u64,
    pub(crate) random: Random,
    pub(crate) hosts: Vec<Host>,
    /// The host that neighbours believe holds each gateway address.
    pub(crate) taken: BTreeMap<IpAddr, HostId>,
    /// The same for the hosts of the protected network.
    pub(crate) taken_inside: BTreeMap<IpAddr, HostId>,
    /// For each host, the sender of the last ESP packet that has advanced a replay window there.
    pub(crate) last_sender: BTreeMap<HostId, HostId>,
    /// The highest sequence number that has arrived, by key.
    edges: BTreeMap<u64, u64>,
    pub(crate) routing: Routing,
    pub(crate) ledger: Ledger,
    /// The host that has answered each IKE_SA_INIT request, by the responder's SPI.
    pub(crate) responders: BTreeMap<u64, HostId>,
    pub(crate) cuts: Cuts,
    pub(crate) network_conditions: NetworkConditions,
    pub(crate) checks: Checks,
    pub(crate) claims: Claims,
    pub(crate) resistance: Resistance,
    connections: Vec<Arc<Connection>>,
    /// Time of the last delivery, per flow.
    pub(crate) delivered: BTreeMap<u32, u64>,
    pub(crate) assigned: BTreeMap<HostId, IpAddr>,
    pub(crate) silenced: u64,
    /// Count of each kind of event.
    pub(crate) happened: BTreeMap<&'static str, u64>,
    /// Number of hosts that are members; the peers follow them in order.
    pub(crate) members: usize,
    /// Whether a packet consumes many sequence numbers.
    pub(crate) has_bursts: bool,
    /// The fault of the next fencer, unless that is left to chance.
    pub(crate) next_fencer: Option<fencer::FencerFault>,
    /// The number of the last inner packet.
    pub(crate) ids: u32,
    /// Inner packets for which there was no running host to send them.
    pub(crate) unsent: usize,
    /// What only a directed run has.
    pub(crate) direction: Option<Direction>,
}

impl WorldState {
    /// Checks an ESP packet that a host sends or accepts, unless the host is a peer.
    fn carried(&self, host: HostId, esp: &Esp) {
        let host = &self.hosts[host];
        if let Some(process) = host.process.filter(|_| host.is_member) {
            self.resistance.carried(process, esp.spi);
        }
    }

    /// Whether the sender's kernel lets a datagram through.
    fn lets_through(&self, datagram: &Datagram) -> bool {
        let from = datagram.local.ip();
        let guarded = self.hosts[datagram.host].guarded.contains(&from);
        !guarded || self.claims.is_open(from, datagram.host)
    }
}

/// The world.
pub(crate) struct World {
    scene: Mutex<WorldState>,
    peers: Vec<Peer>,
    pub(crate) layout: Layout,
}

static WORLD: OnceLock<World> = OnceLock::new();

/// The world of this simulation.
pub(crate) fn world() -> &'static World {
    WORLD.get().expect("the world is there")
}

impl World {
    /// Creates the global world.
    pub(crate) fn create(
        seed: u64,
        layout: Layout,
        hosts: Vec<Host>,
        members: usize,
        peers: Vec<Peer>,
    ) -> &'static Self {
        let scene = WorldState {
            events: BTreeMap::new(),
            count: 0,
            random: Random::new(seed ^ 0x5eed),
            hosts,
            taken: BTreeMap::new(),
            taken_inside: BTreeMap::new(),
            last_sender: BTreeMap::new(),
            edges: BTreeMap::new(),
            routing: Routing::new(seed),
            ledger: Ledger::default(),
            responders: BTreeMap::new(),
            cuts: Cuts::default(),
            network_conditions: NetworkConditions::FINE,
            checks: Checks::default(),
            claims: Claims::default(),
            resistance: Resistance::default(),
            connections: Vec::new(),
            delivered: BTreeMap::new(),
            assigned: BTreeMap::new(),
            silenced: 0,
            happened: BTreeMap::new(),
            members,
            has_bursts: false,
            next_fencer: None,
            ids: 0,
            unsent: 0,
            direction: None,
        };
        WORLD.get_or_init(|| Self {
            scene: Mutex::new(scene),
            peers,
            layout,
        })
    }

    /// Whether a test decides what happens, so that no operator and no supervisor is simulated.
    pub(crate) fn is_directed(&self) -> bool {
        self.scene().direction.is_some()
    }

    /// All peers.
    pub(crate) fn peers(&self) -> &[Peer] {
        &self.peers
    }

    /// Returns a new ID for an inner packet of a flow.
    pub(crate) fn next_id(&self, flow: u32) -> u64 {
        let mut scene = self.scene();
        scene.ids += 1;
        u64::from(flow) << 32 | u64::from(scene.ids)
    }

    /// All members and peers that have started, with their processes.
    pub(crate) fn running(&self) -> Vec<(Arc<RunningMember>, Pid)> {
        let scene = self.scene();
        let of = |h: &Host| Some((h.member.clone()?, h.process?));
        scene.hosts.iter().filter_map(of).collect()
    }

    /// Cancels pending scripted actions, except periodic ones, starts and membership changes.
    pub(crate) fn cancel_faults(&self) {
        let mut scene = self.scene();
        scene.events.retain(|_, event| match event {
            Event::Act(act) => {
                matches!(
                    act,
                    Act::Start(_)
                        | Act::Traffic(_)
                        | Act::Look
                        | Act::Join { .. }
                        | Act::Remove(_)
                        | Act::Resist { .. }
                )
            }
            _ => true,
        });
    }

    /// Marks leaving hosts as gone once no member lists them, so that they are not restarted.
    pub(crate) fn gone(&self, there: &BTreeSet<String>) {
        let scene = &mut *self.scene();
        for host in &mut scene.hosts {
            let left = host.part == HostMembership::Leaving && !there.contains(&host.name);
            if left {
                host.part = HostMembership::Gone;
                *scene.happened.entry("member removed").or_default() += 1;
            }
        }
    }

    /// Returns the leaving hosts without a recent removal request. Requests are retried because the
    /// member handling one may have died.
    pub(crate) fn to_remove(&self) -> Vec<HostId> {
        const AGAIN: u64 = 3 * conductor::SECOND;
        let now = conductor::now();
        let mut scene = self.scene();
        let hosts = scene.hosts.iter_mut().enumerate();
        let due = hosts.filter(|(_, h)| {
            h.part == HostMembership::Leaving && (h.asked == 0 || h.asked + AGAIN < now)
        });
        due.map(|(at, host)| {
            host.asked = now;
            at
        })
        .collect()
    }

    /// Locks the world's state. Do not wake anything or block while holding the lock.
    pub(crate) fn scene(&self) -> MutexGuard<'_, WorldState> {
        self.scene.lock()
    }

    /// Schedules an event.
    pub(crate) fn schedule(&self, at: u64, event: Event) {
        let mut scene = self.scene();
        scene.count += 1;
        let place = (at, scene.count);
        scene.events.insert(place, event);
        drop(scene);
        conductor::wake_world(at);
    }

    /// Runs the simulation up to the time `until`.
    pub(crate) fn run_until(&self, until: u64) {
        loop {
            let now = conductor::now();
            let mut scene = self.scene();
            let next = scene.events.first_key_value().map(|(place, _)| place.0);
            if next.is_some_and(|at| at <= now) {
                let event = scene.events.pop_first().map(|(_, event)| event);
                drop(scene);
                if let Some(event) = event {
                    self.happen(event);
                }
                continue;
            }
            drop(scene);
            if now >= until {
                return;
            }
            conductor::sleep_until(next.unwrap_or(until).min(until));
        }
    }

    fn happen(&self, event: Event) {
        match event {
            Event::Part(connection, side) => connection.arrive(side, self),
            Event::Arrival(datagram) => self.arrive(datagram),
            Event::Late(datagram) => self.leave(datagram, true),
            Event::Death(host, proof) => fencer::start(self, host, proof),
            Event::Act(act) => act.perform(self),
        }
    }

    /// Whether a path works between two members. A stream needs both directions.
    pub(crate) fn connects(&self, one: HostId, other: HostId, path: usize) -> bool {
        let cuts = &self.scene().cuts;
        !cuts.is_cut(one, other) && !cuts.is_cut(other, one) && cuts.path != Some(path)
    }

    /// Whether a path delivers the bytes of a stream for a moment, although no acknowledgement
    /// returns. Only directed runs tell that from a cut in both directions.
    pub(crate) fn delivers_one_way(&self, from: HostId, to: HostId, path: usize) -> bool {
        let scene = self.scene();
        scene.direction.is_some() && !scene.cuts.is_cut(from, to) && scene.cuts.path != Some(path)
    }

    /// Whether the process's machine was powered off while it ran, so that no kernel responds for
    /// it.
    pub(crate) fn is_off(&self, (host, process): (HostId, Pid)) -> bool {
        self.scene().hosts[host].off.contains(&process)
    }

    /// Returns a random delay for bytes between members.
    pub(crate) fn member_delay(&self, from: HostId, to: HostId) -> u64 {
        let mut scene = self.scene();
        let usual = scene.random.range(80 * MICRO, 400 * MICRO) + self.layout.delay(from, to);
        let late = scene.network_conditions.late;
        if late != 0 && scene.random.one_in(late) {
            let longest = scene.network_conditions.delay.max(MICRO);
            return usual + scene.random.below(longest);
        }
        usual
    }

    /// Returns the host and the path of a cluster address.
    pub(crate) fn listener(&self, address: &str) -> Option<(HostId, usize)> {
        let path = |host: &Host| host.listens.iter().position(|own| own == address);
        let scene = self.scene();
        (0..)
            .zip(&scene.hosts)
            .find_map(|(at, host)| Some((at, path(host)?)))
    }

    /// Returns the process that accepts connections on a host.
    pub(crate) fn door_of(&self, host: HostId) -> Option<(Pid, Arc<AcceptQueue>)> {
        let host = &self.scene().hosts[host];
        host.process.zip(host.door.clone())
    }

    /// Registers a new connection.
    pub(crate) fn connected(&self, connection: &Arc<Connection>) {
        let mut scene = self.scene();
        scene.connections.retain(|c| !c.is_over());
        scene.connections.push(Arc::clone(connection));
    }

    /// The connections of a process.
    pub(crate) fn connections_of(&self, process: Pid) -> Vec<Arc<Connection>> {
        let scene = self.scene();
        let own = scene.connections.iter().filter(|c| c.concerns(process));
        own.cloned().collect()
    }

    /// Counts an event.
    pub(crate) fn count(&self, what: &'static str) {
        *self.scene().happened.entry(what).or_default() += 1;
    }

    /// Sends a datagram from the current process.
    pub(crate) fn send(&self, datagram: Datagram) {
        let process = conductor::process();
        let mut scene = self.scene();
        let scene_ = &mut *scene;
        let host = &mut scene_.hosts[datagram.host];
        let dies = host.deadly_send.as_mut().is_some_and(|d| {
            d.left = d.left.saturating_sub(1);
            d.left == 0
        });
        let deadly = if dies { host.deadly_send.take() } else { None };
        let member = host.member.clone();
        drop(scene);
        if deadly.is_some_and(|d| d.before) {
            self.died_of(datagram.host, "before it sends");
        }
        if datagram.esp.is_none()
            && let Some(member) = &member
        {
            let is_watching = self.scene().claims.is_watching(datagram.host);
            let holds_over = is_watching
                || member.health.has_failed()
                || !*member.coordinator.can_commit().borrow();
            let is_overdue = self.scene().checks.requests.is_overdue(&datagram.bytes);
            if (holds_over || is_overdue)
                && member
                    .replica
                    .read(|state| checks::changes_nothing(state, &datagram.bytes))
            {
                self.scene().checks.except(&datagram.bytes);
            }
            // Run this check first, so that it is the one reported if a message violates several
            // invariants.
            let known = {
                let mut scene = self.scene();
                if scene.lets_through(&datagram) {
                    scene.checks.ike(&datagram.bytes, datagram.remote.ip());
                }
                scene.checks.was_committed(&datagram.bytes)
            };
            member
                .replica
                .read(|state| tokens::check(state, &datagram.bytes));
            if !known {
                let look = |state: &_| checks::committed(state, &datagram.bytes, process);
                member.replica.read(look);
                self.scene().checks.is_committed(&datagram.bytes);
            }
        }
        // A member's objects must not be dropped from outside it.
        conductor::leak_foreign(member);
        self.leave(datagram.clone(), false);
        if deadly.is_some() {
            self.died_of(datagram.host, "after it has sent");
        }
    }

    fn died_of(&self, host: HostId, what: &str) {
        say!("{} dies {what}", self.scene().hosts[host].name);
        self.count("death at a datagram");
        let again = self.scene().random.range(300, 2500) * conductor::MILLI;
        self.schedule(conductor::now() + again, Event::Act(Act::Start(host)));
        Host::kill(self, host, false);
    }

    /// Puts a datagram on the network if the sender's kernel allows it. It is `late` if its process
    /// sent it before a pause.
    pub(crate) fn leave(&self, datagram: Datagram, late: bool) {
        let mut scene = self.scene();
        let scene_ = &mut *scene;
        let from = datagram.local.ip();
        if !scene_.lets_through(&datagram) {
            scene_.silenced += 1;
            if let (false, Some(process)) = (late, scene_.hosts[datagram.host].process) {
                scene_.checks.silenced(process, from);
            }
            return;
        }
        scene_.hosts[datagram.host].last_sent = conductor::now();
        let network_conditions = scene_.network_conditions;
        let arrivals = network_conditions.arrivals(&mut scene_.random);
        if let Some(esp) = &datagram.esp {
            scene_.checks.esp(esp, datagram.host);
            scene_.carried(datagram.host, esp);
            scene_.ledger.sent(esp, arrivals.len());
        } else if let Ok(header) = Header::parse(&datagram.bytes)
            && header.exchange == ExchangeType::IKE_SA_INIT
            && header.responder_spi != 0
        {
            let responder = scene_.responders.entry(header.responder_spi);
            responder.or_insert(datagram.host);
        }
        let copies = tokens::misdirected(&datagram, scene_.taken.keys().copied());
        drop(scene);
        // The switch of a shared address cannot tell the late packets of a lost gateway.
        if let Some(esp) = datagram.esp.filter(|_| from == SHARED && !late) {
            relaying::check_sender(self, &esp, datagram.host);
        }
        for copy in copies {
            self.schedule(conductor::now() + MICRO, Event::Arrival(copy));
        }
        for delay in arrivals {
            self.schedule(conductor::now() + delay, Event::Arrival(datagram.clone()));
        }
    }

    /// The host to which the network delivers a datagram.
    fn destination(&self, datagram: &Datagram) -> Option<HostId> {
        let from = datagram.local.ip();
        let to = datagram.remote.ip();
        let scene = &mut *self.scene();
        if let Some(peer) = self.peers.iter().find(|peer| to == peer.address) {
            return Some(scene.members + peer.host);
        }
        let kind = datagram.esp.map_or(Kind::Ike, |_| Kind::Esp);
        let is_gateway = scene.hosts.iter().any(|host| host.guarded.contains(&to));
        is_gateway.then(|| routing::route(scene, kind, to, from))?
    }

    fn arrive(&self, datagram: Datagram) {
        let Some(at) = self.destination(&datagram) else {
            return;
        };
        let mut scene = self.scene();
        let is_connected = |host| scene.cuts.ports.is_connected(host, Side::Outer);
        let is_cut = scene.cuts.is_cut(datagram.host, at)
            || !(is_connected(datagram.host) && is_connected(at));
        if is_cut || scene.resistance.ignores(at, &datagram) {
            return;
        }
        if let Some(esp) = datagram.esp
            && scene.edges.get(&esp.key) < Some(&esp.sequence)
        {
            scene.edges.insert(esp.key, esp.sequence);
            scene.last_sender.insert(at, datagram.host);
        }
        let host = &scene.hosts[at];
        let (Some(plane), Some(process)) = (host.plane.clone(), host.process) else {
            return;
        };
        drop(scene);
        match conductor::paused_until(process) {
            // The datagram waits in a kernel buffer.
            Some(until) => self.schedule(until, Event::Arrival(datagram)),
            None => plane.receive(datagram),
        }
        conductor::leak_foreign(plane);
    }

    /// Records a reservation given to a data plane.
    pub(crate) fn reserved(&self, host: HostId, key: u64, range: &Range<u64>) {
        self.scene().checks.reserved(host, key, range);
    }

    /// Records the delivery of an inner packet, whose ESP packet has visited this many hosts.
    pub(crate) fn delivered(&self, host: HostId, esp: Esp, visits: u8) {
        let mut scene = self.scene();
        scene.carried(host, &esp);
        // A peer may accept a packet again after a restart, which directed runs do not excuse.
        let is_checked = scene.hosts[host].is_member || scene.direction.is_some();
        scene.ledger.accepted(&esp, visits, is_checked);
        if !scene.cuts.ports.is_connected(host, Side::Inner) {
            return;
        }
        if let Some(direction) = &mut scene.direction {
            direction.deliveries.push((conductor::now(), esp));
        }
        scene.delivered.insert(esp.flow(), conductor::now());
    }

    /// Records that a host gained or released a virtual address.
    pub(crate) fn assigned(&self, host: HostId, address: IpAddr, has: bool) {
        let mut scene = self.scene();
        if has {
            scene.assigned.insert(host, address);
        } else if scene.assigned.get(&host) == Some(&address) {
            scene.assigned.remove(&host);
        }
    }

    /// The address of a peer.
    pub(crate) fn address_of(&self, host: HostId) -> Option<IpAddr> {
        self.scene().hosts[host].address
    }

    /// Lets a host send from each address for the given duration.
    pub(crate) fn allow(&self, host: HostId, changes: &[(IpAddr, Duration)]) {
        let process = conductor::process();
        let mut scene = self.scene();
        for (address, left) in changes {
            let left = u64::try_from(left.as_nanos()).unwrap_or(u64::MAX);
            let until = conductor::now().saturating_add(conductor::real_span(process, left));
            scene.hosts[host].guarded.insert(*address);
            scene.claims.open(*address, host, until);
        }
    }
}
