//! A host and its process: the real member code on a simulated machine.

use crate::{
    checks::violated,
    conductor::{self, MICRO, Pid},
    config::{self, TOKEN},
    holdover::{self, SimulatedDetector},
    links::SimulatedSensor,
    network::HostId,
    plane::Plane,
    script::Act,
    trace::{self, say},
    wire::{AcceptQueue, Wires},
    world::{CrashTrigger, Event, World, world},
};
use anyhow::Context;
use evergate_cluster::{
    Replica,
    raft::{Cluster, InterconnectSource},
};
use evergate_config::Config;
use evergate_dataplane::PlaneError;
use evergate_faults::Faults;
use evergate_gateway::operations::{self, RekeyKind};
use evergate_host::{HostError, Switch};
use evergate_ike::{
    policy::Policy,
    record::{AnyPhase, ChildState},
};
use evergate_interconnect::{FenceProof, TlsCredentials};
use evergate_member::{
    arbiter, failure,
    machine::{self, AddressControl, AddressManager, ConflictDetector, Machine},
    running::RunningMember,
    start::start_on,
    uplinks::LinkSensor,
};
use evergate_model::GatewayId;
use evergate_ownership::election::MAX_VOTERS;
use evergate_store::{ClusterKey, Disk, Storage, WritePhase};
use std::{
    collections::BTreeSet,
    io::Write,
    net::IpAddr,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// A host's membership status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostMembership {
    /// Not yet a member, and not started.
    Absent,
    /// A member or a peer.
    In,
    /// Being removed or replaced.
    Leaving,
    /// No longer a member.
    Gone,
}

/// A command for a process.
pub(crate) enum Order {
    /// Shut down gracefully.
    Stop,
    /// Move a gateway to a member.
    Move(GatewayId, String),
    /// Add a host as a member, optionally replacing another.
    Add(HostId, Option<HostId>),
    /// Remove a member.
    Remove(HostId),
    /// Terminate the IKE SAs of an identity.
    Terminate(String),
    /// Rekey an IKE SA.
    RekeyIke,
    /// Rekey a Child SA.
    RekeyChild,
}

/// A host, and the process on it.
pub(crate) struct Host {
    pub(crate) name: String,
    /// Whether the host is a cluster member rather than a peer.
    pub(crate) is_member: bool,
    pub(crate) is_arbiter: bool,
    /// An arbiter's view of the cluster, once it has started.
    pub(crate) arbiter: Option<Cluster>,
    /// Its address, if it is a peer.
    pub(crate) address: Option<IpAddr>,
    /// Its cluster listen addresses, one on each path.
    pub(crate) listens: Vec<String>,
    pub(crate) text: String,
    pub(crate) directory: PathBuf,
    pub(crate) credentials: Option<TlsCredentials>,
    pub(crate) disk: Disk,
    /// Clock drift in parts per million.
    pub(crate) ppm: i64,
    /// Nanoseconds by which the wall clock of each new process is ahead.
    pub(crate) clock_ahead: i64,
    /// See [`Faults::misses_policy`].
    pub(crate) misses_policy: bool,
    /// Whether the machine is powered off.
    pub(crate) is_off: bool,
    /// The time of its last datagram that reached the network.
    pub(crate) last_sent: u64,
    pub(crate) part: HostMembership,
    /// Time of the last request to remove it; zero if there was none.
    pub(crate) asked: u64,
    pub(crate) process: Option<Pid>,
    pub(crate) plane: Option<Arc<Plane>>,
    pub(crate) door: Option<Arc<AcceptQueue>>,
    /// The member, once it has started.
    pub(crate) member: Option<Arc<RunningMember>>,
    pub(crate) orders: Option<mpsc::UnboundedSender<Order>>,
    /// Processes that died because the machine was powered off.
    pub(crate) off: BTreeSet<Pid>,
    /// Addresses guarded by the dead-man switch.
    pub(crate) guarded: BTreeSet<IpAddr>,
    /// The proof that the process has left to its fencer.
    pub(crate) fence_order: Option<FenceProof>,
    /// Whether the fencer of a dead process has the switch, which the next process waits for.
    pub(crate) is_switch_held: bool,
    pub(crate) deadly_send: Option<CrashTrigger>,
    pub(crate) deadly_append: Option<CrashTrigger>,
    /// Whether its disk has lost data, which the next start must detect.
    pub(crate) damaged: bool,
    /// Additional disk latency in nanoseconds.
    pub(crate) disk_delay: u64,
    /// The time until which its disk completes no write.
    pub(crate) disk_hangs_until: u64,
    /// The time until which a process that has failed waits for room on its disk.
    pub(crate) disk_full_until: u64,
}

