//! The receive path: ESP from the peers to the TUN device, and IKE to the dispatcher.

mod aggregate;
mod fragments;
mod handoff;
pub(super) mod tun_writer;

use crate::{
    DatagramKind, DropReason, HeldPacket, OuterDatagram, PlaneEvent,
    counters::{EventRateLimit, forward_ike},
    hold::Holds,
    sockets::{OuterSocket, SocketRole},
    sys::{BATCH, Frames, Received, RecvBatch},
    tap::{MaybeTapped, Tapped},
    userspace::{
        child::UserspaceChild,
        context::{BatchTime, PlaneContext},
        direction::ThreadRole,
        link,
        mailbox::Packets,
        rx::tun_writer::{TunWriter, TunWriterBuffers, deliver},
        wesp::{self, Wrapper},
    },
};
use evergate_esp::{
    AHEAD, EspOpenError, icmp, mss,
    packet::{self, InnerPacket},
    protocol, spi_of, transport, tunnel, udp,
};
use evergate_model::{Endpoints, Transport};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::AsFd,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

/// A batch of at least this many ring packets indicates that more will follow.
const BUSY: usize = 4;
/// Delay after a busy batch, like a network card's interrupt coalescing. Fetching packets one by
/// one costs more than decrypting them, and writing them to the device singly costs the kernel
/// twice as much as ten at a time. The kernel may add up to the same delay again.
const COALESCE: Duration = Duration::from_micros(50);
/// Bytes of reassembled IP-TFS packets that can be coalesced in one batch. Pages that are never
/// used cost nothing.
const JOINED_ROOM: usize = 1 << 20;
/// Interval between sweeps for SAs whose grace period has ended.
const SWEEP: Duration = Duration::from_millis(100);

/// The thread that reads a worker's outer sockets.
pub(crate) struct RxWorker {
    shared: Arc<PlaneContext>,
    worker: usize,
    batch: RecvBatch,
    /// The buffer for packets from other workers.
    handed: Packets,
    writer_buffers: TunWriterBuffers,
    /// Holds the packets of a batch that were put together from IP-TFS fragments.
    joined: Vec<u8>,
    limit: EventRateLimit,
    clock: BatchTime,
    swept: Instant,
}

/// The addresses and traffic class of a received outer packet.
#[derive(Clone, Copy)]
pub(crate) struct RecvMeta {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) traffic_class: u8,
}

/// Context for processing a batch of datagrams.
pub(crate) struct RxContext<'a> {
    pub(crate) shared: &'a PlaneContext,
    limit: &'a mut EventRateLimit,
    clock: &'a BatchTime,
    holds: &'a Holds,
    /// The active captures.
    tapped: Option<Tapped>,
    /// The previous packet's Child SA, which the next packet usually shares.
    last: Option<CachedChild>,
    /// The last destination found to be local, which the next packet usually shares.
    local: Option<IpAddr>,
    /// Set while packets may be for other workers.
    reader: Option<handoff::Reader>,
}

/// A Child SA that was looked up in this batch.
#[derive(Clone)]
struct CachedChild {
    child: Arc<UserspaceChild>,
    /// The peer's address as seen in this batch.
    remote: Option<SocketAddr>,
}

/// The evidence that a packet gives about its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RxVerdict {
    /// The sender is an authenticated peer.
    Authentic,
    /// The packet proves nothing either way.
    Inconclusive,
    /// The packet is invalid.
    Invalid,
}

impl RxWorker {
    pub(crate) fn new(shared: Arc<PlaneContext>, worker: usize) -> Self {
        let clock = shared.clock();
        Self {
            worker,
            batch: RecvBatch::new(),
            handed: Packets::default(),
            writer_buffers: TunWriterBuffers::default(),
            joined: vec![0; JOINED_ROOM],
            limit: EventRateLimit::share(clock.instant, shared.workers),
            swept: clock.instant,
            clock,
            shared,
        }
    }

