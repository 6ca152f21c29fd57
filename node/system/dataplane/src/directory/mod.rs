//! Where the packets of Child SAs go that other members serve.
//!
//! The directory lists all Child SAs of the cluster, without keys, and the queue of each one's
//! gateway. It includes the SAs of this member, so a change of owner changes one flag. A plane
//! consults the directory only for packets from its own device and sockets: a packet that was
//! relayed to it is not relayed again, except by a [hold](crate::DataPlane::hold).

mod arrivals;
mod backlog;
mod returns;
mod strays;

pub use arrivals::{Detour, Via};
pub use returns::ReturnPaths;

use crate::{HeldPacket, Hold, Holds, OuterDatagram};
use arc_swap::ArcSwap;
use arrivals::Arrivals;
use backlog::Backlog;
use evergate_esp::{
    Policies, PolicyId, Sad, Selectors, Spd, SpdAction, SpdEntry, packet::PacketSelectors,
};
use evergate_model::{Lane, ShortList, selector::TrafficSelector};
use evergate_sync::Mutex;
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};
use strays::Strays;

/// Bits that order the Child SAs of one millisecond.
const ORDER_BITS: u32 = 20;

/// The queue of a virtual gateway's packets on this member.
#[derive(Debug)]
pub struct GatewayQueue {
    /// The packets that wait for the gateway's owner.
    pub packets: Arc<Hold>,
    is_served_here: AtomicBool,
}

impl GatewayQueue {
    /// Creates the queue of a gateway that this member does not serve.
    pub fn new(packets: Arc<Hold>) -> Self {
        Self {
            packets,
            is_served_here: AtomicBool::new(false),
        }
    }

    fn is_elsewhere(&self) -> bool {
        !self.is_served_here.load(Ordering::Acquire)
    }
}

/// A Child SA of the cluster, or an SPI that was offered for one.
#[derive(Clone, Debug)]
pub struct ListedChild {
    /// Our inbound SPI.
    pub spi_in: u32,
    /// The SA's local outer address.
    pub local: IpAddr,
    /// The queue of the SA's gateway.
    pub gateway: Arc<GatewayQueue>,
    /// The packets that the SA carries to its peer; `None` for an offered SPI.
    pub traffic: Option<ListedTraffic>,
}

/// The outbound traffic of a listed Child SA. The fields are those of [`crate::ChildSa`].
#[derive(Clone, Debug)]
pub struct ListedTraffic {
    /// The SA's tunnel interface and `mark_out`.
    pub lane: Lane,
    /// Local traffic selectors.
    pub local_ts: ShortList<TrafficSelector>,
    /// Remote traffic selectors.
    pub remote_ts: ShortList<TrafficSelector>,
    /// Among SAs with the same selectors, the one with the lowest value sends.
    pub priority: u32,
    /// Creation time in milliseconds. Among SAs of equal priority, the newest sends.
    pub created_at: u64,
    /// The boot time until which the SA takes no traffic from an SA with the same selectors,
    /// because its peer may not have installed it yet.
    pub defers_until: Duration,
}

struct Entry {
    spi_in: u32,
    local: IpAddr,
    gateway: Arc<GatewayQueue>,
    policy: Option<EntryPolicy>,
}

struct EntryPolicy {
    id: PolicyId,
    lane: Lane,
    priority: u32,
    selectors: Arc<Selectors>,
    defers_until: Duration,
}

impl Entry {
    fn is_listed_as(&self, child: &ListedChild) -> bool {
        // The selectors of an SPI never change.
        let policy = self.policy.as_ref().map(|p| (p.lane, p.priority));
        self.local == child.local
            && Arc::ptr_eq(&self.gateway, &child.gateway)
            && policy == child.traffic.as_ref().map(|t| (t.lane, t.priority))
    }

    /// Whether this SA of another member carries a packet that an `installed` SA matches too. A
    /// narrower SA does (invariant 9). Of redundant tunnels the local one sends, unless the peer
    /// sees a single gateway, which would use the newer tunnel.
    fn outranks(&self, installed: &Self, now: Duration) -> bool {
        let Some((own, other)) = self.policy.as_ref().zip(installed.policy.as_ref()) else {
            return false;
        };
        own.selectors != other.selectors
            || (self.local == installed.local && now >= own.defers_until)
    }
}

/// The queue that takes a packet in place of the plane.
#[derive(Debug)]
pub enum Diversion<'h> {
    /// The packet's SA is being handed over.
    Hold(&'h Hold),
    /// Another member serves the packet's SA.
    Relay(Arc<GatewayQueue>),
}