impl Host {
    /// Starts a process on a host, unless there is one.
    pub(crate) fn start(world: &World, host: HostId) {
        let mut scene = world.scene();
        let this = &mut scene.hosts[host];
        if this.process.is_some()
            || matches!(this.part, HostMembership::Absent | HostMembership::Gone)
        {
            return;
        }
        let process = conductor::new_process();
        conductor::drift(process, this.ppm);
        conductor::jump(process, this.clock_ahead);
        this.is_off = false;
        this.process = Some(process);
        this.door = Some(Arc::default());
        this.disk.repair();
        let (orders, received) = mpsc::unbounded_channel();
        this.orders = Some(orders);
        let machine = SimulatedMachine {
            host,
            process,
            door: this.door.clone().unwrap_or_default(),
            disk: this.disk.clone(),
            credentials: this.credentials.clone(),
            address: this.address,
            proof: OnceLock::new(),
        };
        let text = this.text.clone();
        let directory = this.directory.clone();
        let name = this.name.clone();
        let text = match world.layout.changes_lease {
            true => config::with_any_lease(&text, &mut scene.random),
            false => text,
        };
        drop(scene);
        trace::name(process, &name);
        say!("{name} starts");
        conductor::spawn(process, name, move || {
            live(&machine, &text, &directory, received)
        });
    }

    /// Starts a process with a member's configuration and certificate, on an empty disk and at an
    /// address that no member knows.
    pub(crate) fn start_clone(world: &World, host: HostId) -> Pid {
        let process = conductor::new_process();
        let scene = world.scene();
        let this = &scene.hosts[host];
        let machine = SimulatedMachine {
            host,
            process,
            door: Arc::default(),
            disk: Disk::new(),
            credentials: this.credentials.clone(),
            address: None,
            proof: OnceLock::new(),
        };
        let text = this.text.clone();
        let directory = this.directory.clone();
        drop(scene);
        trace::name(process, "clone");
        conductor::spawn(process, "clone".to_owned(), move || {
            runtime().block_on(async {
                let _started = start(&machine, &parse(&text, &directory)).await;
                std::future::pending().await
            })
        });
        process
    }

    /// Ends the process of a host, or the whole machine. Does not return if it is the caller's own.
    pub(crate) fn kill(world: &World, host: HostId, machine: bool) {
        let mut scene = world.scene();
        let this = &mut scene.hosts[host];
        let Some(process) = this.process.take() else {
            return;
        };
        // Never touch a dead process's objects again: its locks may be held forever.
        conductor::leak_foreign((
            this.plane.take(),
            this.door.take(),
            this.member.take(),
            this.arbiter.take(),
            this.orders.take(),
        ));
        (this.deadly_send, this.deadly_append) = (None, None);
        let fence_order = this.fence_order.take().filter(|_| !machine);
        this.is_switch_held |= fence_order.is_some();
        if machine {
            this.is_off = true;
            this.off.insert(process);
            scene.taken.retain(|_, at| *at != host);
            scene.taken_inside.retain(|_, at| *at != host);
        }
        scene.claims.died(host, machine);
        drop(scene);
        if let Some(proof) = fence_order {
            world.schedule(conductor::now(), Event::Death(host, proof));
        }
        end_process(world, process, machine);
    }
}