    /// Runs until the plane stops.
    pub(crate) fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let sockets = shared.sockets.of(self.worker).all();
        let mut fds: Vec<&dyn AsFd> = sockets.iter().map(|s| s as &dyn AsFd).collect();
        fds.push(&shared.mailboxes[self.worker]);
        // The first worker does the plane-wide tasks.
        let sweep = (self.worker == 0).then_some(SWEEP);
        if self.worker == 0 {
            fds.push(&shared.outer);
        }
        while let Some(ready) = shared.wait(&fds, sweep) {
            self.clock = shared.clock();
            if self.worker == 0 {
                shared.outer.clear_wakeup();
                self.drain_inbox(&shared.enter(ThreadRole::In, self.worker));
            }
            let mut busy = false;
            for (index, socket) in sockets.iter().enumerate() {
                if ready & (1 << index) != 0 {
                    busy |= self.read(socket);
                }
            }
            if ready & (1 << sockets.len()) != 0 {
                self.read_mailbox();
            }
            if self.worker == 0 {
                self.sweep();
            }
            if busy {
                thread::sleep(COALESCE);
            }
        }
    }

    /// Processes injected packets, which go ahead of those in the sockets.
    fn drain_inbox(&mut self, holds: &Holds) {
        let (shared, writer_buffers) = (&self.shared, &mut self.writer_buffers);
        shared.outer.drain(BATCH, |mut packets| {
            let mut rx = RxContext::new(shared, &mut self.limit, &self.clock, holds);
            let mut tun_writer = writer_buffers.take(&mut self.joined);
            for packet in &mut packets {
                let HeldPacket::Outer(datagram) = packet else {
                    continue;
                };
                let meta = RecvMeta {
                    local: datagram.local,
                    remote: datagram.remote,
                    traffic_class: datagram.traffic_class,
                };
                rx.process(datagram.kind, &meta, &mut datagram.bytes, &mut tun_writer);
            }
            *writer_buffers = tun_writer.finish(shared);
        });
    }

    /// Reads a single batch, so that a busy socket cannot starve the others. Returns whether to let
    /// more packets accumulate before the next read.
    fn read(&mut self, socket: &OuterSocket) -> bool {
        let Some(mut ring) = socket.ring() else {
            self.read_queue(socket);
            return false;
        };
        let mut frames = ring.take();
        match frames.lost(socket.as_fd()) {
            Ok(lost) => self.overrun(lost as usize),
            Err(error) => tracing::debug!(%error, "cannot read the count of lost packets"),
        }
        self.frames(socket, &mut frames);
        let busy = frames.count() >= BUSY;
        if frames.may_be_queued() {
            self.read_queue(socket);
        }
        busy
    }

    /// Processes the packets in a packet socket's ring.
    fn frames(&mut self, socket: &OuterSocket, frames: &mut Frames<'_>) {
        let shared = Arc::clone(&self.shared);
        let holds = shared.enter(ThreadRole::In, self.worker);
        self.drain_inbox(&holds);
        look_ahead(&shared, socket, frames.peek());
        let mut rx =
            RxContext::new(&shared, &mut self.limit, &self.clock, &holds).read_by(self.worker);
        let mut tun_writer = self.writer_buffers.take(&mut self.joined);
        for packet in frames.packets() {
            rx.frame(packet, &mut tun_writer);
        }
        rx.wake_others();
        self.writer_buffers = tun_writer.finish(&shared);
    }

    /// Processes the packets in a socket's queue.
    fn read_queue(&mut self, socket: &OuterSocket) {
        if socket.queues_errors() && self.batch.discard_errors(socket.as_fd()) {
            self.shared.invalidate_path_mtus(&self.clock);
        }
        // Nothing there, or an error that belongs to a datagram that we sent: nothing is lost.
        if let Err(error) = self.batch.recv(socket.as_fd()) {
            tracing::trace!(role = ?socket.role, %error, "nothing received");
            return;
        }
        let shared = Arc::clone(&self.shared);
        let holds = shared.enter(ThreadRole::In, self.worker);
        self.drain_inbox(&holds);
        look_ahead(&shared, socket, self.batch.peek());
        let mut rx =
            RxContext::new(&shared, &mut self.limit, &self.clock, &holds).read_by(self.worker);
        let mut tun_writer = self.writer_buffers.take(&mut self.joined);
        for (received, bytes) in self.batch.arrived() {
            let meta = recv_meta(socket, &received);
            let each = received.segment.unwrap_or(bytes.len()).max(1);
            let (first, others) = bytes.split_at_mut(each.min(bytes.len()));
            rx.datagram(socket, &meta, first, &mut tun_writer);
            for datagram in others.chunks_mut(each) {
                rx.datagram(socket, &meta, datagram, &mut tun_writer);
            }
        }
        rx.wake_others();
        self.writer_buffers = tun_writer.finish(&shared);
        self.overrun(socket.newly_lost(&self.batch));
    }

    /// Counts packets lost to a receive buffer overrun.
    fn overrun(&self, packets: usize) {
        let traffic = &self.shared.traffic;
        traffic.dropped_many(DropReason::Overrun, packets);
    }

    fn sweep(&mut self) {
        let now = self.clock.instant;
        if now.saturating_duration_since(self.swept) < SWEEP {
            return;
        }
        self.swept = now;
        if self.shared.tables.is_due(now) {
            self.shared.tables.sweep(now);
        }
    }
}

