//! The kernel plane, which configures the kernel's IPsec (`xfrm`) to carry the packets.
//!
//! Protected prefixes are routed to an XFRM interface, as the user-space plane routes them to its
//! TUN device. Everything that is ours in the kernel bears the interface's number (`if_id`): only
//! packets that are routed there meet our policies, and nothing else that uses the kernel's IPsec
//! is touched.
//!
//! - [`children`], [`child`]: the Child SAs and their states; [`half`]: their counters;
//!   [`offload`]: hardware offload; [`per_cpu`]: states for each CPU
//! - [`sequence`]: why a state uses no sequence number twice
//! - [`spd`], [`flows`], [`policies`], [`rules`], [`reqids`]: policies; [`gates`]: lease
//!   enforcement
//! - [`interface`]: the XFRM device; [`monitor`]: kernel events
//! - [`thresholds`]: policy hashing
//! - [`leftovers`]: cleanup after an earlier process

mod acquire;
mod algorithms;
mod child;
mod child_stats;
mod children;
mod flows;
mod gates;
mod half;
mod ike;
mod interface;
mod kernel;
mod leftovers;
mod monitor;
mod offload;
mod per_cpu;
mod policies;
mod reqids;
mod rights;
mod rules;
mod sequence;
mod spd;
mod states;
mod statistics;
mod thresholds;

use crate::{
    Capabilities, ChildSa, ChildStats, DataPlane, DatagramKind, DropReason, HeldPacket, Hold,
    HoldScope, LastPackets, OuterEndpoints, PlaneConfig, PlaneError, PlaneEvent, Totals,
    contract::{ranges, refused},
    counters::{IkeCounters, PlaneEventSender, TrafficCounters},
    hold::{HoldBudget, Holds},
    marks,
    sockets::{EspHandler, Sockets},
    stop::Stop,
};
use children::Children;
use evergate_catalog::log;
use evergate_host::{
    Exemptions, HostError, boot_time,
    guard::{Guard, GuardRules},
    interfaces::{InterfaceSpec, Interfaces},
    netlink::{DeviceCounters, Netlink},
    protection::{ProtectedPrefix, Restored, RouteProtection, TunnelDevice},
    rule_set::RuleChange,
};
use evergate_model::{Endpoints, InterfaceId, Mark, TcpEnd, rights::Rights};
use evergate_sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use evergate_tasks::Task;
use ipnet::IpNet;
use kernel::XfrmSocket;
use leftovers::Leftovers;
use monitor::Monitor;
use statistics::Statistics;
use std::{
    io,
    net::{IpAddr, SocketAddr},
    ops::Range,
    sync::Arc,
    thread::JoinHandle,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// The values that identify our policies, states and packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Tag {
    /// The interface id on policies and states.
    if_id: u32,
    /// The mark on outer packets, which keeps them from being routed into the tunnel again.
    mark: Mark,
}

impl Tag {
    fn of(config: &evergate_host::ProtectionConfig) -> Self {
        Self {
            if_id: config.mark,
            mark: Mark {
                value: config.mark,
                mask: config.mark_mask,
            },
        }
    }

    /// The `if_id` of a tunnel interface, or of the plane's own device. The top byte of a tunnel
    /// interface's `if_id` identifies its owner.
    fn if_id_of(self, interface: Option<InterfaceId>) -> u32 {
        interface.map_or(self.if_id, |id| (self.if_id | 0x80) << 24 | id.bits())
    }

    /// The tunnel interface with this `if_id`, if it is one of ours.
    fn interface_of(self, if_id: u32) -> Option<InterfaceId> {
        InterfaceId::from_bits(if_id)
            .filter(|id| self.if_id_of(Some(*id)) == if_id && if_id != self.if_id)
    }

    /// Whether a state or policy with this `if_id` is ours.
    fn owns(self, if_id: u32) -> bool {
        if_id == self.if_id || self.interface_of(if_id).is_some()
    }
}