/// Ends a process. Its connections are closed, unless its `machine` dies too.
pub(crate) fn end_process(world: &World, process: Pid, machine: bool) {
    for connection in world.connections_of(process) {
        connection.died(process, !machine, world);
    }
    conductor::kill(process);
}

fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime")
}

fn parse(text: &str, directory: &Path) -> Config {
    evergate_config::parse(text, directory).unwrap_or_else(|problems| {
        trace::fatal(&evergate_config::render("configuration", &problems))
    })
}

/// A process that has started.
enum Started {
    Member(Arc<RunningMember>),
    Arbiter(Replica),
}

/// Starts an arbiter, or a member that serves requests from other members.
async fn start(machine: &SimulatedMachine, config: &Config) -> anyhow::Result<Started> {
    let mut faults = Faults::from_env()?;
    faults.misses_policy = world().scene().hosts[machine.host].misses_policy;
    if config.is_arbiter() {
        let interconnect = machine
            .interconnect()?
            .context("an arbiter has no interconnect")?;
        let replica = arbiter::start_on(config, machine.storage(), interconnect, &faults).await?;
        return Ok(Started::Arbiter(replica));
    }
    let key = ClusterKey::from_bytes([7; 32]);
    let member = start_on(config, key.into(), machine, &faults).await?;
    let api = world().scene().direction.as_ref().map(|d| d.api);
    match api {
        Some(serve) => serve(Arc::clone(&member)).await?,
        None => evergate_admin::answer_others(&member),
    }
    Ok(Started::Member(member))
}

/// Runs an arbiter until it fails or is stopped, which is the only order that it gets.
async fn arbitrate(host: HostId, replica: Replica, mut orders: mpsc::UnboundedReceiver<Order>) {
    world().scene().hosts[host].arbiter = Some(replica.cluster().clone());
    let mut failed = replica.failed();
    tokio::select! {
        _ = failed.wait_for(Option::is_some) => {}
        _ = orders.recv() => replica.close().await,
    }
    until_room(host).await;
}

/// Runs a member until it is stopped, or has failed and would exit.
async fn serve(
    host: HostId,
    member: Arc<RunningMember>,
    mut orders: mpsc::UnboundedReceiver<Order>,
) {
    world().scene().hosts[host].member = Some(Arc::clone(&member));
    let failing = async {
        member.health.failed().await;
        until_room(host).await;
        // An operator stops a member that was removed. In a directed run the test is the operator.
        if !member.replica.is_excluded() || world().is_directed() {
            failure::until_curable(&member).await;
        }
    };
    let obeying = async {
        while let Some(order) = orders.recv().await {
            let member = Arc::clone(&member);
            match order {
                Order::Stop => break,
                Order::Add(host, replaces) => tokio::spawn(add(member, host, replaces)),
                Order::Remove(host) => tokio::spawn(remove(member, host)),
                Order::Terminate(identity) => tokio::spawn(terminate(member, identity)),
                Order::RekeyIke => tokio::spawn(rekey(member, |_| RekeyKind::Rekey)),
                Order::RekeyChild => tokio::spawn(rekey(member, RekeyKind::Child)),
                Order::Move(gateway, to) => tokio::spawn(hand_over(member, gateway, to)),
            };
        }
    };
    tokio::select! {
        () = failing => say!("has failed, and exits"),
        () = obeying => member.stop().await,
    }
}

async fn until_room(host: HostId) {
    let until = world().scene().hosts[host].disk_full_until;
    tokio::time::sleep(Duration::from_nanos(until.saturating_sub(conductor::now()))).await;
}

async fn hand_over(member: Arc<RunningMember>, gateway: GatewayId, to: String) {
    if let Err(e) = member.coordinator.ask_to_move(gateway, &to).await {
        say!("cannot move gateway {}: {e}", gateway.0);
    }
}