/// Prefetches the Child SAs of a batch. When packets belong to many SAs, cache misses would
/// otherwise take most of the time.
fn look_ahead<'b>(
    shared: &PlaneContext,
    socket: &OuterSocket,
    datagrams: impl Iterator<Item = &'b [u8]>,
) {
    let (mut spis, mut count) = ([0; AHEAD], 0);
    for datagram in datagrams {
        let header = match (socket.role, socket.ipv4) {
            (SocketRole::Ike | SocketRole::Wesp, _) => return,
            (SocketRole::Esp, true) => ipv4_header_len(datagram),
            (SocketRole::Link(_), true) => link::V4,
            (SocketRole::Link(_), false) => link::V6,
            _ => 0,
        };
        let Some(spi) = datagram.get(header..).and_then(spi_of) else {
            continue;
        };
        if count < AHEAD && (count == 0 || spis[count - 1] != spi) {
            spis[count] = spi;
            count += 1;
        }
    }
    if count > 1 {
        shared.tables.look_ahead_in(&spis[..count]);
    }
}

fn recv_meta(socket: &OuterSocket, received: &Received) -> RecvMeta {
    let any: IpAddr = if socket.ipv4 {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let mut remote = received.remote;
    if socket.role.is_raw() {
        // Raw sockets put the protocol in the port field.
        remote.set_port(0);
    }
    RecvMeta {
        local: SocketAddr::new(received.local.unwrap_or(any), socket.port),
        remote,
        traffic_class: received.traffic_class,
    }
}

/// Raw IPv4 sockets deliver the header too.
fn ipv4_header_len(datagram: &[u8]) -> usize {
    datagram.first().map_or(0, |b| usize::from(b & 0x0f) * 4)
}

impl<'a> RxContext<'a> {
    pub(crate) fn new(
        shared: &'a PlaneContext,
        limit: &'a mut EventRateLimit,
        clock: &'a BatchTime,
        holds: &'a Holds,
    ) -> Self {
        Self {
            shared,
            limit,
            clock,
            holds,
            tapped: shared.taps.now(),
            last: None,
            local: None,
            reader: None,
        }
    }

    /// Processes a datagram from a socket.
    fn datagram<'p>(
        &mut self,
        socket: &OuterSocket,
        meta: &RecvMeta,
        datagram: &'p mut [u8],
        tun_writer: &mut TunWriter<'p>,
    ) {
        match socket.role {
            SocketRole::Ike => {
                self.process(DatagramKind::Ike, meta, datagram, tun_writer);
            }
            SocketRole::Nat => match udp::classify(datagram) {
                udp::NatDatagram::Keepalive => self.shared.control.keepalives_in.add(1),
                udp::NatDatagram::Ike(message) => {
                    let marker = datagram.len() - message.len();
                    let message = datagram.get_mut(marker..).unwrap_or_default();
                    self.process(DatagramKind::Ike, meta, message, tun_writer);
                }
                udp::NatDatagram::Esp(_) => {
                    self.process(DatagramKind::EspInUdp, meta, datagram, tun_writer);
                }
                udp::NatDatagram::Unknown => {
                    self.shared.traffic.dropped(DropReason::MalformedOuter);
                }
            },
            SocketRole::Link(_) => self.frame(datagram, tun_writer),
            SocketRole::Esp | SocketRole::Wesp => {
                let header = if socket.ipv4 {
                    ipv4_header_len(datagram)
                } else {
                    0
                };
                let packet = datagram.get_mut(header..).unwrap_or_default();
                let kind = match socket.role {
                    SocketRole::Wesp => DatagramKind::Wesp,
                    _ => DatagramKind::Esp,
                };
                self.process(kind, meta, packet, tun_writer);
            }
        }
    }

    /// Processes a packet from a packet socket.
    fn frame<'p>(&mut self, packet: &'p mut [u8], tun_writer: &mut TunWriter<'p>) {
        let Some(parsed) = link::parse(packet) else {
            return self.shared.traffic.dropped(DropReason::MalformedOuter);
        };
        let meta = RecvMeta {
            local: SocketAddr::new(parsed.destination, 0),
            remote: SocketAddr::new(parsed.source, 0),
            traffic_class: parsed.traffic_class,
        };
        let esp = packet.get_mut(parsed.start..parsed.end).unwrap_or_default();
        if self.is_ours(parsed.destination, esp) {
            self.process(DatagramKind::Esp, &meta, esp, tun_writer);
        }
    }

    /// Whether a packet is for this host rather than to be forwarded. A newly added address may not
    /// be known as local yet, so the Child SA's address is checked too.
    fn is_ours(&mut self, destination: IpAddr, esp: &[u8]) -> bool {
        if self.local == Some(destination) {
            return true;
        }
        let links = self.shared.links.as_ref();
        if links.is_some_and(|links| links.is_local(destination)) {
            self.local = Some(destination);
            return true;
        }
        spi_of(esp)
            .and_then(|spi| self.shared.tables.inbound(spi))
            .is_some_and(|child| child.path.load().outer.local.ip() == destination)
    }

    /// Processes a datagram, unless it must be held back.
    pub(crate) fn process<'p>(
        &mut self,
        kind: DatagramKind,
        meta: &RecvMeta,
        bytes: &'p mut [u8],
        tun_writer: &mut TunWriter<'p>,
    ) -> RxVerdict {
        // Before the hold, so that one thread puts all packets of an SA there, in order.
        if self.reader.is_some() && self.hands_off(kind, meta, bytes) {
            return RxVerdict::Inconclusive;
        }
        if let Some(hold) = self.holds.of(meta.local.ip()) {
            hold.push(HeldPacket::Outer(OuterDatagram {
                kind,
                local: meta.local,
                remote: meta.remote,
                traffic_class: meta.traffic_class,
                bytes: bytes.to_vec(),
            }));
            return RxVerdict::Inconclusive;
        }
        match kind {
            DatagramKind::Ike => self.ike(meta, Transport::Udp, bytes),
            DatagramKind::IkeInTcp(end) => self.ike(meta, Transport::Tcp(end), bytes),
            DatagramKind::EspInUdp
            | DatagramKind::EspInTcp(_)
            | DatagramKind::Esp
            | DatagramKind::Wesp => self.esp(meta, kind, bytes, tun_writer),
        }
    }

    fn ike(&self, meta: &RecvMeta, transport: Transport, message: &[u8]) -> RxVerdict {
        let shared = self.shared;
        let ends = (meta.local, meta.remote);
        let nat_port = shared.config.nat_port;
        self.tapped.ike(false, ends, nat_port, transport, message);
        let ends = Endpoints {
            local: meta.local,
            remote: meta.remote,
            transport,
        };
        forward_ike(
            &shared.events,
            &shared.control,
            &shared.traffic,
            ends,
            message,
        );
        RxVerdict::Inconclusive
    }

    /// Processes ESP or WESP received over UDP, TCP or plain IP.
    fn esp<'p>(
        &mut self,
        meta: &RecvMeta,
        kind: DatagramKind,
        packet: &'p mut [u8],
        tun_writer: &mut TunWriter<'p>,
    ) -> RxVerdict {
        let shared = self.shared;
        let wrapper = Wrapper::of(kind, meta.remote.ip(), packet);
        let Some(spi) = spi_of(&packet[wrapper.map_or(0, |w| w.len)..]) else {
            shared.traffic.dropped(DropReason::MalformedOuter);
            return RxVerdict::Invalid;
        };
        if self.last.as_ref().is_none_or(|l| l.child.spi_in != spi) {
            self.last = self.find(spi);
        }
        if self.last.is_none() {
            let kept = shared.early().keep(spi, || early(meta, kind, packet));
            if kept {
                return RxVerdict::Inconclusive;
            }
            // It may just have been installed.
            self.last = self.find(spi);
        }
        let Some(last) = &mut self.last else {
            self.unknown(spi, meta);
            return RxVerdict::Invalid;
        };
        let ends = (meta.local, meta.remote);
        let closed = self
            .tapped
            .before_opening(spi, ends, meta.traffic_class, kind, packet);
        let opened = wesp::unwrapped(&last.child, wrapper, packet)
            .and_then(|esp| open(shared, last, self.clock, meta, kind.transport(), esp));
        if let Some(closed) = closed {
            closed.opened(self.tapped.as_ref(), opened.as_ref().err().copied());
        }
        match opened {
            Ok(content) => {
                if last.child.confirm_by_peer() {
                    shared.tables.promote(&last.child);
                }
                let delivery = Delivery {
                    shared,
                    child: &last.child,
                    clock: self.clock,
                    tapped: &self.tapped,
                };
                delivery.deliver(content, tun_writer);
                RxVerdict::Authentic
            }
            Err(reason) => {
                last.child.dropped(reason, &shared.traffic);
                match reason {
                    DropReason::NotAuthentic
                    | DropReason::MalformedOuter
                    | DropReason::WespMismatch => RxVerdict::Invalid,
                    _ => RxVerdict::Inconclusive,
                }
            }
        }
    }

    fn find(&self, spi: u32) -> Option<CachedChild> {
        let child = self.shared.tables.inbound(spi);
        child.map(|child| CachedChild {
            child,
            remote: None,
        })
    }

    fn unknown(&mut self, spi: u32, meta: &RecvMeta) {
        self.shared.traffic.dropped(DropReason::UnknownSpi);
        if self
            .limit
            .admit((spi, meta.remote.ip()), self.clock.instant)
        {
            // Advisory: the next packet reports it again.
            let _ = self.shared.events.emit(PlaneEvent::UnknownSpi {
                spi,
                local: meta.local,
                remote: meta.remote,
            });
        }
    }
}