/// The plane in the kernel.
///
/// Needs Linux 5.8 with `CONFIG_XFRM_INTERFACE`. The operator must set up forwarding between the
/// protected network and the device.
pub struct Xfrm {
    shared: Arc<XfrmContext>,
    protection: Mutex<RouteProtection>,
    guard: Mutex<Guard>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    statistics: Mutex<Option<Statistics>>,
    /// For the statistics of Child SAs.
    queries: Mutex<XfrmSocket>,
    hold_budget: Arc<HoldBudget>,
    /// The device's counters at startup.
    before: DeviceCounters,
    interfaces: Mutex<Interfaces>,
    /// The number of CPUs that states can be bound to.
    cpus: u16,
}

/// State shared by the plane's threads.
struct XfrmContext {
    tag: Tag,
    sockets: Sockets,
    traffic: Arc<TrafficCounters>,
    control: IkeCounters,
    events: PlaneEventSender,
    /// Locked while updating states and policies, so that the kernel gets changes in the order they
    /// were decided.
    children: Mutex<Children>,
    /// Read-locked while a message is forwarded.
    holds: RwLock<Holds>,
    stop: Stop,
}

impl Xfrm {
    /// Opens the sockets, creates the device, removes an earlier process's states and policies, and
    /// starts the threads, all in the calling thread's network namespace. Needs `CAP_NET_ADMIN`
    /// there. Protection left by an earlier process stays until [`DataPlane::protect`] replaces it.
    ///
    /// # Errors
    /// If a port is taken, another device has the name, the kernel has no XFRM interfaces or too
    /// old ones, or a capability is missing.
    pub fn start(
        config: &PlaneConfig,
    ) -> Result<(Arc<Self>, mpsc::Receiver<PlaneEvent>), PlaneError> {
        let protected = &evergate_host::ProtectionConfig {
            clamps_mss: true,
            ..config.protection.clone()
        };
        let tag = Tag::of(protected);
        let mut netlink = Netlink::open(protected)?;
        netlink.add_rules()?;
        let sockets = Sockets::open(config, EspHandler::Kernel, 1)?;
        let open = || XfrmSocket::open(tag).map_err(|e| refused("open an XFRM socket", e));
        let children = begin(open()?, tag, config)?;
        let cpus = children.cpus;
        interface::make(&protected.tun_name, tag.if_id)?;
        let device = netlink.bring_up(&protected.tun_name, config.tun_mtu)?;
        let before = netlink.counters(device);
        let protection = RouteProtection::new(netlink, device, protected)?;
        let guard = Guard::new(&config.protection.tun_name);
        let (sender, receiver) = mpsc::channel(config.event_queue.max(1));
        let traffic = Arc::<TrafficCounters>::default();
        let shared = Arc::new(XfrmContext {
            tag,
            sockets,
            traffic: Arc::clone(&traffic),
            control: IkeCounters::default(),
            events: PlaneEventSender(sender),
            children: Mutex::new(children),
            holds: RwLock::default(),
            stop: Stop::new().map_err(|e| failed("create an eventfd", e))?,
        });
        let statistics = Statistics::open();
        if let Err(error) = &statistics {
            log!(XfrmDropsUnavailable, %error, "the kernel's XFRM drop counters are unavailable");
        }
        let plane = Arc::new(Self {
            protection: Mutex::new(protection),
            guard: Mutex::new(guard),
            threads: Mutex::default(),
            statistics: Mutex::new(statistics.ok()),
            queries: Mutex::new(open()?),
            hold_budget: HoldBudget::new(traffic),
            before,
            cpus,
            interfaces: Mutex::new(Interfaces::open(protected)?),
            shared,
        });
        let monitor = Monitor::open(Arc::clone(&plane.shared));
        let monitor = monitor.map_err(|e| refused("subscribe to XFRM events", e))?;
        let receiver_of_ike = ike::Receiver::new(Arc::clone(&plane.shared));
        plane.spawn("evergate-xfrm", move || monitor.run())?;
        plane.spawn("evergate-ike", move || receiver_of_ike.run())?;
        Ok((plane, receiver))
    }

    fn spawn(&self, name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), PlaneError> {
        let shared = Arc::clone(&self.shared);
        let task = Task::essential("data-plane").lasting_until(move || shared.stop.is_stopped());
        let thread = task.thread_name(name).spawn_thread(work);
        let thread = thread.map_err(|e| failed("start a thread", e))?;
        self.threads.lock().push(thread);
        Ok(())
    }