/// The main function of a process.
fn live(
    machine: &SimulatedMachine,
    text: &str,
    directory: &Path,
    orders: mpsc::UnboundedReceiver<Order>,
) {
    let runtime = runtime();
    runtime.block_on(async {
        let started = start(machine, &parse(text, directory)).await;
        if started.is_ok() && world().scene().hosts[machine.host].damaged {
            violated("a damaged store is not gone on with", "it was");
        }
        match started {
            Ok(Started::Member(member)) => serve(machine.host, member, orders).await,
            Ok(Started::Arbiter(replica)) => arbitrate(machine.host, replica, orders).await,
            Err(e) => {
                say!("does not start: {e:#}");
                not_started(machine, &format!("{e:#}"));
            }
        }
    });
    // Restart the process, whatever made it exit.
    if !world().is_directed() {
        let again = world().scene().random.range(200, 1500) * conductor::MILLI;
        world().schedule(
            conductor::now() + again,
            Event::Act(Act::Start(machine.host)),
        );
    }
    Host::kill(world(), machine.host, false);
}

/// Handles a failed start as an operator would, by following the error message.
fn not_started(machine: &SimulatedMachine, why: &str) {
    let world = world();
    if world.is_directed() {
        return;
    }
    let mut scene = world.scene();
    let host = &mut scene.hosts[machine.host];
    if host.damaged {
        if !why.contains("move the directory away") {
            drop(scene);
            violated("a damaged store is not gone on with", why);
        }
        host.damaged = false;
        host.disk.wipe();
    } else if why.contains("token") && host.part == HostMembership::In {
        // Clocks that jump make tokens expire. A member that was removed is not invited again.
        host.part = HostMembership::Absent;
        let again = Act::Join {
            host: machine.host,
            replaces: None,
        };
        drop(scene);
        world.schedule(conductor::now() + conductor::SECOND, Event::Act(again));
    }
}

/// Adds a host to the cluster and starts it.
async fn add(member: Arc<RunningMember>, host: HostId, replaces: Option<HostId>) {
    let (name, address, directory, old) = {
        let scene = world().scene();
        let this = &scene.hosts[host];
        let old = replaces.map(|old| scene.hosts[old].name.clone());
        let directory = this.directory.clone();
        (this.name.clone(), this.listens.join(","), directory, old)
    };
    let is_learner = host >= MAX_VOTERS;
    let added =
        evergate_admin::add_member(&member, &name, &address, old.as_deref(), is_learner).await;
    match added {
        Ok(token) => write_token(&directory, &token),
        // An earlier attempt succeeded, but its response was lost.
        Err(e) if e.to_string().contains("member already") => {}
        Err(e) => {
            say!("{name} is not let in: {e}");
            let again = Act::Join { host, replaces };
            let at = conductor::now() + conductor::SECOND;
            return world().schedule(at, Event::Act(again));
        }
    }
    let mut scene = world().scene();
    if scene.hosts[host].part == HostMembership::Absent {
        scene.hosts[host].part = HostMembership::In;
        if let Some(old) = replaces {
            let old = &mut scene.hosts[old];
            (old.part, old.asked) = (HostMembership::Leaving, conductor::now());
        }
        let what = replaces.map_or("member added", |_| "member replaced");
        *scene.happened.entry(what).or_default() += 1;
    }
    drop(scene);
    world().schedule(conductor::now(), Event::Act(Act::Start(host)));
}

/// Puts a join token into a host's directory.
pub(crate) fn write_token(directory: &Path, token: &str) {
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let written = options
        .open(directory.join(TOKEN))
        .and_then(|mut f| f.write_all(token.as_bytes()));
    written.expect("the file of a token");
}

/// Requests a host's removal. Success is detected later from the member list.
async fn remove(member: Arc<RunningMember>, host: HostId) {
    let name = world().scene().hosts[host].name.clone();
    if let Err(e) = evergate_admin::remove_member(&member, &name).await {
        say!("{name} is not removed: {e}");
    }
}

