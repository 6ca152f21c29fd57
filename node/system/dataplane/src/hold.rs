//! Queues of packets that wait for the owner of a virtual gateway.
//!
//! A gateway's traffic waits in a [`Hold`] while another member serves the gateway, and while no
//! member may: from the moment the previous owner must stop sending until its successor may start.
//! The packets are relayed to the owner, whose plane processes them as if they had arrived on its
//! own device and sockets.

use crate::{DropReason, PlaneError, PlaneEvent, Via, counters::TrafficCounters};
use evergate_model::{Endpoints, Lane, TcpEnd, Transport};
use evergate_sync::{Mutex, MutexGuard};
use nix::sys::eventfd::{EfdFlags, EventFd};
use std::{
    collections::{HashMap, VecDeque},
    fmt,
    hash::Hash,
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd, BorrowedFd},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};
use tokio::sync::Notify;

evergate_catalog::limits! {
    /// Total packets queued during handovers. Half a second at 1 Gbit/s; a handover takes a tenth
    /// of that.
    const MAX_HELD: usize = 65_536;
    /// Total bytes queued during handovers. Half a second at 1 Gbit/s.
    const MAX_HELD_BYTES: usize = 64 << 20;
    /// Bytes that wait to be relayed to one gateway's owner, outside a handover. A takeover at 100
    /// Mbit/s fits, and an overloaded link delays packets by little.
    const MAX_RELAYED_BYTES: usize = 4 << 20;
    /// Packets that wait to be relayed to one gateway's owner, outside a handover. This leaves room
    /// for the queues of other gateways.
    const MAX_RELAYED: usize = 8192;
}

/// A packet on its way in or out, before the plane has done anything with it.
#[derive(Clone, PartialEq, Eq)]
pub enum HeldPacket {
    /// A cleartext inner packet that policy protects, which the kernel routed into the device.
    Clear(Vec<u8>),
    /// A cleartext inner packet that came by a tunnel interface or with a mark.
    InLane(Lane, Vec<u8>),
    /// A datagram received on an outer socket.
    Outer(OuterDatagram),
    /// An outer packet of ours, for the member that can reach the peer; see
    /// [`ReturnPaths`](crate::ReturnPaths).
    Reply(OuterDatagram),
    /// A [`PlaneEvent::NoChild`] or [`PlaneEvent::TooBig`] that another member must act on.
    Event(Box<PlaneEvent>),
}

/// An outer packet.
#[derive(Clone, PartialEq, Eq)]
pub struct OuterDatagram {
    /// Protocol and encapsulation.
    pub kind: DatagramKind,
    /// Our address; port 0 for plain ESP.
    pub local: SocketAddr,
    /// The peer's address; port 0 for plain ESP.
    pub remote: SocketAddr,
    /// The traffic class of its IP header.
    pub traffic_class: u8,
    /// The IKE message without the non-ESP marker, or the ESP packet.
    pub bytes: Vec<u8>,
    /// The member that relayed the datagram.
    pub via: Option<Via>,
}

impl OuterDatagram {
    /// An IKE message, without the non-ESP marker.
    pub fn ike(ends: Endpoints, bytes: Vec<u8>) -> Self {
        let kind = match ends.transport {
            Transport::Udp => DatagramKind::Ike,
            Transport::Tcp(end) => DatagramKind::IkeInTcp(end),
        };
        Self {
            kind,
            local: ends.local,
            remote: ends.remote,
            traffic_class: 0,
            bytes,
            via: None,
        }
    }

    /// An encapsulated ESP packet, or a NAT keepalive.
    pub fn esp(ends: Endpoints, bytes: Vec<u8>) -> Self {
        let kind = match ends.transport {
            Transport::Udp => DatagramKind::EspInUdp,
            Transport::Tcp(end) => DatagramKind::EspInTcp(end),
        };
        Self {
            kind,
            ..Self::ike(ends, bytes)
        }
    }

    /// The datagram's flow, or `None` if it is carried directly over IP.
    pub fn ends(&self) -> Option<Endpoints> {
        Some(Endpoints {
            local: self.local,
            remote: self.remote,
            transport: self.kind.transport()?,
        })
    }
}

/// The protocol and encapsulation of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatagramKind {
    /// An IKE message.
    Ike,
    /// ESP or WESP in UDP (RFC 3948).
    EspInUdp,
    /// ESP directly over IP.
    Esp,
    /// An IKE message in TCP (RFC 9329).
    IkeInTcp(TcpEnd),
    /// ESP or WESP in TCP.
    EspInTcp(TcpEnd),
    /// WESP directly over IP (RFC 5840).
    Wesp,
}