    /// Creates a tunnel interface, or adopts it.
    fn make_interface(&self, name: &str) -> Result<(), HostError> {
        interface::make(name, self.shared.tag.if_id_of(Some(InterfaceId::of(name))))
    }

    /// Logs a failure to apply a Child SA's source hint to the routes. The hint affects only the
    /// host's own packets, so the failure is not fatal.
    fn follow_hint(followed: Result<(), HostError>) {
        if let Err(error) = followed {
            log!(ChildRoutesFailed, %error, "cannot update the routes of Child SAs");
        }
    }
}

/// Removes an earlier process's leftovers, and sets the trap for packets without a Child SA.
fn begin(mut kernel: XfrmSocket, tag: Tag, config: &PlaneConfig) -> Result<Children, PlaneError> {
    let leftovers = Leftovers::clear(&mut kernel, tag);
    let leftovers = leftovers.map_err(|e| refused("remove old states and policies", e))?;
    if let Err(error) = thresholds::choose(&mut kernel) {
        log!(XfrmHashingFailed, %error, "cannot enable XFRM policy hashing: installing many peers will be slow");
    }
    let filter = rights::RightsFilter::new(&config.protection.tun_name);
    let mut children = Children::new(kernel, tag, config.nat_port, leftovers, filter);
    children.arm(acquire::number(boot_time()))?;
    Ok(children)
}