/// Does what `ctl terminate --identity` does.
async fn terminate(member: Arc<RunningMember>, identity: String) {
    let spis = member.replica.read(|state| {
        let all = state.sas().filter_map(|record| record.phase.established());
        let selected = all.filter(|e| e.remote_id.to_string() == identity);
        let children = selected.flat_map(|e| &e.children);
        children.flat_map(|c| [c.spi_in, c.spi_out]).collect()
    });
    match evergate_admin::terminate_identity(&member, &identity).await {
        Ok(()) => {
            world().scene().resistance.confirm(spis);
            world().count("termination");
        }
        Err(e) => say!("{identity} is not terminated: {e}"),
    }
}

/// Rekeys the first live Child SA or its IKE SA, as `kind` of that Child SA's SPI says.
async fn rekey(member: Arc<RunningMember>, kind: fn(u32) -> RekeyKind) {
    let found = member.replica.read(|state| {
        state.sas().find_map(|record| {
            let mut children = record.children().iter();
            let live = children.find(|child| child.state == ChildState::Live)?;
            Some((record.gateway, record.id, live.spi_in))
        })
    });
    if let Some((gateway, sa, spi)) = found
        && let Some(service) = member.gateways.get(gateway)
        && operations::renew(&service, sa, kind(spi)).await.is_ok()
    {
        world().count("rekey in resistance");
    }
}

/// The machine of a process.
struct SimulatedMachine {
    host: HostId,
    process: Pid,
    door: Arc<AcceptQueue>,
    disk: Disk,
    credentials: Option<TlsCredentials>,
    address: Option<IpAddr>,
    proof: OnceLock<FenceProof>,
}

impl Machine for SimulatedMachine {
    fn storage(&self) -> Storage {
        let host = self.host;
        self.disk
            .watch(Arc::new(move |moment| disk_works(host, moment)));
        Storage::Memory(self.disk.clone())
    }

    fn interconnect(&self) -> anyhow::Result<Option<(InterconnectSource, TlsCredentials)>> {
        let wires = Wires {
            host: self.host,
            process: self.process,
            door: Arc::clone(&self.door),
        };
        let source = |credentials| (InterconnectSource::Other(Arc::new(wires)), credentials);
        Ok(self.credentials.clone().map(source))
    }

    fn keep_fence_proof(&self, proof: FenceProof) {
        self.proof.get_or_init(|| proof);
    }

    fn plane(&self) -> Result<machine::Plane, PlaneError> {
        let (events, received) = mpsc::channel(4096);
        let plane = Arc::new(Plane::new(self.host, self.process, events));
        world().scene().hosts[self.host].plane = Some(Arc::clone(&plane));
        Ok((plane, received))
    }

    fn addresses(&self) -> Vec<IpAddr> {
        if let Some(address) = self.address {
            return config::addresses_of_peer(address);
        }
        let members = world().scene().members;
        let crowd = world().peers().iter();
        let own = crowd.filter(|peer| members + peer.host == self.host);
        own.map(|peer| peer.address.into()).collect()
    }

    fn link_sensor(&self) -> std::io::Result<Box<dyn LinkSensor>> {
        let faults = Faults::from_env().expect("the faults of the members");
        Ok(faults.sensor(Box::new(SimulatedSensor::new(self.host))))
    }

    fn conflict_detector(&self) -> Option<Box<dyn ConflictDetector>> {
        let faults = Faults::from_env().expect("the faults of the members");
        faults.detector(Box::new(SimulatedDetector(self.host)))
    }