impl Diversion<'_> {
    /// Queues a packet, or drops and counts it if there is no room.
    pub fn push(&self, packet: HeldPacket) {
        match self {
            Self::Hold(hold) => hold.push(packet),
            Self::Relay(gateway) => gateway.packets.offer(packet),
        }
    }
}

/// The Child SAs of the cluster, and the ways of relayed packets. Lookups are lock-free.
#[derive(Default)]
pub struct Directory {
    by_spi: Sad<Entry>,
    /// The configuration bounds the number of lanes.
    by_lane: ArcSwap<HashMap<Lane, Arc<Policies<Entry>>>>,
    writer: Mutex<Writer>,
    /// The number of listed SAs of gateways that are not served here.
    elsewhere: AtomicUsize,
    /// Whether other members may serve gateways.
    has_others: AtomicBool,
    /// The addresses of tunnel interfaces, which every member has.
    interface_addresses: ArcSwap<Vec<IpAddr>>,
    strays: Strays,
    arrivals: Arrivals,
    backlog: Backlog,
    /// The members through which peers must be answered.
    pub returns: ReturnPaths,
}

#[derive(Default)]
struct Writer {
    lanes: HashMap<Lane, Spd<Entry>>,
    insertions: u64,
    /// The gateways that have had SAs, and how many they have.
    gateways: Vec<(Arc<GatewayQueue>, usize)>,
}

impl Writer {
    fn count_of(&mut self, gateway: &Arc<GatewayQueue>) -> &mut usize {
        let found = self
            .gateways
            .iter()
            .position(|(known, _)| Arc::ptr_eq(known, gateway));
        let index = found.unwrap_or_else(|| {
            self.gateways.push((Arc::clone(gateway), 0));
            self.gateways.len() - 1
        });
        &mut self.gateways[index].1
    }

    fn forget(&mut self, entry: &Entry) {
        *self.count_of(&entry.gateway) -= 1;
        if let Some(policy) = &entry.policy
            && let Some(spd) = self.lanes.get_mut(&policy.lane)
        {
            spd.remove(policy.id);
        }
    }
}

impl Directory {
    /// Lists a Child SA, or updates its listing. No packet finds the SA missing meanwhile.
    pub fn insert(&self, child: ListedChild) {
        let mut writer = self.writer.lock();
        let before = self.by_spi.get(child.spi_in);
        if before.as_ref().is_some_and(|b| b.is_listed_as(&child)) {
            return;
        }
        writer.insertions += 1;
        let order = writer.insertions & ((1 << ORDER_BITS) - 1);
        let entry = Arc::new(Entry {
            spi_in: child.spi_in,
            local: child.local,
            gateway: child.gateway,
            policy: child.traffic.map(|traffic| EntryPolicy {
                // The lowest ID wins.
                id: u64::MAX - (traffic.created_at << ORDER_BITS | order),
                lane: traffic.lane,
                priority: traffic.priority,
                selectors: Arc::new(Selectors {
                    local: traffic.local_ts,
                    remote: traffic.remote_ts,
                }),
                defers_until: traffic.defers_until,
            }),
        });
        if let Some(policy) = &entry.policy {
            let selectors = Arc::clone(&policy.selectors);
            let mut rule = SpdEntry::new(policy.id, SpdAction::Protect, policy.priority, selectors);
            rule.add(Arc::clone(&entry), true);
            self.spd_of(&mut writer, policy.lane).insert(rule);
        }
        self.by_spi.insert(entry.spi_in, Arc::clone(&entry));
        *writer.count_of(&entry.gateway) += 1;
        if let Some(before) = before {
            writer.forget(&before);
        }
        self.count_elsewhere(&writer);
        drop(writer);
        if entry.gateway.is_elsewhere() {
            self.strays.pass(entry.spi_in, &entry.gateway.packets);
        }
    }

    /// Removes the listing of a Child SA, if there is one.
    pub fn remove(&self, spi_in: u32) {
        let mut writer = self.writer.lock();
        if let Some(entry) = self.by_spi.get(spi_in) {
            self.by_spi.remove(spi_in);
            writer.forget(&entry);
            self.count_elsewhere(&writer);
        }
    }

    /// Sets whether this member serves a gateway. If it does, none of the gateway's packets is
    /// relayed.
    pub fn set_served(&self, gateway: &GatewayQueue, is_served: bool) {
        let writer = self.writer.lock();
        gateway.is_served_here.store(is_served, Ordering::Release);
        self.count_elsewhere(&writer);
    }