/// Copies an ESP packet as received, for buffering.
fn early(meta: &RecvMeta, kind: DatagramKind, packet: &[u8]) -> OuterDatagram {
    OuterDatagram {
        kind,
        local: meta.local,
        remote: meta.remote,
        traffic_class: meta.traffic_class,
        bytes: packet.to_vec(),
    }
}

/// The decrypted content of an ESP packet.
enum Decrypted<'p> {
    /// A whole packet.
    Inside(&'p mut [u8], InnerPacket),
    /// A transport-mode packet with a rebuilt IP header.
    Restored(Vec<u8>),
    /// A packet, and the fragments that are to be delivered in its place.
    Fragments(&'p [u8], Vec<Vec<u8>>),
    /// An AGGFRAG payload, whose packets are yet to be checked, and its sequence number.
    Aggregate(&'p mut [u8], u64),
}

/// What it takes to deliver the content of a Child SA's packets.
struct Delivery<'a> {
    shared: &'a PlaneContext,
    child: &'a Arc<UserspaceChild>,
    clock: &'a BatchTime,
    tapped: &'a Option<Tapped>,
}

impl Delivery<'_> {
    #[inline]
    fn deliver<'p>(&self, content: Decrypted<'p>, tun_writer: &mut TunWriter<'p>) {
        let Self { shared, child, .. } = *self;
        let capture = |packet: &[u8]| self.tapped.clear(child.spi_in, false, packet, None);
        match content {
            Decrypted::Inside(packet, inner) => {
                capture(packet);
                tun_writer.put(shared, child, packet, &inner);
            }
            Decrypted::Restored(packet) => {
                capture(&packet);
                deliver(shared, child, &packet);
            }
            Decrypted::Fragments(packet, due) => {
                capture(packet);
                due.iter().for_each(|one| deliver(shared, child, one));
            }
            Decrypted::Aggregate(payload, seq) => self.aggregate(payload, seq, tun_writer),
        }
    }
}