impl DatagramKind {
    /// Returns the datagram's transport, or `None` if it is carried directly over IP.
    pub(crate) fn transport(self) -> Option<Transport> {
        match self {
            Self::Ike | Self::EspInUdp => Some(Transport::Udp),
            Self::IkeInTcp(end) | Self::EspInTcp(end) => Some(Transport::Tcp(end)),
            Self::Esp | Self::Wesp => None,
        }
    }
}

impl HeldPacket {
    /// An inner packet that came by this lane.
    pub(crate) fn inner(lane: Lane, bytes: Vec<u8>) -> Self {
        match lane == Lane::default() {
            true => Self::Clear(bytes),
            false => Self::InLane(lane, bytes),
        }
    }

    /// Returns the packet's size in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Clear(bytes) | Self::InLane(_, bytes) => bytes.len(),
            Self::Outer(datagram) | Self::Reply(datagram) => datagram.bytes.len(),
            Self::Event(_) => 0,
        }
    }
}

impl fmt::Debug for HeldPacket {
    /// Omits user data.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Clear(bytes) => write!(f, "Clear({} bytes)", bytes.len()),
            Self::InLane(lane, bytes) => write!(f, "InLane({lane:?}, {} bytes)", bytes.len()),
            Self::Outer(datagram) => datagram.fmt(f),
            Self::Reply(datagram) => write!(f, "Reply({datagram:?})"),
            Self::Event(event) => event.fmt(f),
        }
    }
}

impl fmt::Debug for OuterDatagram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { local, remote, .. } = self;
        write!(
            f,
            "{:?}({remote} to {local}, {} bytes)",
            self.kind,
            self.bytes.len()
        )
    }
}

/// The capacity budget shared by all queues of a plane.
#[derive(Debug, Default)]
pub(crate) struct HoldBudget {
    packets: AtomicUsize,
    bytes: AtomicUsize,
    traffic: Arc<TrafficCounters>,
}

impl HoldBudget {
    pub(crate) fn new(traffic: Arc<TrafficCounters>) -> Arc<Self> {
        Arc::new(Self {
            traffic,
            ..Self::default()
        })
    }

    /// Reserves capacity for a packet, if available.
    fn reserve(&self, size: usize) -> bool {
        let packets = self.packets.fetch_add(1, Ordering::Relaxed);
        let bytes = self.bytes.fetch_add(size, Ordering::Relaxed);
        let fits = packets < MAX_HELD && bytes.saturating_add(size) <= MAX_HELD_BYTES;
        if !fits {
            self.release(size);
        }
        fits
    }

    fn release(&self, size: usize) {
        self.packets.fetch_sub(1, Ordering::Relaxed);
        self.bytes.fetch_sub(size, Ordering::Relaxed);
    }
}

/// A queue within the bounds of its plane.
#[derive(Debug)]
struct HoldQueue {
    budget: Arc<HoldBudget>,
    waiting: Mutex<HoldQueueState>,
}

#[derive(Debug, Default)]
struct HoldQueueState {
    packets: VecDeque<HeldPacket>,
    bytes: usize,
    /// The queue has no consumer any more.
    closed: bool,
}

impl HoldQueue {
    fn new(budget: Arc<HoldBudget>) -> Self {
        Self {
            budget,
            waiting: Mutex::default(),
        }
    }

    fn waiting(&self) -> MutexGuard<'_, HoldQueueState> {
        self.waiting.lock()
    }

    /// Appends a packet, or drops and counts it if the queue is full or closed.
    fn push(&self, packet: HeldPacket) {
        let mut waiting = self.waiting();
        if waiting.closed {
            self.budget.traffic.dropped(DropReason::HandoverFailed);
        } else if self.budget.reserve(packet.size()) {
            waiting.bytes += packet.size();
            waiting.packets.push_back(packet);
        } else {
            self.budget.traffic.dropped(DropReason::HoldFull);
        }
    }

    fn is_empty(&self) -> bool {
        self.waiting().packets.is_empty()
    }

    /// Takes up to `most` packets and `most_bytes` bytes from the front. A single packet may exceed
    /// the byte limit.
    fn take(&self, most: usize, most_bytes: usize) -> Vec<HeldPacket> {
        let mut waiting = self.waiting();
        let mut taken = Vec::new();
        let mut bytes = 0;
        while taken.len() < most
            && let Some(next) = waiting.packets.front()
        {
            let size = next.size();
            bytes += size;
            if bytes > most_bytes && !taken.is_empty() {
                break;
            }
            self.budget.release(size);
            waiting.bytes -= size;
            taken.extend(waiting.packets.pop_front());
        }
        taken
    }

    fn close(&self) {
        self.waiting().closed = true;
        for _ in self.take(usize::MAX, usize::MAX) {
            self.budget.traffic.dropped(DropReason::HandoverFailed);
        }
    }
}

