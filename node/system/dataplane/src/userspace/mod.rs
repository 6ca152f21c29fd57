//! The data plane in user space: a TUN device, sockets, and two threads per worker between them.
//!
//! [`tx`] carries packets from the device to peers, [`rx`] from peers to the device, and [`tcp`]
//! has the connections of RFC 9329. All of them work on the state in [`context`]. A saturated
//! thread gets helpers from [`load`].

mod batch_gate;
pub(crate) mod child;
mod context;
mod devices;
mod direction;
mod early;
mod fast_path;
mod iptfs;
mod load;
mod mailbox;
mod path;
mod per_cpu;
mod pipeline;
mod reserve;
mod rx;
mod sender_lock;
mod standby;
mod steering;
mod tables;
mod tcp;
mod too_big;
mod tun;
mod tx;
mod virtio;
mod watchdog;
mod wesp;

pub use fast_path::FastPathPrograms;
pub use load::MAX_HELPERS;

use self::{
    batch_gate::BatchGate,
    context::PlaneContext,
    devices::Devices,
    direction::ThreadRole,
    fast_path::{FastPath, FastPathWatch},
    load::Loads,
    mailbox::Mailbox,
    path::PathMtuCache,
    rx::RxWorker,
    sender_lock::Waiters,
    steering::Steering,
    tables::SaTables,
    tcp::{TcpConnections, TcpEndpoints},
    too_big::TooBigSockets,
    tun::Tun,
    tx::{Pacer, PacerCommand, TxWorker},
};
use crate::{
    Capabilities, Capture, CaptureFilter, ChildSa, ChildStats, DataPlane, DatagramKind, Directory,
    DropReason, Encryption, FastPathObstacles, FastPathStatus, HeldPacket, Hold, HoldScope,
    MAX_WORKERS, OuterDatagram, OuterEndpoints, PlaneConfig, PlaneError, PlaneEvent, StandbyPlane,
    Totals, Via,
    contract::{ranges, refused},
    counters::{IkeCounters, PlaneEventSender, ShardedCounters},
    hold::{HoldBudget, Holds, Inbox},
    marks,
    sockets::{EspHandler, KEEPALIVE, Sockets},
    stop::Stop,
    tap::MaybeTapped,
};
use evergate_catalog::log;
use evergate_esp::ReplayWindow;
use evergate_host::{
    Exemptions, HostError,
    guard::{Guard, GuardRules},
    interfaces::InterfaceSpec,
    netlink::Netlink,
    protection::{ProtectedPrefix, Restored, RouteProtection},
    rule_set::RuleChange,
};
use evergate_model::{Endpoints, Mark, Mode, TcpEnd, Transport, rights::Rights};
use evergate_sync::Mutex;
use evergate_tasks::Task;
use ipnet::IpNet;
use std::{
    io,
    net::{IpAddr, SocketAddr},
    ops::Range,
    sync::{Arc, atomic::Ordering},
    thread::JoinHandle,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

static ENCRYPTION: &[Encryption] = &[
    Encryption::AesGcm16 { key_bits: 256 },
    Encryption::AesGcm12 { key_bits: 256 },
    Encryption::AesGcm8 { key_bits: 256 },
    Encryption::AesCcm16 { key_bits: 256 },
    Encryption::AesCcm12 { key_bits: 256 },
    Encryption::AesCcm8 { key_bits: 256 },
    Encryption::ChaCha20Poly1305,
    Encryption::AesGcm16Iiv { key_bits: 256 },
    Encryption::AesCcm8Iiv { key_bits: 256 },
    Encryption::ChaCha20Poly1305Iiv,
    Encryption::AesCtr { key_bits: 256 },
    Encryption::AesCbc { key_bits: 256 },
    Encryption::AesGmac { key_bits: 256 },
];

/// The plane in user space: a TUN device and sockets.
///
/// If a protected prefix contains a peer's outer address, the outer interface's reverse path filter
/// must not be strict (`rp_filter` 0 or 2), because its lookups carry no mark. The operator must
/// set up forwarding between the protected network and the device.
pub struct Userspace {
    shared: Arc<PlaneContext>,
    protection: Mutex<RouteProtection>,
    guard: Mutex<Guard>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    watchdog: Mutex<watchdog::Watchdog>,
    /// Holds at most one command for each Child SA.
    pacer: std::sync::mpsc::Sender<PacerCommand>,
}

impl Userspace {
    /// Opens device and sockets and starts the threads, all in the network namespace of the calling
    /// thread. Needs `CAP_NET_ADMIN` and `CAP_NET_RAW` there. Protection that a former process left
    /// stays until [`DataPlane::protect`] replaces it.
    ///
    /// # Errors
    /// If a port is taken, the device exists already, or a capability is missing.
    pub fn start(
        config: PlaneConfig,
    ) -> Result<(Arc<Self>, mpsc::Receiver<PlaneEvent>), PlaneError> {
        let programs =
            FastPathPrograms::load(config.fast_path.len() + config.fast_path_inner.len());
        Self::start_with(config, Arc::new(programs))
    }

    /// Like [`Self::start`], with programs for the fast path that were loaded earlier.
    ///
    /// # Errors
    /// As [`Self::start`]. A fast path that the kernel refuses is no error, and shows in
    /// [`DataPlane::fast_path`].
    pub fn start_with(
        config: PlaneConfig,
        programs: Arc<FastPathPrograms>,
    ) -> Result<(Arc<Self>, mpsc::Receiver<PlaneEvent>), PlaneError> {
        let mut netlink = Netlink::open(&config.protection)?;
        netlink.add_rules()?;
        let workers = config.workers.clamp(1, MAX_WORKERS);
        let fast_path = FastPath::open(&config, workers);
        let fast_path = fast_path.map_err(|e| refused("prepare the fast path", e))?;
        let sockets = Sockets::open(&config, EspHandler::Ours, workers)?;
        let tcp = TcpConnections::open(&config)?;
        let too_big = TooBigSockets::open(config.protection.mark);
        let name = &config.protection.tun_name;
        let tun = Tun::create(name, workers)?;
        let device = netlink.bring_up(name, config.tun_mtu)?;
        let protection = RouteProtection::new(netlink, device, &config.protection)?;
        let guard = Guard::new(&config.protection.tun_name);
        let stop = Stop::new().map_err(|e| failed("create an eventfd", e))?;
        let mailboxes: io::Result<_> = (0..workers).map(|_| Mailbox::new()).collect();
        let (sender, receiver) = mpsc::channel(config.event_queue.max(1));
        let traffic = ShardedCounters::new(2 * workers + 2);
        let hold_budget = HoldBudget::new(Arc::clone(traffic.others()));
        let shared = Arc::new(PlaneContext {
            devices: Devices::open(&config, workers)?,
            loads: Arc::new(Loads::new(workers, config.always_spreads)),
            config,
            tun,
            fragments_out: Mutex::default(),
            fragments_in: Mutex::default(),
            sockets,
            tcp,
            traffic,
            workers,
            control: IkeCounters::default(),
            events: PlaneEventSender(sender),
            tables: SaTables::new(workers),
            mailboxes: mailboxes.map_err(|e| failed("create an eventfd", e))?,
            paths: PathMtuCache::default(),
            fast_path,
            early: Mutex::default(),
            directory: Directory::default(),
            too_big: too_big.map_err(|e| failed("open an ICMP socket", e))?,
            batch_gate: BatchGate::new(2 * workers + 2),
            taps: Arc::default(),
            waiters: Waiters::default(),
            clear: Inbox::new(Arc::clone(&hold_budget))?,
            outer: Inbox::new(Arc::clone(&hold_budget))?,
            hold_budget,
            needs_sweep: false.into(),
            started: Instant::now(),
            stop,
        });
        let (pacer, commands) = std::sync::mpsc::channel();
        let plane = Arc::new(Self {
            pacer,
            protection: Mutex::new(protection),
            guard: Mutex::new(guard),
            threads: Mutex::default(),
            watchdog: Mutex::default(),
            shared,
        });
        let tcp = tcp::TcpWorker::new(Arc::clone(&plane.shared));
        let tcp = tcp.map_err(|e| failed("wait for TCP connections", e))?;
        plane.spawn(ThreadRole::Tcp, 0, move || tcp.run())?;
        let pacer = Pacer::new(Arc::clone(&plane.shared));
        plane.spawn(ThreadRole::Pacer, 0, move || pacer.run(&commands))?;
        if plane.shared.fast_path.is_some() {
            let watch = FastPathWatch::open(Arc::clone(&plane.shared), programs);
            let watch = watch.map_err(|e| refused("watch for network changes", e))?;
            plane.spawn_named("evergate-xdp", move || watch.run())?;
        }
        for worker in 0..workers {
            let outbound = TxWorker::new(Arc::clone(&plane.shared), ThreadRole::Out, worker);
            plane.spawn(ThreadRole::Out, worker, move || outbound.run())?;
            let inbound = RxWorker::new(Arc::clone(&plane.shared), worker);
            plane.spawn(ThreadRole::In, worker, move || inbound.run())?;
        }
        Ok((plane, receiver))
    }

    fn spawn(
        &self,
        direction: ThreadRole,
        worker: usize,
        work: impl FnOnce() + Send + 'static,
    ) -> Result<(), PlaneError> {
        let slot = self.shared.slot(direction, worker);
        let name = match direction {
            ThreadRole::Out => format!("evergate-out{worker}"),
            ThreadRole::In => format!("evergate-in{worker}"),
            ThreadRole::Tcp => "evergate-tcp".to_owned(),
            ThreadRole::Pacer => "evergate-pacer".to_owned(),
        };
        self.spawn_named(&name, move || {
            ShardedCounters::choose(slot);
            work();
        })
    }

    fn spawn_named(
        &self,
        name: &str,
        work: impl FnOnce() + Send + 'static,
    ) -> Result<(), PlaneError> {
        let shared = Arc::clone(&self.shared);
        let task = Task::essential("data-plane").lasting_until(move || shared.stop.is_stopped());
        let thread = task.thread_name(name).spawn_thread(work);
        let thread = thread.map_err(|e| failed("start a thread", e))?;
        self.threads.lock().push(thread);
        Ok(())
    }

    /// Passes a change to the fast path, if there is one.
    fn tell_fast_path(&self, tell: impl FnOnce(&FastPath)) {
        if let Some(fast_path) = &self.shared.fast_path {
            tell(fast_path);
        }
    }

    /// Checks that this plane can do what a Child SA's marks and offload ask for.
    fn check(&self, child: &ChildSa) -> Result<(), PlaneError> {
        let ours = &self.shared.config.protection;
        let value = ours.mark;
        let mask = ours.mark_mask;
        marks::check(child.marks, Mark { value, mask })?;
        marks::check_offload(child.offload)
    }

    /// Notes the detour of a new Child SA whose IKE messages have taken one, so that the SA can
    /// move before it carries connections.
    fn expect_detour(&self, child: &ChildSa) {
        let outer = &child.outer;
        let directory = &self.shared.directory;
        if let Some(via) = directory
            .returns
            .via(Endpoints::udp(outer.local, outer.remote))
            && let Some(installed) = self.shared.tables.inbound(child.spi_in)
        {
            installed
                .via
                .store(Via::number(Some(via)), Ordering::Relaxed);
            directory.note_arrival(child.spi_in, Some(via));
        }
    }

    /// Logs a failure to apply a Child SA's source hint to the routes. The hint affects only the
    /// host's own packets, so the failure is not fatal.
    fn follow_hint(followed: Result<(), HostError>) {
        if let Err(error) = followed {
            log!(ChildRoutesFailed, %error, "cannot update the routes of Child SAs");
        }
    }
}

impl DataPlane for Userspace {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            name: "userspace",
            encryption: ENCRYPTION,
            esn: true,
            max_replay_window: u32::try_from(ReplayWindow::MAX_SIZE).unwrap_or(u32::MAX),
            udp_encapsulation: true,
            plain_esp: true,
            wesp: true,
            aliases: true,
            transport_mode: true,
            iptfs: true,
            tcp: true,
            marks: true,
            offload: false,
            holds_esp: true,
        }
    }

    fn cpus(&self) -> u16 {
        u16::try_from(self.shared.workers).unwrap_or(u16::MAX)
    }

    fn install(&self, child: ChildSa) -> Result<(), PlaneError> {
        self.check(&child)?;
        self.shared.devices.prepare(&Steering::of(&child))?;
        self.shared.tables.install(&child, Instant::now())?;
        if !child.defer_for.is_zero() {
            self.shared.request_sweep();
        }
        if matches!(child.mode, Mode::Iptfs(settings) if settings.is_paced()) {
            let paced = Arc::downgrade(&self.shared.tables.live(child.spi_in)?);
            // Sending fails only after the plane has stopped.
            let _ = self.pacer.send(PacerCommand::Pace(paced));
        }
        self.expect_detour(&child);
        // New packets now find the SA. Inject those that arrived early.
        let waited = self.shared.early().take(child.spi_in);
        self.feed(waited.into_iter().map(HeldPacket::Outer).collect());
        if let Some(source) = child.source_hint {
            self.set_source_hint(child.spi_in, source);
        }
        Ok(())
    }

    fn standby(&self) -> Option<&dyn StandbyPlane> {
        Some(self)
    }

    fn announce_spi(&self, spi_in: u32) {
        self.shared.early().announce_spi(spi_in, Instant::now());
    }

    fn set_rights(&self, changes: &[(u32, Option<Arc<Rights>>)]) {
        for (spi_in, rights) in changes {
            self.shared.tables.set_rights(*spi_in, rights.clone());
        }
    }

    fn set_outbound(&self, spi_in: u32, active: bool) -> Result<(), PlaneError> {
        self.shared.tables.set_outbound(spi_in, active)
    }

    fn move_child(&self, spi_in: u32, outer: OuterEndpoints) -> Result<(), PlaneError> {
        self.shared.tables.live(spi_in)?.move_to(outer);
        Ok(())
    }

    fn remove(&self, spi_in: u32, grace: Duration) -> Result<(), PlaneError> {
        let now = Instant::now();
        let until = now.checked_add(grace).unwrap_or(now);
        let removed = self.shared.tables.remove(spi_in, until)?;
        self.shared.tables.sweep(now);
        if !grace.is_zero() {
            self.shared.request_sweep();
        }
        self.shared.directory.note_arrival(spi_in, None);
        if let Some(child) = removed
            && let Some(&source) = child.source_hint.get()
        {
            let remote = ranges(&child.inbound.selectors().remote);
            Self::follow_hint(self.protection.lock().remove_hint(&remote, source));
        }
        Ok(())
    }

    fn extend(&self, spi_in: u32, range: Range<u64>) -> Result<(), PlaneError> {
        self.shared.tables.live(spi_in)?.extend(range)
    }

    fn skip(&self, spi_in: u32, count: u64) -> Result<(), PlaneError> {
        let child = self.shared.tables.live(spi_in)?;
        child.reserve.discarded(child.outbound.skip(count));
        Ok(())
    }

    fn raise_replay_edge(&self, spi_in: u32, edge: u64) -> Result<(), PlaneError> {
        let child = self.shared.tables.live(spi_in)?;
        child.inbound.resume_from(edge);
        child.activity.mark();
        Ok(())
    }

    fn stats(&self, spi_in: u32) -> Option<ChildStats> {
        let child = self.shared.tables.inbound(spi_in)?;
        Some(child.stats())
    }

    fn replay_edges(&self, spis: &[u32]) -> Vec<(u32, u64)> {
        self.shared.tables.replay_edges(spis)
    }

    fn has_stuck_thread(&self) -> bool {
        self.watchdog.lock().check(&self.shared)
    }

    fn totals(&self) -> Totals {
        let guarded = self.guard.lock().drops();
        let unprotected = self.protection.lock().unprotected_drops();
        let control = &self.shared.control;
        let traffic = self.shared.traffic.sum();
        Totals {
            ike_in: control.ike_in.get(),
            ike_out: control.ike_out.get(),
            keepalives_in: control.keepalives_in.get(),
            keepalives_out: control.keepalives_out.get(),
            preinstalled: self.shared.tables.preinstalled(),
            tcp_connections: self.shared.tcp.count(),
            drops: traffic.drops.and_filtered(guarded, unprotected),
            workers: self.shared.loads.totals(),
            ..traffic
        }
    }

    fn protect(&self, prefixes: Vec<ProtectedPrefix>) -> Result<(), PlaneError> {
        self.tell_fast_path(|fast_path| fast_path.protect(&prefixes));
        Ok(self.protection.lock().protect(&prefixes)?)
    }

    fn unprotect_all(&self) -> Result<(), PlaneError> {
        self.tell_fast_path(|fast_path| fast_path.protect(&[]));
        let interfaces = self.set_interfaces(&[]);
        self.protection.lock().unprotect_all()?;
        interfaces
    }

    fn protect_more(&self, prefixes: &[ProtectedPrefix]) -> Result<(), PlaneError> {
        self.tell_fast_path(|fast_path| fast_path.protect_more(prefixes));
        Ok(self.protection.lock().protect_more(prefixes)?)
    }

    fn unprotect(&self, prefixes: &[IpNet]) -> Result<(), PlaneError> {
        self.tell_fast_path(|fast_path| fast_path.unprotect(prefixes));
        Ok(self.protection.lock().unprotect(prefixes)?)
    }

    fn change_rules(&self, change: &RuleChange) -> Result<(), PlaneError> {
        self.tell_fast_path(|fast_path| fast_path.change_rules(change));
        Ok(self.protection.lock().change_rules(change)?)
    }

    fn exempt(&self, exemptions: &Exemptions) {
        self.protection.lock().exempt(exemptions);
    }

    fn guard(&self, rules: &GuardRules) {
        self.tell_fast_path(|fast_path| fast_path.guard(rules));
        self.guard.lock().set(rules);
    }

    fn restrict_fast_path(&self, obstacles: FastPathObstacles) {
        self.tell_fast_path(|fast_path| fast_path.restrict(obstacles));
    }

    fn fast_path(&self) -> Vec<FastPathStatus> {
        let fast_path = self.shared.fast_path.as_ref();
        fast_path.map(FastPath::status).unwrap_or_default()
    }

    fn set_interfaces(&self, interfaces: &[InterfaceSpec]) -> Result<(), PlaneError> {
        self.guard.lock().set_interfaces(interfaces);
        self.protection.lock().set_interfaces(interfaces);
        Ok(self.shared.devices.set_interfaces(interfaces)?)
    }

    fn restore(&self) -> Restored {
        let restored = self.protection.lock().restore();
        let restored = restored.and(self.guard.lock().restore());
        restored.and(self.shared.devices.restore())
    }

    fn needs_restore(&self) -> bool {
        self.shared.devices.needs_restore()
            || self.protection.lock().is_incomplete()
            || self.guard.lock().is_incomplete()
    }

    fn check_tables(&self) -> bool {
        self.protection.lock().is_leak_filter_gone() || self.guard.lock().is_gone()
    }

    fn leak_filter_failure(&self) -> Option<String> {
        let leak_filter_failure = self.protection.lock().leak_filter_failure();
        leak_filter_failure.or_else(|| self.guard.lock().failure())
    }

    fn port(&self) -> u32 {
        self.protection.lock().port()
    }

    fn assign_address(&self, address: IpAddr) -> Result<(), PlaneError> {
        Ok(self.protection.lock().assign(address)?)
    }

    fn release_address(&self, address: IpAddr) -> Result<(), PlaneError> {
        Ok(self.protection.lock().release(address)?)
    }

    fn send_ike(&self, ends: Endpoints, message: &[u8]) -> Result<(), PlaneError> {
        let shared = &self.shared;
        let Endpoints {
            local,
            remote,
            transport,
        } = ends;
        let reply = || OuterDatagram::ike(ends, message.to_vec());
        let sent = match transport {
            _ if shared.directory.returns.send(ends, reply) => Ok(()),
            Transport::Udp => shared.sockets.send_ike(local, remote, message),
            Transport::Tcp(end) => {
                shared
                    .tcp
                    .send_ike(TcpEndpoints { local, remote }, end, message)
            }
        };
        sent.map_err(|e| failed(&format!("send IKE from {local} to {remote}"), e))?;
        shared.control.ike_out.add(1);
        let nat_port = shared.config.nat_port;
        let tapped = shared.taps.now();
        tapped.ike(true, (local, remote), nat_port, transport, message);
        Ok(())
    }

    fn claim(&self, owner: u64, local: SocketAddr, remote: SocketAddr, end: TcpEnd) {
        self.shared
            .tcp
            .claim(owner, TcpEndpoints { local, remote }, end);
    }

    fn release_claim(&self, owner: u64) {
        self.shared.tcp.release_claim(owner);
    }

    fn keepalive(&self, local: SocketAddr, remote: SocketAddr) -> Result<(), PlaneError> {
        let ends = Endpoints::udp(local, remote);
        let reply = || OuterDatagram::esp(ends, KEEPALIVE.to_vec());
        let sent = match self.shared.directory.returns.send(ends, reply) {
            true => Ok(()),
            false => self.shared.sockets.keepalive(local, remote),
        };
        sent.map_err(|e| failed(&format!("send keepalive from {local} to {remote}"), e))?;
        self.shared.control.keepalives_out.add(1);
        Ok(())
    }

    fn queue(&self) -> Arc<Hold> {
        Arc::new(Hold::new(Arc::clone(&self.shared.hold_budget)))
    }

    fn hold(&self, scope: &HoldScope, hold: &Arc<Hold>) {
        let insert = |holds: &mut Holds| holds.insert(scope, hold);
        self.shared.batch_gate.change(insert, || {});
        self.shared.tcp.finish_at(&scope.addresses);
    }

    fn unhold(&self, scope: &HoldScope, hold: &Arc<Hold>) {
        let remove = |holds: &mut Holds| holds.remove(scope, hold);
        self.shared.batch_gate.change(remove, || {});
    }

    fn resume(&self, scope: &HoldScope, hold: &Arc<Hold>) {
        let remove = |holds: &mut Holds| holds.remove(scope, hold);
        // The threads drain the inboxes first when they resume.
        let feed = || self.feed(hold.take(usize::MAX));
        self.shared.batch_gate.change(remove, feed);
    }

    fn feed(&self, packets: Vec<HeldPacket>) {
        let is_outer = |packet: &HeldPacket| matches!(packet, HeldPacket::Outer(_));
        let (outer, clear): (Vec<_>, Vec<_>) = packets.into_iter().partition(is_outer);
        self.shared.clear.extend(clear);
        self.shared.outer.extend(outer);
    }

    fn directory(&self) -> Option<&Directory> {
        Some(&self.shared.directory)
    }

    fn send_reply(&self, datagram: &OuterDatagram) {
        let PlaneContext { sockets, tcp, .. } = &*self.shared;
        let local = datagram.local;
        let remote = datagram.remote;
        let bytes = &datagram.bytes[..];
        let ends = TcpEndpoints { local, remote };
        let is_sent = match datagram.kind {
            DatagramKind::Ike => sockets.send_ike(local, remote, bytes).is_ok(),
            DatagramKind::EspInUdp => sockets.send_at_nat_port(local, remote, bytes).is_ok(),
            // Only an existing connection is used.
            DatagramKind::IkeInTcp(_) => tcp.send_ike(ends, TcpEnd::Responder, bytes).is_ok(),
            DatagramKind::EspInTcp(_) => {
                tcp.send_esp(ends, TcpEnd::Responder, [bytes].into_iter()) == Some(1)
            }
            DatagramKind::Esp | DatagramKind::Wesp => false,
        };
        if !is_sent {
            self.shared.traffic.dropped(DropReason::SendFailed);
        }
    }

    fn report_too_big(&self, local: IpAddr, message: &[u8]) {
        if let Err(error) = self.shared.too_big.inject(local, message) {
            tracing::debug!(%local, %error, "cannot report a path MTU to the kernel");
        }
    }

    fn lost_in_handover(&self, packets: usize) {
        for _ in 0..packets {
            self.shared.traffic.dropped(DropReason::HandoverFailed);
        }
    }

    fn source_to(&self, from: Option<IpAddr>, to: IpAddr) -> Option<IpAddr> {
        self.shared.sockets.source_to(from, to).ok()
    }

    fn capture(&self, subjects: CaptureFilter, snaplen: usize) -> Result<Capture, PlaneError> {
        self.shared.taps.start(subjects, snaplen)
    }

    fn shutdown(&self) {
        self.stop_threads();
        self.guard.lock().remove();
    }
}

impl Userspace {
    fn stop_threads(&self) {
        if let Err(error) = self.shared.stop.stop() {
            log!(PlaneStopFailed, %error, "cannot stop the threads of the data plane");
            return;
        }
        // Sending fails if the pacer has stopped already.
        let _ = self.pacer.send(PacerCommand::Stop);
        for thread in self.threads.lock().drain(..) {
            if thread.join().is_err() {
                log!(PlaneThreadFailed, "a thread of the data plane had panicked");
            }
        }
    }
}

impl Drop for Userspace {
    /// Leaves the filters in place, as a killed process does.
    fn drop(&mut self) {
        self.stop_threads();
    }
}

fn failed(what: &str, source: io::Error) -> PlaneError {
    PlaneError::Io {
        what: what.to_owned(),
        source,
    }
}