/// Opens a packet and returns its content, ready for the kernel.
fn open<'p>(
    shared: &PlaneContext,
    last: &mut CachedChild,
    clock: &BatchTime,
    meta: &RecvMeta,
    by: Option<Transport>,
    packet: &'p mut [u8],
) -> Result<Decrypted<'p>, DropReason> {
    let child = &last.child;
    let opened = child.inbound.open(packet).map_err(|e| match e {
        EspOpenError::Malformed => DropReason::MalformedOuter,
        EspOpenError::Replayed(_) => DropReason::Replay,
        EspOpenError::Integrity => DropReason::NotAuthentic,
        EspOpenError::Padding => DropReason::MalformedPayload,
    })?;
    child.last_inbound.set(clock.unix_ms);
    child.activity.mark();
    if let Some(transport) = by
        && last.remote != Some(meta.remote)
    {
        note_remote(shared, child, (meta.remote, transport), opened.seq);
        last.remote = Some(meta.remote);
    }
    if opened.is_dummy() {
        return Err(DropReason::Dummy);
    }
    let payload = &mut packet[opened.payload.clone()];
    if let Some(ends) = &child.transport {
        let (protocol, class) = (opened.next_header, meta.traffic_class);
        let restored = transport::restore(payload, protocol, ends, class);
        let mut restored = restored.map_err(|_| DropReason::MalformedPayload)?;
        let inner = packet::parse(&restored).map_err(|_| DropReason::MalformedPayload)?;
        if !admits(child, &restored, &inner) {
            return Err(DropReason::SelectorMismatch);
        }
        clamp(shared, child, clock, &mut restored, &inner);
        return Ok(Decrypted::Restored(restored));
    }
    // An SA carries AGGFRAG payloads or none (RFC 9347 §2.3).
    match &child.iptfs {
        None if packet::next_header(payload) == Some(opened.next_header) => tunnelled(
            shared,
            child,
            clock,
            payload,
            opened.seq,
            meta.traffic_class,
        ),
        Some(_) if opened.next_header == protocol::AGGFRAG => {
            Ok(Decrypted::Aggregate(payload, opened.seq))
        }
        _ => Err(DropReason::MalformedPayload),
    }
}