impl Drop for HoldQueue {
    /// Counts the remaining packets as lost.
    fn drop(&mut self) {
        self.close();
    }
}

/// The packets held back for a virtual gateway, in arrival order. All holds of a plane share one
/// budget.
#[derive(Debug)]
pub struct Hold {
    queue: HoldQueue,
    notify: Notify,
}

impl Default for Hold {
    /// Creates a hold that belongs to no plane.
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl Hold {
    pub(crate) fn new(budget: Arc<HoldBudget>) -> Self {
        Self {
            queue: HoldQueue::new(budget),
            notify: Notify::new(),
        }
    }

    /// Holds a packet back. The packet is dropped and counted if there is no room, or the hold is
    /// closed.
    pub fn push(&self, packet: HeldPacket) {
        self.queue.push(packet);
        self.notify.notify_one();
    }

    /// Takes queued packets from the front, up to about `most_bytes`.
    pub fn take(&self, most_bytes: usize) -> Vec<HeldPacket> {
        self.queue.take(usize::MAX, most_bytes)
    }

    /// Takes up to `most` packets from the front, and up to about `most_bytes`.
    pub fn take_some(&self, most: usize, most_bytes: usize) -> Vec<HeldPacket> {
        self.queue.take(most, most_bytes)
    }

    /// Queues a packet to be relayed. Unlike [`Self::push`], this keeps the queue short.
    pub fn offer(&self, packet: HeldPacket) {
        let waiting = self.queue.waiting();
        let has_room = waiting.bytes < MAX_RELAYED_BYTES && waiting.packets.len() < MAX_RELAYED;
        drop(waiting);
        match has_room {
            true => self.push(packet),
            false => self.queue.budget.traffic.dropped(DropReason::RelayFull),
        }
    }

    /// Moves all queued packets to another queue, in order.
    pub fn pass_to(&self, other: &Self) {
        for packet in self.take(usize::MAX) {
            other.push(packet);
        }
    }

    /// The number of queued packets.
    pub fn count(&self) -> usize {
        self.queue.waiting().packets.len()
    }

    /// Waits until a packet is queued. Cancel-safe. Only one task may wait at a time.
    pub async fn filled(&self) {
        while self.queue.is_empty() {
            self.notify.notified().await;
        }
    }

    /// Counts packets that were taken from this queue and could not be relayed.
    pub fn note_lost(&self, packets: usize) {
        let traffic = &self.queue.budget.traffic;
        traffic.dropped_many(DropReason::RelayFailed, packets);
    }

    /// Closes the hold. Queued and future packets are dropped and counted.
    pub fn close(&self) {
        self.queue.close();
    }
}

/// Packets to process ahead of any later ones. The next thread to start a batch drains them all
/// while the others wait.
pub(crate) struct Inbox {
    queue: HoldQueue,
    event: EventFd,
    /// Packets may be queued or being processed.
    pending: AtomicBool,
    /// Held by the draining thread.
    taking: Mutex<()>,
}

impl Inbox {
    pub(crate) fn new(budget: Arc<HoldBudget>) -> Result<Self, PlaneError> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let event = event.map_err(|e| PlaneError::Io {
            what: "create an eventfd".to_owned(),
            source: e.into(),
        })?;
        Ok(Self {
            queue: HoldQueue::new(budget),
            event,
            pending: AtomicBool::new(false),
            taking: Mutex::default(),
        })
    }

    /// Appends packets, and wakes the threads once.
    pub(crate) fn extend(&self, packets: impl IntoIterator<Item = HeldPacket>) {
        let mut packets = packets.into_iter().peekable();
        if packets.peek().is_none() {
            return;
        }
        packets.for_each(|packet| self.queue.push(packet));
        self.pending.store(true, Ordering::Release);
        self.wake();
    }