    /// Sets whether any gateway is not served here, so that an unknown SPI may be a new one of
    /// another member.
    pub fn set_has_others(&self, has_others: bool) {
        self.has_others.store(has_others, Ordering::Release);
    }

    /// Sets the addresses of the tunnel interfaces. Packets from these addresses are not relayed: a
    /// routing daemon on a standby would disturb the sessions of the owner's daemon.
    pub fn set_interface_addresses(&self, addresses: Vec<IpAddr>) {
        self.interface_addresses.store(Arc::new(addresses));
    }

    fn spd_of<'w>(&self, writer: &'w mut Writer, lane: Lane) -> &'w mut Spd<Entry> {
        writer.lanes.entry(lane).or_insert_with(|| {
            let spd = Spd::default();
            let mut lanes = HashMap::clone(&self.by_lane.load());
            lanes.insert(lane, Arc::clone(spd.policies()));
            self.by_lane.store(Arc::new(lanes));
            spd
        })
    }

    fn count_elsewhere(&self, writer: &Writer) {
        let others = writer.gateways.iter().filter(|(g, _)| g.is_elsewhere());
        let count = others.map(|(_, count)| count).sum();
        self.elsewhere.store(count, Ordering::Release);
    }

    /// Queues ESP from a socket whose Child SA is not installed, if the SA is held or another
    /// member serves it. Returns whether it did.
    pub fn relay_esp(
        &self,
        spi: u32,
        holds: &Holds,
        datagram: impl FnOnce() -> OuterDatagram,
    ) -> bool {
        let relay = || {
            let entry = self.by_spi.get(spi).filter(|e| e.gateway.is_elsewhere())?;
            Some(Diversion::Relay(Arc::clone(&entry.gateway)))
        };
        let queue = holds.of_child(spi).map(Diversion::Hold).or_else(relay);
        queue.is_some_and(|queue| {
            queue.push(HeldPacket::Outer(datagram()));
            true
        })
    }

    /// Returns the queue for a protected packet, unless the plane must send or drop the packet.
    /// `installed` is the inbound SPI of the installed Child SA that matches it, and `now` the boot
    /// time. A packet that `is_fed` is only held.
    pub fn queue_for<'h>(
        &self,
        lane: Lane,
        packet: &PacketSelectors,
        installed: Option<u32>,
        holds: &'h Holds,
        is_fed: bool,
        now: Duration,
    ) -> Option<Diversion<'h>> {
        let may_relay = !is_fed && self.elsewhere.load(Ordering::Acquire) > 0;
        if !may_relay && holds.is_empty() {
            return None;
        }
        let best = self.lookup(lane, packet)?;
        if let Some(spi_in) = installed {
            let installed = self.by_spi.get(spi_in)?;
            if Arc::ptr_eq(&best.gateway, &installed.gateway) || !best.outranks(&installed, now) {
                return None;
            }
        }
        if self.is_from_interface(lane, packet) {
            return None;
        }
        if let Some(hold) = holds.of_sa(best.local, best.spi_in) {
            return Some(Diversion::Hold(hold));
        }
        (may_relay && best.gateway.is_elsewhere())
            .then(|| Diversion::Relay(Arc::clone(&best.gateway)))
    }

    /// The preferred SA for a packet. Policies without a mark match marked packets too, but last.
    fn lookup(&self, lane: Lane, packet: &PacketSelectors) -> Option<Arc<Entry>> {
        let lanes = self.by_lane.load();
        let within = |lane| lanes.get(&lane)?.lookup(packet, |_| true)?.sa;
        match within(lane) {
            None if !lane.mark.is_none() => within(Lane::unmarked(lane.interface)),
            found => found,
        }
    }

    /// Whether this host sent a packet as the near end of a tunnel interface.
    fn is_from_interface(&self, lane: Lane, packet: &PacketSelectors) -> bool {
        is_housekeeping(packet.destination)
            || lane.interface.is_some() && self.interface_addresses.load().contains(&packet.source)
    }
}

/// Whether this is the kernel's own neighbour or group management traffic, which is neither relayed
/// nor a reason to set up a tunnel.
pub(crate) fn is_housekeeping(destination: IpAddr) -> bool {
    match destination {
        IpAddr::V4(a) => a.is_multicast() || a.is_broadcast() || a.is_link_local(),
        IpAddr::V6(a) => a.is_multicast() || a.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests;