/// Checks a packet that came through a tunnel, in an ESP packet with this sequence number and outer
/// traffic class, and makes it ready for the kernel.
#[inline]
fn tunnelled<'p>(
    shared: &PlaneContext,
    child: &UserspaceChild,
    clock: &BatchTime,
    payload: &'p mut [u8],
    seq: u64,
    traffic_class: u8,
) -> Result<Decrypted<'p>, DropReason> {
    let inner = packet::parse(payload).map_err(|_| DropReason::MalformedPayload)?;
    // Any trailing bytes are traffic flow confidentiality padding (RFC 4303 §2.7).
    let payload = &mut payload[..inner.total_len];
    let is_admitted = admits(child, payload, &inner);
    if !is_admitted && !fragments::may_follow(child, &inner) {
        return Err(DropReason::SelectorMismatch);
    }
    let crossed = tunnel::inwards(child.headers, payload, traffic_class);
    crossed.map_err(|_| DropReason::Ecn)?;
    if child.has_ports {
        let checked = (&*payload, &inner, is_admitted);
        if let Some(due) = fragments::due(shared, child, checked, seq, clock) {
            return Ok(Decrypted::Fragments(payload, due));
        }
    }
    clamp(shared, child, clock, payload, &inner);
    Ok(Decrypted::Inside(payload, inner))
}

/// Whether a packet matches its Child SA's selectors, or is an ICMP error about a packet sent on
/// that SA (RFC 4301 §6.2).
fn admits(child: &UserspaceChild, packet: &[u8], inner: &InnerPacket) -> bool {
    child.inbound.admits(&inner.selectors)
        || icmp::reply_selectors(packet, inner)
            .is_some_and(|answers| child.inbound.admits(&answers))
}

/// Clamps the TCP MSS. Each side's announcement limits the other's segments, so both directions are
/// clamped.
fn clamp(
    shared: &PlaneContext,
    child: &UserspaceChild,
    clock: &BatchTime,
    packet: &mut [u8],
    inner: &InnerPacket,
) {
    if mss::is_syn(packet, inner) {
        let path = child.path.load();
        let mtu = shared.paths.cached(&path, clock.ms);
        let limit = mtu.map_or(usize::MAX, |mtu| child.max_inner(&path.outer, mtu));
        mss::clamp(packet, limit.min(shared.device_mtu(child)));
    }
}

/// Reports a changed peer address. Only the newest packet counts, so a reordered one from an old
/// address is ignored, and none if anybody could have replayed it (RFC 7296 §2.23).
fn note_remote(
    shared: &PlaneContext,
    child: &UserspaceChild,
    (remote, transport): (SocketAddr, Transport),
    seq: u64,
) {
    let is_newest = child.inbound.refuses_replays() && seq >= child.inbound.right_edge();
    let path = child.path.load();
    // strongSwan can give each per-CPU SA a source port of its own, at which it does not listen.
    let has_own_port = child.per_cpu.as_ref().is_some_and(|group| group.has_cpu())
        && path.seen() != Some(path.outer.remote);
    if !is_newest || !path.saw(remote) || has_own_port {
        return;
    }
    // Advisory: liveness checks and the next move come from the same address.
    let _ = shared.events.emit(PlaneEvent::PeerMoved {
        spi_in: child.spi_in,
        remote,
        transport,
    });
}
