//! Packets that are held back while a virtual gateway goes from one member to another.
//!
//! No member can process packets between the moment the previous owner must stop sending and the
//! moment its successor may start. The gateway's traffic waits in a [`Hold`] during that gap. The
//! previous owner forwards it to the successor, whose plane processes it as if it had arrived on
//! its own device and sockets.

use crate::{DropReason, PlaneError, counters::TrafficCounters};
use evergate_model::{Lane, TcpEnd, Transport};
use evergate_sync::{Mutex, MutexGuard};
use nix::sys::eventfd::{EfdFlags, EventFd};
use std::{
    collections::{HashMap, VecDeque},
    fmt,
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
}

/// A datagram received on an outer socket.
#[derive(Clone, PartialEq, Eq)]
pub struct OuterDatagram {
    /// Protocol and encapsulation.
    pub kind: DatagramKind,
    /// Destination address; port 0 for plain ESP.
    pub local: SocketAddr,
    /// Source address; port 0 for plain ESP.
    pub remote: SocketAddr,
    /// The traffic class of its IP header.
    pub traffic_class: u8,
    /// The IKE message without the non-ESP marker, or the ESP packet.
    pub bytes: Vec<u8>,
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
            Self::Outer(datagram) => datagram.bytes.len(),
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
            bytes += next.size();
            if bytes > most_bytes && !taken.is_empty() {
                break;
            }
            self.budget.release(next.size());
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

    /// Waits for packets and takes them. Cancel-safe. Only one task may wait at a time.
    pub async fn next(&self, most_bytes: usize) -> Vec<HeldPacket> {
        loop {
            let taken = self.take(most_bytes);
            if !taken.is_empty() {
                return taken;
            }
            self.notify.notified().await;
        }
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
        // Fails only if the counter is saturated, in which case the descriptor is readable anyway.
        let _ = self.event.write(1);
    }

    /// Passes all queued packets to `work`, `portion` at a time. On return, no earlier packet is
    /// still queued or being processed by another thread.
    pub(crate) fn drain(&self, portion: usize, mut work: impl FnMut(Vec<HeldPacket>)) {
        if !self.pending.load(Ordering::Acquire) {
            return;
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

/// The active holds, by local outer address.
#[derive(Clone, Default)]
pub(crate) struct Holds(HashMap<IpAddr, Arc<Hold>>);

impl Holds {
    /// Returns the hold for packets to or from this outer address.
    pub(crate) fn of(&self, local: IpAddr) -> Option<&Hold> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(&local).map(|hold| &**hold)
    }

    pub(crate) fn insert(&mut self, addresses: &[IpAddr], hold: &Arc<Hold>) {
        let entries = addresses.iter().map(|a| (*a, Arc::clone(hold)));
        self.0.extend(entries);
    }

    /// Removes a hold from those addresses where it has not been replaced.
    pub(crate) fn remove(&mut self, addresses: &[IpAddr], hold: &Arc<Hold>) {
        let same = |other: &Arc<Hold>| Arc::ptr_eq(other, hold);
        for address in addresses {
            if self.0.get(address).is_some_and(same) {
                self.0.remove(address);
            }
        }
    }
}

#[cfg(test)]
mod tests;