impl DataPlane for Xfrm {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            name: "xfrm",
            encryption: algorithms::ENCRYPTION,
            esn: true,
            max_replay_window: states::MAX_WINDOW,
            udp_encapsulation: true,
            plain_esp: true,
            wesp: false,
            aliases: false,
            transport_mode: false,
            iptfs: false,
            tcp: false,
            marks: true,
            offload: true,
            holds_esp: false,
        }
    }

    fn cpus(&self) -> u16 {
        self.cpus
    }

    fn install(&self, child: ChildSa) -> Result<(), PlaneError> {
        if child.wesp {
            return Err(PlaneError::Unsupported("the kernel has no WESP"));
        }
        if !child.aliases.is_empty() {
            return Err(PlaneError::Unsupported("the kernel has no aliases"));
        }
        marks::check(child.marks, self.shared.tag.mark)?;
        let hint = child.source_hint.map(|s| (ranges(&child.remote_ts), s));
        self.shared.children().install(child, Instant::now())?;
        if let Some((remote, source)) = hint {
            Self::follow_hint(self.protection.lock().add_hint(&remote, source));
        }
        Ok(())
    }

    fn set_rights(&self, changes: &[(u32, Option<Arc<Rights>>)]) {
        self.shared.children().set_rights(changes);
    }

    fn check_rights(&self, is_needed: bool) -> Result<bool, PlaneError> {
        self.shared.children().check_rights(is_needed)
    }

    fn set_outbound(&self, spi_in: u32, active: bool) -> Result<(), PlaneError> {
        self.shared.children().set_outbound(spi_in, active)
    }

    fn move_child(&self, spi_in: u32, outer: OuterEndpoints) -> Result<(), PlaneError> {
        self.shared.children().move_to(spi_in, outer)
    }

    fn remove(&self, spi_in: u32, grace: Duration) -> Result<(), PlaneError> {
        let now = Instant::now();
        let until = now.checked_add(grace).unwrap_or(now);
        let hint = self.shared.children().remove(spi_in, until, now)?;
        if let Some((remote, source)) = hint {
            Self::follow_hint(self.protection.lock().remove_hint(&ranges(&remote), source));
        }
        Ok(())
    }

    fn extend(&self, spi_in: u32, range: Range<u64>) -> Result<(), PlaneError> {
        self.shared.children().extend(spi_in, range)
    }

    fn skip(&self, spi_in: u32, count: u64) -> Result<(), PlaneError> {
        self.shared.children().skip(spi_in, count)
    }

    fn raise_replay_edge(&self, spi_in: u32, edge: u64) -> Result<(), PlaneError> {
        self.shared.children().raise_replay_edge(spi_in, edge)
    }

    fn stats(&self, spi_in: u32) -> Option<ChildStats> {
        child_stats::read(&self.shared, &self.queries, spi_in)
    }

    /// Uses the monitor's cached values, whereas [`Self::stats`] queries the kernel twice.
    fn last_packets(&self, spi_in: u32) -> Option<LastPackets> {
        let children = self.shared.children();
        let child = children.get(spi_in)?;
        Some(LastPackets {
            inbound: child.last_inbound,
            outbound: child.last_outbound,
        })
    }

    fn replay_edges(&self, spis: &[u32]) -> Vec<(u32, u64)> {
        let children = self.shared.children();
        let edges = spis
            .iter()
            .filter_map(|&spi| Some((spi, children.get(spi)?.edge)));
        edges.filter(|&(_, edge)| edge > 0).collect()
    }

    fn totals(&self) -> Totals {
        let guarded = self.guard.lock().drops();
        let unprotected = self.protection.lock().unprotected_drops();
        let control = &self.shared.control;
        let before = &self.before;
        let now = {
            let mut protection = self.protection.lock();
            let TunnelDevice { netlink, index, .. } = protection.device();
            netlink.counters(*index)
        };
        let mut counts = self.shared.traffic.drops();
        if let Some(statistics) = self.statistics.lock().as_mut() {
            counts = counts.plus(statistics.drops());
        }
        Totals {
            packets_in: now.packets_in.saturating_sub(before.packets_in),
            bytes_in: now.bytes_in.saturating_sub(before.bytes_in),
            packets_out: now.packets_out.saturating_sub(before.packets_out),
            bytes_out: now.bytes_out.saturating_sub(before.bytes_out),
            ike_in: control.ike_in.get(),
            ike_out: control.ike_out.get(),
            keepalives_in: control.keepalives_in.get(),
            keepalives_out: control.keepalives_out.get(),
            tcp_connections: 0,
            preinstalled: 0,
            workers: Vec::new(),
            drops: counts.and_filtered(guarded, unprotected),
        }
    }

    fn protect(&self, prefixes: Vec<ProtectedPrefix>) -> Result<(), PlaneError> {
        Ok(self.protection.lock().protect(&prefixes)?)
    }

    fn unprotect_all(&self) -> Result<(), PlaneError> {
        let interfaces = self.set_interfaces(&[]);
        self.protection.lock().unprotect_all()?;
        interfaces
    }

    fn protect_more(&self, prefixes: &[ProtectedPrefix]) -> Result<(), PlaneError> {
        Ok(self.protection.lock().protect_more(prefixes)?)
    }

    fn unprotect(&self, prefixes: &[IpNet]) -> Result<(), PlaneError> {
        Ok(self.protection.lock().unprotect(prefixes)?)
    }

    fn change_rules(&self, change: &RuleChange) -> Result<(), PlaneError> {
        Ok(self.protection.lock().change_rules(change)?)
    }

    fn exempt(&self, exemptions: &Exemptions) {
        self.protection.lock().exempt(exemptions);
    }

    fn guard(&self, rules: &GuardRules) {
        self.guard.lock().set(rules);
    }

    fn set_interfaces(&self, interfaces: &[InterfaceSpec]) -> Result<(), PlaneError> {
        self.guard.lock().set_interfaces(interfaces);
        self.protection.lock().set_interfaces(interfaces);
        let ids = interfaces.iter().map(|spec| InterfaceId::of(&spec.name));
        let trapped = self.shared.children().set_interfaces(ids.collect());
        self.interfaces
            .lock()
            .set(interfaces, &mut |name| self.make_interface(name))?;
        trapped
    }

    fn restore(&self) -> Restored {
        let restored = self.protection.lock().restore();
        let restored = restored.and(self.guard.lock().restore());
        restored.and(
            self.interfaces
                .lock()
                .restore(&mut |name| self.make_interface(name)),
        )
    }

    fn needs_restore(&self) -> bool {
        self.interfaces.lock().is_incomplete()
            || self.protection.lock().is_incomplete()
            || self.guard.lock().is_incomplete()
    }

    fn check_tables(&self) -> bool {
        self.shared.children().restore_rights();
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
        let Endpoints { local, remote, .. } = ends;
        if ends.transport.is_tcp() {
            return Err(PlaneError::Unsupported(
                "the kernel's data plane has no TCP connections",
            ));
        }
        let sent = self.shared.sockets.send_ike(local, remote, message);
        sent.map_err(|e| failed(&format!("send IKE from {local} to {remote}"), e))?;
        self.shared.control.ike_out.add(1);
        Ok(())
    }

    /// There are no TCP connections.
    fn claim(&self, _: u64, _: SocketAddr, _: SocketAddr, _: TcpEnd) {}

    fn release_claim(&self, _: u64) {}

    fn keepalive(&self, local: SocketAddr, remote: SocketAddr) -> Result<(), PlaneError> {
        let sent = self.shared.sockets.keepalive(local, remote);
        sent.map_err(|e| failed(&format!("send keepalive from {local} to {remote}"), e))?;
        self.shared.control.keepalives_out.add(1);
        Ok(())
    }

    fn queue(&self) -> Arc<Hold> {
        Arc::new(Hold::new(Arc::clone(&self.hold_budget)))
    }

    /// Holds back IKE. ESP cannot be held, so the states are removed: new packets are dropped and
    /// the replay edges are final.
    fn hold(&self, scope: &HoldScope, hold: &Arc<Hold>) {
        self.shared.holds_mut().insert(scope, hold);
        self.shared.children().hold(&scope.addresses);
    }

    fn unhold(&self, scope: &HoldScope, hold: &Arc<Hold>) {
        self.shared.holds_mut().remove(scope, hold);
        self.shared.children().unhold(&scope.addresses);
    }

    fn resume(&self, scope: &HoldScope, hold: &Arc<Hold>) {
        {
            let mut children = self.shared.children();
            children.unhold(&scope.addresses);
            children.sync_gates(boot_time());
        }
        let mut holds = self.shared.holds_mut();
        holds.remove(scope, hold);
        self.feed(hold.take(usize::MAX));
    }

    /// Injects IKE. ESP held by another plane cannot be injected into the kernel.
    fn feed(&self, packets: Vec<HeldPacket>) {
        for packet in packets {
            match packet {
                HeldPacket::Outer(d) if d.kind == DatagramKind::Ike => {
                    ike::deliver(&self.shared, d.local, d.remote, &d.bytes);
                }
                _ => self.lost_in_handover(1),
            }
        }
    }

    fn lost_in_handover(&self, packets: usize) {
        let traffic = &self.shared.traffic;
        traffic.dropped_many(DropReason::HandoverFailed, packets);
    }

    fn source_to(&self, from: Option<IpAddr>, to: IpAddr) -> Option<IpAddr> {
        self.shared.sockets.source_to(from, to).ok()
    }

    fn shutdown(&self) {
        if !self.stop_forwarding() {
            return;
        }
        let mut protection = self.protection.lock();
        let TunnelDevice { netlink, index, .. } = protection.device();
        if let Err(error) = netlink.remove_device(*index) {
            log!(PlaneStopFailed, %error, "cannot remove the XFRM device");
        }
        self.guard.lock().remove();
    }
}

