//! The transmit path, from the TUN device to the peers.

mod aggregate;
mod batches;
mod egress;
mod fast_path;
mod fragments;
mod pacer;
mod transmit;
mod tun_reader;
mod tx_batch;

pub(crate) use egress::query_path_mtu;
pub(crate) use pacer::{Pacer, PacerCommand};

use crate::{
    Diversion, DropReason, HeldPacket, PlaneEvent,
    counters::EventRateLimit,
    directory::is_housekeeping,
    hold::Holds,
    tap::{FrameNote, MaybeTapped, Tapped},
    userspace::{
        child::UserspaceChild,
        context::{BatchTime, PlaneContext},
        direction::ThreadRole,
        fast_path::Side,
        iptfs::Carried,
        load::Spreader,
        sender_lock::HeldSenderLocks,
        steering::DeviceRole,
        tun::Tun,
        tx::{
            aggregate::Aggregator,
            egress::{TxDestination, destination},
            tun_reader::TunReader,
            tx_batch::TxBatch,
        },
        virtio::{self, TunOffload},
    },
};
use evergate_catalog::log;
use evergate_esp::{
    SequenceNumbers,
    alias::PeerEnd,
    fragment, icmp, mss,
    packet::{self, Fragment, InnerPacket, PacketSelectors},
    protocol,
    segment::{self, GsoKind, Segments},
    transport,
};
use evergate_model::{Lane, rights::Way};
use evergate_tasks::contain;
use std::{io, mem, sync::Arc, thread};

/// Maximum packets read from the device before the clock is refreshed and a hold can take effect. A
/// GSO packet counts once.
const READS: usize = 64;
/// Number of injected packets processed at a time.
const INBOX_BATCH: usize = 32;
/// The minimum IPv6 MTU (RFC 8200 §5). If the path cannot carry an inner packet of this size, outer
/// packets are fragmented.
const MIN_MTU_V6: usize = 1280;

/// The thread that reads a queue of the TUN device.
pub(crate) struct TxWorker {
    shared: Arc<PlaneContext>,
    /// [`ThreadRole::Out`] or [`ThreadRole::Pacer`].
    role: ThreadRole,
    worker: usize,
    /// The packets that were read.
    tun_reader: TunReader,
    tx_batch: TxBatch,
    aggregator: Aggregator,
    sender_locks: HeldSenderLocks,
    spreader: Spreader<TxBatch>,
    /// The lane of the packets being processed.
    lane: Lane,
    /// Whether those packets were fed, and so must not be relayed.
    is_fed: bool,
    limit: EventRateLimit,
    clock: BatchTime,
    /// The captures of this batch.
    tapped: Option<Tapped>,
}

/// The outcome of an attempt to send a packet.
#[derive(Clone, Copy, PartialEq, Eq)]
#[must_use]
enum Attempt {
    /// The packet was sent, held back, or dropped and counted.
    Done,
    /// The packet's Child SA was replaced in the meantime; retry with the new SA.
    Superseded,
}

/// A packet's Child SA, destination and size limit.
struct TxRoute {
    child: Arc<UserspaceChild>,
    to: TxDestination,
    limit: usize,
}

impl TxWorker {
    pub(crate) fn new(shared: Arc<PlaneContext>, role: ThreadRole, worker: usize) -> Self {
        let clock = shared.clock();
        Self {
            tun_reader: TunReader::new(),
            tx_batch: TxBatch::default(),
            aggregator: Aggregator::default(),
            sender_locks: HeldSenderLocks::new(worker),
            spreader: Spreader::new(&shared.loads, ThreadRole::Out, worker),
            lane: Lane::default(),
            is_fed: false,
            limit: EventRateLimit::share(shared.workers),
            clock,
            tapped: None,
            role,
            worker,
            shared,
        }
    }