    /// Makes the descriptor readable.
    pub(crate) fn wake(&self) {
        // Fails only if the counter is saturated, in which case the descriptor is readable anyway.
        let _ = self.event.write(1);
    }

    /// Passes all queued packets to `work`, `portion` at a time. On return, no earlier packet is
    /// still queued or being processed by another thread. Returns whether there may have been any.
    pub(crate) fn drain(&self, portion: usize, mut work: impl FnMut(Vec<HeldPacket>)) -> bool {
        if !self.pending.load(Ordering::Acquire) {
            return false;
        }
        let _taking = self.taking.lock();
        loop {
            let packets = self.queue.take(portion, usize::MAX);
            if packets.is_empty() {
                break;
            }
            work(packets);
        }
        self.pending.store(false, Ordering::Release);
        if !self.queue.is_empty() {
            self.pending.store(true, Ordering::Release);
        }
        true
    }

    /// Clears the descriptor's readiness until the next packet arrives. Call before
    /// [`Inbox::drain`].
    pub(crate) fn clear_wakeup(&self) {
        // There is nothing to read if no wake-up was signalled.
        let _ = self.event.read();
    }
}

impl AsFd for Inbox {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }
}

/// The packets that a hold takes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HoldScope {
    /// All ESP and IKE to these local outer addresses, and what their Child SAs would send.
    pub addresses: Vec<IpAddr>,
    /// The packets of the Child SAs with these inbound SPIs, in both directions, whether or not the
    /// SAs are installed. The kernel's data plane ignores them.
    pub children: Vec<u32>,
}

impl HoldScope {
    /// The scope of a gateway that has outer addresses of its own.
    pub fn of_addresses(addresses: &[IpAddr]) -> Self {
        Self {
            addresses: addresses.to_vec(),
            children: Vec::new(),
        }
    }

    /// The scope of some Child SAs on a shared address.
    pub fn of_children(children: Vec<u32>) -> Self {
        Self {
            addresses: Vec::new(),
            children,
        }
    }
}

/// The active holds of a plane.
#[derive(Clone, Debug, Default)]
pub struct Holds {
    by_address: HashMap<IpAddr, Arc<Hold>>,
    by_child: HashMap<u32, Arc<Hold>>,
}

impl Holds {
    /// Whether nothing is held.
    pub fn is_empty(&self) -> bool {
        self.by_address.is_empty() && self.by_child.is_empty()
    }

    /// Returns the hold for packets to or from this outer address.
    pub fn of(&self, local: IpAddr) -> Option<&Hold> {
        find(&self.by_address, &local)
    }

    /// Returns the hold for the packets of the Child SA with this inbound SPI.
    pub fn of_child(&self, spi_in: u32) -> Option<&Hold> {
        find(&self.by_child, &spi_in)
    }

    /// Returns the hold for the packets of a Child SA with this outer address and inbound SPI.
    pub fn of_sa(&self, local: IpAddr, spi_in: u32) -> Option<&Hold> {
        self.of(local).or_else(|| self.of_child(spi_in))
    }

    /// Starts a hold, in place of any earlier hold of the same packets.
    pub fn insert(&mut self, scope: &HoldScope, hold: &Arc<Hold>) {
        let addresses = scope.addresses.iter().map(|a| (*a, Arc::clone(hold)));
        self.by_address.extend(addresses);
        let children = scope.children.iter().map(|spi| (*spi, Arc::clone(hold)));
        self.by_child.extend(children);
    }

    /// Ends a hold wherever it has not been replaced.
    pub fn remove(&mut self, scope: &HoldScope, hold: &Arc<Hold>) {
        remove(&mut self.by_address, &scope.addresses, hold);
        remove(&mut self.by_child, &scope.children, hold);
    }
}

#[inline]
fn find<'h, K: Eq + Hash>(holds: &'h HashMap<K, Arc<Hold>>, key: &K) -> Option<&'h Hold> {
    if holds.is_empty() {
        return None;
    }
    holds.get(key).map(|hold| &**hold)
}

fn remove<K: Eq + Hash>(holds: &mut HashMap<K, Arc<Hold>>, keys: &[K], hold: &Arc<Hold>) {
    for key in keys {
        if holds.get(key).is_some_and(|other| Arc::ptr_eq(other, hold)) {
            holds.remove(key);
        }
    }
    // Every change copies the table.
    holds.shrink_to_fit();
}

#[cfg(test)]
mod tests;