impl Xfrm {
    /// Stops the threads, and removes all states and policies. Returns whether this call did so.
    fn stop_forwarding(&self) -> bool {
        let threads: Vec<_> = self.threads.lock().drain(..).collect();
        if threads.is_empty() {
            return false;
        }
        if let Err(error) = self.shared.stop.stop() {
            log!(PlaneStopFailed, %error, "cannot stop the threads of the data plane");
            return false;
        }
        for thread in threads {
            if thread.join().is_err() {
                log!(PlaneThreadFailed, "a thread of the data plane had panicked");
            }
        }
        if let Err(error) = self.shared.children().clear() {
            log!(PlaneStopFailed, %error, "cannot remove XFRM states and policies");
        }
        true
    }
}

impl Drop for Xfrm {
    /// Leaves the filters and the device in place, as a killed process does.
    fn drop(&mut self) {
        self.stop_forwarding();
    }
}

impl XfrmContext {
    fn children(&self) -> MutexGuard<'_, Children> {
        self.children.lock()
    }

    fn holds(&self) -> RwLockReadGuard<'_, Holds> {
        self.holds.read()
    }

    fn holds_mut(&self) -> RwLockWriteGuard<'_, Holds> {
        self.holds.write()
    }
}

fn failed(what: &str, source: io::Error) -> PlaneError {
    PlaneError::Io {
        what: what.to_owned(),
        source,
    }
}