    /// Runs until the plane stops.
    pub(crate) fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let mut fds = vec![
            shared.devices.poll_of(self.worker),
            shared.tun.queue(self.worker),
        ];
        if self.worker == 0 {
            fds.push(&shared.clear);
        }
        fds.extend(
            shared
                .fast_path
                .as_ref()
                .map(|f| f.poll_of(self.worker, Side::Inner)),
        );
        while let Some(ready) = shared.wait(&fds, self.spreader.timeout()) {
            self.clock = shared.clock();
            // The inbox is the third descriptor.
            if self.worker == 0 && ready & (1 << 2) != 0 {
                shared.clear.clear_wakeup();
            }
            let Some(batch) = contain("outbound-packets", || self.batch(ready & 1 != 0)) else {
                // The buffers may hold a packet that is not sealed. Dropping the former worker
                // waits for its helpers.
                let new = Self::new(Arc::clone(&shared), self.role, self.worker);
                let Self {
                    mut sender_locks,
                    spreader,
                    ..
                } = mem::replace(&mut self, new);
                drop(spreader);
                shared.progress(self.role, self.worker).end_all();
                sender_locks.release(None, &shared.waiters);
                continue;
            };
            let reads = match batch {
                Ok(reads) => reads,
                Err(error) => {
                    log!(PlaneThreadFailed, %error, "cannot read the TUN device: this worker stops sending");
                    return;
                }
            };
            let start = |helpers| batches::start_pipeline(&shared, self.worker, helpers);
            self.spreader.worked(self.clock.instant, start);
            let drained = (reads < READS).then_some(reads);
            if let Some(pause) = self.aggregator.pause(self.clock.instant, drained) {
                thread::sleep(pause);
            }
        }
    }

    /// Processes injected packets, which go ahead of those in the device.
    fn drain_inbox(&mut self, shared: &PlaneContext, holds: &Holds) {
        self.is_fed = true;
        let had_any = shared.clear.drain(INBOX_BATCH, |packets| {
            for packet in packets {
                let (lane, mut bytes) = match packet {
                    HeldPacket::Clear(bytes) => (Lane::default(), bytes),
                    HeldPacket::InLane(lane, bytes) => (lane, bytes),
                    HeldPacket::Outer(_) | HeldPacket::Reply(_) | HeldPacket::Event(_) => {
                        shared.traffic.dropped(DropReason::MalformedInner);
                        continue;
                    }
                };
                self.lane = lane;
                self.packet(&mut bytes, holds);
            }
            self.transmit();
        });
        self.is_fed = false;
        if had_any {
            shared.directory.note_drained();
        }
    }

    /// Reads the plane's own device, and the others if one of them is ready. Returns the number of
    /// packets read.
    fn batch(&mut self, others: bool) -> io::Result<usize> {
        let shared = Arc::clone(&self.shared);
        let holds = shared.enter(ThreadRole::Out, self.worker);
        self.tapped = shared.taps.now();
        self.drain_inbox(&shared, &holds);
        let mut read = self.read((&shared.tun, self.worker), Some(Lane::default()), &holds);
        if others {
            for device in shared.devices.ready(self.worker) {
                match self.read((&device.tun, 0), device.role.lane(), &holds) {
                    Ok(more) => read = read.map(|count| count + more),
                    Err(_) => shared.devices.lost(&device),
                }
            }
        }
        let fast = self.read_fast_path(&shared, &holds);
        self.transmit();
        read.map(|count| count + fast)
    }

    /// Reads a queue of a device, and counts the packets. Without a lane, they are discarded.
    fn read(
        &mut self,
        (tun, queue): (&Tun, usize),
        lane: Option<Lane>,
        holds: &Holds,
    ) -> io::Result<usize> {
        let mut left = READS;
        let mut more = Ok(true);
        self.lane = lane.unwrap_or_default();
        while left > 0 && matches!(more, Ok(true)) {
            // Moved out, so that `self` can be borrowed while its packets are processed.
            let mut tun_reader = mem::take(&mut self.tun_reader);
            more = tun_reader.fill(tun, queue, left);
            tun_reader.look_ahead(&self.shared.tables);
            left -= tun_reader.len();
            for (header, packet) in tun_reader.packets().filter(|_| lane.is_some()) {
                self.arrived(header, packet, holds);
            }
            self.tun_reader = tun_reader;
        }
        more.map(|_| READS - left)
    }

    /// Handles a packet read from the device.
    fn arrived(&mut self, header: &[u8; virtio::LEN], packet: &mut [u8], holds: &Holds) {
        match virtio::parse(header) {
            Some(TunOffload::Nothing) => self.packet(packet, holds),
            Some(TunOffload::Checksum { start, offset }) => {
                match segment::complete_checksum(packet, start, offset) {
                    Ok(()) => self.packet(packet, holds),
                    Err(_) => self.shared.traffic.dropped(DropReason::MalformedInner),
                }
            }
            Some(TunOffload::Segments(kind, size)) => self.gso_packet(packet, kind, size, holds),
            None => self.shared.traffic.dropped(DropReason::MalformedInner),
        }
    }

    /// Selects the Child SA and destination for a packet. Returns `None` if it must be held back
    /// or relayed (`held` is called), or dropped (counted `count` times).
    fn route(
        &mut self,
        bytes: &[u8],
        inner: &InnerPacket,
        count: usize,
        holds: &Holds,
        held: impl FnOnce(Diversion<'_>),
    ) -> Option<TxRoute> {
        let (mut child, mut queue) = self.lookup(&inner.selectors, holds);
        // An ICMP error uses the SA that a reply to the quoted packet would use (RFC 4301 §6.2).
        if child.is_none()
            && queue.is_none()
            && let Some(answers) = icmp::reply_selectors(bytes, inner)
        {
            (child, queue) = self.lookup(&answers, holds);
        }
        if let Some(queue) = queue {
            held(queue);
            return None;
        }
        let Some(child) = child else {
            self.no_child(&inner.selectors, count);
            return None;
        };
        if child.is_hidden_by_alias(inner.selectors.destination) {
            self.refused(&child, DropReason::NoChild, count, bytes);
            return None;
        }
        let path = child.path.load();
        if self.lane.interface.is_some() && egress::is_own(&self.shared, &path, inner) {
            self.refused(&child, DropReason::Loop, count, bytes);
            return None;
        }
        if let Some(hold) = holds.of_sa(path.outer.local.ip(), child.spi_in) {
            held(Diversion::Hold(hold));
            return None;
        }
        if !child.gate.is_open(self.clock.boot) {
            self.refused(&child, DropReason::NoLease, count, bytes);
            return None;
        }
        let ask = || query_path_mtu(&self.shared, &path);
        let path_mtu = self.shared.paths.mtu(&path, self.clock.ms, ask);
        let Some(to) = destination(
            &self.shared,
            self.worker,
            &child,
            &path,
            inner.traffic_class,
            &self.clock,
        ) else {
            self.refused(&child, DropReason::SendFailed, count, bytes);
            return None;
        };
        let limit = child.max_inner(&path.outer, path_mtu);
        drop(path);
        self.claim(&child);
        Some(TxRoute { child, to, limit })
    }

    /// Returns the installed Child SA for a packet, and the queue that takes the packet instead.
    #[inline]
    fn lookup<'h>(
        &self,
        packet: &PacketSelectors,
        holds: &'h Holds,
    ) -> (Option<Arc<UserspaceChild>>, Option<Diversion<'h>>) {
        let PlaneContext {
            tables, directory, ..
        } = &*self.shared;
        let child = tables.outbound_for(self.worker, self.lane, packet);
        // No other SA has a client's address (invariant 6).
        if child.as_ref().is_some_and(|child| child.peer_is_client) {
            return (child, None);
        }
        let installed = child.as_ref().map(|child| child.spi_in);
        let now = self.clock.boot;
        let queue = directory.queue_for(self.lane, packet, installed, holds, self.is_fed, now);
        (child, queue)
    }

    fn packet(&mut self, bytes: &mut [u8], holds: &Holds) {
        let Ok(inner) = packet::parse(bytes) else {
            return self.shared.traffic.dropped(DropReason::MalformedInner);
        };
        if inner.fragment != Fragment::No && self.needs_all_fragments(&inner) {
            return self.collect(bytes, &inner, holds);
        }
        self.send(bytes, &inner, holds, false);
    }

    /// Sends a packet. `was_fragmented` means that its source had fragmented it, so we may too.
    fn send(&mut self, bytes: &mut [u8], inner: &InnerPacket, holds: &Holds, was_fragmented: bool) {
        while self.attempt(bytes, inner, holds, was_fragmented) == Attempt::Superseded {}
    }

    /// Sends a packet on its current Child SA, or holds or drops it.
    fn attempt(
        &mut self,
        bytes: &mut [u8],
        inner: &InnerPacket,
        holds: &Holds,
        was_fragmented: bool,
    ) -> Attempt {
        let lane = self.lane;
        let hold = |hold: Diversion<'_>| hold.push(HeldPacket::inner(lane, bytes.to_vec()));
        let Some(route) = self.route(bytes, inner, 1, holds, hold) else {
            return Attempt::Done;
        };
        let TxRoute {
            child,
            mut to,
            limit,
        } = route;
        if let Err(reason) = child.permit(Way::ToClient, (bytes, inner), self.clock.boot) {
            self.refused(&child, reason, 1, bytes);
            return Attempt::Done;
        }
        if mss::is_syn(bytes, inner) {
            mss::clamp(bytes, limit.min(self.shared.device_mtu(&child)));
        }
        let ipv6 = inner.selectors.destination.is_ipv6();
        let fragmentable = may_fragment(&child)
            || inner.total_len > limit
                && match ipv6 {
                    true => was_fragmented || inner.total_len <= MIN_MTU_V6,
                    // Fragment after encryption (RFC 4303 §3.3.4).
                    false => fragments::carries_whole(&child) && !inner.dont_fragment,
                };
        let bytes = &bytes[..inner.total_len];
        if fragmentable {
            to = to.fragmentable();
        }
        if inner.total_len > limit && !to.fragmentable {
            let limit = if ipv6 { limit.max(MIN_MTU_V6) } else { limit };
            return self.too_big(bytes, &child, inner, limit, to);
        }
        match covered(&child, bytes, inner) {
            Ok(covered) => self.seal_one(&child, to, &covered, inner),
            Err(reason) => {
                self.refused(&child, reason, 1, bytes);
                Attempt::Done
            }
        }
    }

    /// Segments and sends a GSO packet.
    fn gso_packet(&mut self, bytes: &[u8], kind: GsoKind, size: usize, holds: &Holds) {
        let parsed = packet::parse(bytes);
        let segments = parsed.map(|inner| (inner, Segments::new(bytes, &inner, kind, size)));
        let Ok((inner, Ok(segments))) = segments else {
            return self.shared.traffic.dropped(DropReason::MalformedInner);
        };
        let each = |from: usize, take: &mut dyn FnMut(Vec<u8>)| {
            for i in from..segments.count() {
                let mut packet = vec![0; segments.len(i)];
                segments.write(i, &mut packet);
                take(packet);
            }
        };
        let lane = self.lane;
        let hold =
            |hold: Diversion<'_>| each(0, &mut |one| hold.push(HeldPacket::inner(lane, one)));
        let Some(route) = self.route(bytes, &inner, segments.count(), holds, hold) else {
            return;
        };
        let alone = route.child.transport.is_some() || may_fragment(&route.child);
        if segments.max_len() > route.limit || alone {
            // Slow path: the path MTU is below the device's and senders are about to be notified,
            // or the SA uses transport mode or does not set DF.
            return each(0, &mut |mut packet| self.packet(&mut packet, holds));
        }
        if let Err(reason) = route
            .child
            .permit(Way::ToClient, (bytes, &inner), self.clock.boot)
        {
            return self.refused(&route.child, reason, segments.count(), bytes);
        }
        if let Some(iptfs) = &route.child.iptfs {
            let left = self.aggregate_segments((&route, iptfs), &segments, &inner);
            return each(left, &mut |mut packet| self.packet(&mut packet, holds));
        }
        let mut next = 0;
        let next_header = packet::next_header(bytes);
        let spi_in = route.child.spi_in;
        let tapped = self.tapped.clone();
        while next < segments.count() {
            let left = segments.count() - next;
            let Some(numbers) = self.numbers(&route.child, left) else {
                if self.no_number(&route.child, &inner.selectors, left, bytes)
                    == Attempt::Superseded
                {
                    return each(next, &mut |mut packet| self.packet(&mut packet, holds));
                }
                return;
            };
            for number in numbers {
                let put = |room: &mut [u8]| {
                    segments.write(next, room);
                    tapped.clear(spi_in, true, room, None);
                    route.child.translate(room, PeerEnd::Destination);
                };
                let len = segments.len(next);
                let lens = (len, Carried::one(len));
                self.seal(&route.child, route.to, number, lens, next_header, put);
                next += 1;
            }
        }
    }

    /// Drops `count` packets of a Child SA. A capture records a GSO packet once instead of its
    /// segments.
    fn refused(&self, child: &UserspaceChild, reason: DropReason, count: usize, packet: &[u8]) {
        child.dropped_many(reason, count, &self.shared.traffic);
        let note = Some(FrameNote::Dropped(reason));
        self.tapped.clear(child.spi_in, true, packet, note);
    }

    fn no_child(&mut self, packet: &PacketSelectors, count: usize) {
        let traffic = &self.shared.traffic;
        let src = packet.source;
        let dst = packet.destination;
        if is_housekeeping(dst) {
            return traffic.dropped_many(DropReason::Multicast, count);
        }
        traffic.dropped_many(DropReason::NoChild, count);
        if !self.limit.admit_packet(packet, self.clock.instant) {
            return;
        }
        // Advisory: the next packet reports it again.
        let _ = self.shared.events.emit(PlaneEvent::NoChild {
            src,
            dst,
            protocol: packet.protocol,
            ports: packet.ports,
            interface: self.lane.interface,
        });
    }

    /// Notifies the sender of an oversized packet, or fragments it before encryption (RFC 4301 §8).
    fn too_big(
        &mut self,
        bytes: &[u8],
        child: &Arc<UserspaceChild>,
        inner: &InnerPacket,
        limit: usize,
        to: TxDestination,
    ) -> Attempt {
        if inner.dont_fragment {
            self.refused(child, DropReason::TooBig, 1, bytes);
            // Use the destination as the source: it passes the reverse path filter, and hosts do
            // not check which router reports.
            let source = inner.selectors.destination;
            let device = self.lane.interface.map(DeviceRole::Interface);
            if let Some(message) = icmp::too_big(bytes, limit, source)
                && let Err(error) = self.shared.write_to(device, |tun| tun.write(&message))
            {
                tracing::debug!(%error, "cannot send an ICMP error for a packet that is too big");
            }
            return Attempt::Done;
        }
        let Ok(fragments) = fragment::ipv4(bytes, limit) else {
            self.refused(child, DropReason::TooBig, 1, bytes);
            return Attempt::Done;
        };
        for fragment in fragments {
            let covered = Covered {
                bytes: &fragment,
                packet: &fragment,
                next_header: protocol::IPV4,
                inner_len: fragment.len(),
            };
            // The retry duplicates the fragments already sealed, which is harmless.
            if self.seal_one(child, to, &covered, inner) == Attempt::Superseded {
                return Attempt::Superseded;
            }
        }
        Attempt::Done
    }

    /// Takes up to `most` sequence numbers. `None` if none is left.
    fn numbers(&self, child: &UserspaceChild, most: usize) -> Option<SequenceNumbers> {
        let numbers = child.outbound.next_seqs(most).ok()?;
        if let Some(remaining) = child.reserve.used(numbers.len() as u64, self.clock.ms) {
            self.low(child, remaining);
        }
        Some(numbers)
    }

    /// Handles `count` packets for which no sequence number is left. They are dropped unless the
    /// Child SA was replaced since the lookup.
    fn no_number(
        &self,
        child: &Arc<UserspaceChild>,
        packet: &PacketSelectors,
        count: usize,
        bytes: &[u8],
    ) -> Attempt {
        let sends_now = self
            .shared
            .tables
            .outbound_for(self.worker, self.lane, packet);
        if sends_now.is_some_and(|other| !Arc::ptr_eq(&other, child)) {
            return Attempt::Superseded;
        }
        self.refused(child, DropReason::Exhausted, count, bytes);
        if child.reserve.should_report() {
            self.low(child, 0);
        }
        Attempt::Done
    }

    fn low(&self, child: &UserspaceChild, remaining: u64) {
        let event = PlaneEvent::LowReservation {
            spi_in: child.spi_in,
            remaining,
            rate: child.reserve.peak(),
        };
        if !self.shared.events.emit(event) {
            child.reserve.report_failed();
        }
    }

    fn seal_one(
        &mut self,
        child: &Arc<UserspaceChild>,
        to: TxDestination,
        covered: &Covered<'_>,
        inner: &InnerPacket,
    ) -> Attempt {
        if let Some(iptfs) = &child.iptfs {
            return self.aggregate((child, iptfs), to, covered.packet, inner);
        }
        let Some(number) = self.numbers(child, 1).and_then(|mut n| n.next()) else {
            return self.no_number(child, &inner.selectors, 1, covered.packet);
        };
        self.tapped.clear(child.spi_in, true, covered.packet, None);
        let put = |room: &mut [u8]| {
            room.copy_from_slice(covered.bytes);
            child.translate(room, PeerEnd::Destination);
        };
        let lens = (covered.bytes.len(), Carried::one(covered.inner_len));
        self.seal(child, to, number, lens, Some(covered.next_header), put);
        Attempt::Done
    }
}

/// Whether the SA's outer packets may be fragmented regardless of the inner DF bit.
fn may_fragment(child: &UserspaceChild) -> bool {
    !child.headers.df && child.transport.is_none()
}

/// The part of a packet that ESP protects, and its protocol.
struct Covered<'b> {
    bytes: &'b [u8],
    /// The whole packet.
    packet: &'b [u8],
    next_header: u8,
    inner_len: usize,
}

/// Returns the part of a packet that ESP protects on this Child SA.
fn covered<'b>(
    child: &UserspaceChild,
    packet: &'b [u8],
    inner: &InnerPacket,
) -> Result<Covered<'b>, DropReason> {
    let (range, next_header) = match child.transport {
        None => {
            let next_header = packet::next_header(packet).ok_or(DropReason::MalformedInner)?;
            (0..inner.total_len, next_header)
        }
        Some(_) => transport::covered(packet, inner).map_err(|_| DropReason::NotTransportable)?,
    };
    Ok(Covered {
        bytes: &packet[range],
        packet: &packet[..inner.total_len],
        next_header,
        inner_len: inner.total_len,
    })
}