    fn address_control(&self, policy: &Policy, alone: bool) -> anyhow::Result<AddressControl> {
        // A sole founder has addresses that will move.
        let alone = alone && policy.gateways.is_empty();
        while world().scene().hosts[self.host].is_switch_held {
            conductor::sleep_until(conductor::now() + 10 * conductor::MILLI);
        }
        world().scene().hosts[self.host].fence_order = self.proof.get().filter(|_| !alone).cloned();
        let switch = SimulatedSwitch(self.host);
        let all: Vec<IpAddr> = policy
            .gateways
            .iter()
            .flat_map(|g| outer(policy, g.id))
            .collect();
        // Clear what a previous process left behind, so that all addresses are blocked.
        let silent: Vec<_> = all.iter().map(|a| (*a, Duration::ZERO)).collect();
        world().allow(self.host, &silent);
        world().scene().routing.holders.remove(&self.host);
        let switch = (!alone).then(|| Box::new(switch) as Box<dyn Switch>);
        Ok((Box::new(SimulatedFront(self.host)), switch))
    }
}

/// Delays a disk write, and kills the host if a crash is due at this write.
fn disk_works(host: HostId, moment: WritePhase) {
    let world = world();
    let mut scene = world.scene();
    let usual = scene.random.range(20 * MICRO, 300 * MICRO);
    let before = moment == WritePhase::Before;
    let this = &scene.hosts[host];
    let sync = if before && this.is_member {
        world.layout.sync
    } else {
        0
    };
    let done = (conductor::now() + usual + sync + this.disk_delay).max(this.disk_hangs_until);
    let deadly = &mut scene.hosts[host].deadly_append;
    let dies = match deadly {
        Some(d) if d.before == before => {
            d.left = d.left.saturating_sub(1);
            d.left == 0
        }
        _ => false,
    };
    drop(scene);
    conductor::sleep_until(done);
    if dies {
        let what = if before { "before" } else { "after" };
        world.count("death at a write");
        say!(
            "{} dies {what} it has written",
            world.scene().hosts[host].name
        );
        let again = world.scene().random.range(300, 2500) * conductor::MILLI;
        world.schedule(conductor::now() + again, Event::Act(Act::Start(host)));
        let machine = world.scene().random.one_in(2);
        Host::kill(world, host, machine);
    }
}

fn outer(policy: &Policy, gateway: GatewayId) -> Vec<IpAddr> {
    let config = policy.gateways.iter().find(|g| g.id == gateway);
    let all = config
        .into_iter()
        .flat_map(|g| g.outer.iter().chain(&g.inner));
    all.map(ipnet::IpNet::addr).collect()
}

struct SimulatedFront(HostId);

impl AddressManager for SimulatedFront {
    fn take(&mut self, policy: &Policy, gateway: GatewayId, stop: &CancellationToken) {
        let addresses = outer(policy, gateway);
        let host = self.0;
        self.take_outer(policy, gateway);
        let again = async move {
            for _ in 0..5 {
                tokio::time::sleep(Duration::from_millis(150)).await;
                for address in &addresses {
                    holdover::announce(world(), host, *address);
                }
            }
        };
        let stop = stop.clone();
        tokio::spawn(async move { stop.run_until_cancelled(again).await });
    }

    fn take_outer(&mut self, policy: &Policy, gateway: GatewayId) {
        for address in outer(policy, gateway) {
            holdover::take(&mut world().scene(), address, self.0);
            holdover::announce(world(), self.0, address);
        }
    }

    fn share(&mut self, _: &Policy, held: BTreeSet<ipnet::IpNet>) {
        let holders = &mut world().scene().routing.holders;
        match held.is_empty() {
            true => holders.remove(&self.0),
            false => holders.insert(self.0),
        };
    }

    fn leave(&mut self, policy: &Policy, gateway: GatewayId) {
        for address in outer(policy, gateway) {
            world().scene().claims.leave(address, self.0);
        }
    }
}

struct SimulatedSwitch(HostId);

impl Switch for SimulatedSwitch {
    fn guard(&mut self, _: &[IpAddr]) -> Result<(), HostError> {
        Ok(())
    }

    fn refresh(&mut self, changes: &[(IpAddr, Duration)]) -> Result<(), HostError> {
        world().allow(self.0, changes);
        Ok(())
    }

    fn close(self: Box<Self>) {
        world().scene().hosts[self.0].fence_order = None;
    }
}
