//! The receive path: ESP from the peers to the TUN device, and IKE to the dispatcher.
//!
//! A worker reads batches from its sockets here. [`outer`] decides where each datagram goes, and
//! [`inner`] opens ESP and checks what it carries.

mod aggregate;
mod fast_path;
mod fragments;
mod handoff;
mod inner;
mod moderation;
mod outer;
mod spread;
pub(super) mod tun_writer;

pub(crate) use outer::{RecvMeta, RxContext, RxVerdict};

use crate::{
    DropReason, HeldPacket,
    counters::EventRateLimit,
    hold::Holds,
    sockets::{OuterSocket, SocketRole},
    sys::{BATCH, Received, RecvBatch},
    userspace::{
        context::{BatchTime, PlaneContext},
        direction::ThreadRole,
        fast_path::{Forwarder, Side},
        mailbox::Packets,
    },
};
use evergate_esp::{AHEAD, spi_of};
use moderation::Inflow;
use outer::ipv4_header_len;
use spread::Spreading;
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::AsFd,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tun_writer::TunWriterBuffers;

/// Bytes of reassembled IP-TFS packets that can be coalesced in one batch. Pages that are never
/// used cost nothing.
const JOINED_ROOM: usize = 1 << 20;
/// Interval between sweeps for SAs whose grace period has ended, and for stray packets. No sweep
/// runs while there are neither.
const SWEEP: Duration = Duration::from_millis(100);

/// The thread that reads a worker's outer sockets.
pub(crate) struct RxWorker {
    shared: Arc<PlaneContext>,
    worker: usize,
    batch: RecvBatch,
    /// The buffer for packets from other workers.
    handed: Packets,
    writer_buffers: TunWriterBuffers,
    forwarder: Forwarder,
    /// Holds the packets of a batch that were put together from IP-TFS fragments.
    joined: Vec<u8>,
    spreading: Spreading,
    limit: EventRateLimit,
    /// Apart from `limit`, which a flood of unknown SPIs uses up.
    too_big_limit: EventRateLimit,
    clock: BatchTime,
    swept: Instant,
}

impl RxWorker {
    pub(crate) fn new(shared: Arc<PlaneContext>, worker: usize) -> Self {
        let clock = shared.clock();
        Self {
            worker,
            batch: RecvBatch::new(),
            handed: Packets::default(),
            writer_buffers: TunWriterBuffers::default(),
            forwarder: Forwarder::default(),
            joined: vec![0; JOINED_ROOM],
            spreading: Spreading::new(&shared, worker),
            limit: EventRateLimit::share(shared.workers),
            too_big_limit: EventRateLimit::new(),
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
        let is_first = self.worker == 0;
        let sweep = || (is_first && shared.needs_sweep.load(Ordering::SeqCst)).then_some(SWEEP);
        if self.worker == 0 {
            fds.push(&shared.outer);
            fds.extend(shared.too_big.descriptors());
        }
        // The fast path's rings are read after every wait, so its descriptor needs no bit.
        let ordinary: u64 = (1 << fds.len()) - 1;
        fds.extend(
            shared
                .fast_path
                .as_ref()
                .map(|f| f.poll_of(self.worker, Side::Outer)),
        );
        while let Some(ready) = shared.wait(&fds, sweep().or(self.spreading.timeout())) {
            let ready = ready & ordinary;
            self.clock = shared.clock();
            if self.worker == 0 {
                // The inbox follows the mailbox.
                if ready & (1 << (sockets.len() + 1)) != 0 {
                    shared.outer.clear_wakeup();
                }
                self.drain_inbox(&shared.enter(ThreadRole::In, self.worker));
            }
            let mut inflow = self.read_fast_path(&shared);
            for (index, socket) in sockets.iter().enumerate() {
                if ready & (1 << index) != 0 {
                    inflow = inflow.max(self.read(socket));
                }
            }
            if ready & (1 << sockets.len()) != 0 {
                self.read_mailbox();
            }
            // These descriptors follow the mailbox and the inbox.
            if ready >> (sockets.len() + 2) != 0 {
                shared
                    .too_big
                    .read(&shared, &mut self.too_big_limit, self.clock.instant);
                shared.invalidate_path_mtus(&self.clock);
            }
            if self.worker == 0 {
                self.sweep();
            }
            self.spreading.worked(&shared, self.clock.instant);
            inflow.pause();
        }
    }

    /// Processes injected packets, which go ahead of those in the sockets.
    fn drain_inbox(&mut self, holds: &Holds) {
        let shared = &self.shared;
        let writer_buffers = &mut self.writer_buffers;
        let had_any = shared.outer.drain(BATCH, |mut packets| {
            let mut rx = RxContext::new(shared, &mut self.limit, &self.clock, holds);
            rx.is_fed = true;
            let mut tun_writer = writer_buffers.take(&mut self.joined);
            for packet in &mut packets {
                let HeldPacket::Outer(datagram) = packet else {
                    continue;
                };
                let meta = RecvMeta {
                    local: datagram.local,
                    remote: datagram.remote,
                    traffic_class: datagram.traffic_class,
                    via: datagram.via,
                };
                rx.process(datagram.kind, &meta, &mut datagram.bytes, &mut tun_writer);
            }
            *writer_buffers = tun_writer.finish(shared);
        });
        if had_any {
            shared.directory.note_drained();
        }
    }

    /// Reads a single batch, so that a busy socket cannot starve the others.
    fn read(&mut self, socket: &OuterSocket) -> Inflow {
        Inflow::of_queue(socket.role, self.read_queue(socket))
    }

    /// Processes the packets in a socket's queue, and returns the number of messages.
    fn read_queue(&mut self, socket: &OuterSocket) -> usize {
        if socket.queues_errors() && self.batch.discard_errors(socket.as_fd()) {
            self.shared.invalidate_path_mtus(&self.clock);
        }
        // Either the queue is empty, or the error belongs to a datagram that we sent. Nothing is
        // lost.
        let messages = match self.batch.recv(socket.as_fd()) {
            Ok(messages) => messages,
            Err(error) => {
                tracing::trace!(role = ?socket.role, %error, "nothing received");
                return 0;
            }
        };
        let shared = Arc::clone(&self.shared);
        let holds = shared.enter(ThreadRole::In, self.worker);
        self.drain_inbox(&holds);
        look_ahead(&shared, socket, self.batch.peek());
        let mut rx =
            RxContext::new(&shared, &mut self.limit, &self.clock, &holds).read_by(self.worker);
        rx.submitter = self.spreading.submitter(&shared, false);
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
        rx.finish();
        self.writer_buffers = tun_writer.finish(&shared);
        self.overrun(socket.newly_lost(&self.batch));
        messages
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
        let holds = self.shared.enter(ThreadRole::In, self.worker);
        let lost = self.shared.directory.expire_strays(now, &holds);
        drop(holds);
        self.shared
            .traffic
            .dropped_many(DropReason::UnknownSpi, lost);
        if self.shared.tables.is_due(now) {
            self.shared.tables.sweep(now);
        }
        // The flag is cleared first, so that work which is added meanwhile sets it again.
        self.shared.needs_sweep.store(false, Ordering::SeqCst);
        if self.shared.tables.has_deadlines() || self.shared.directory.has_strays() {
            self.shared.needs_sweep.store(true, Ordering::SeqCst);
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
    let mut spis = [0; AHEAD];
    let mut count = 0;
    for datagram in datagrams {
        let header = match (socket.role, socket.ipv4) {
            (SocketRole::Ike | SocketRole::Wesp, _) => return,
            (SocketRole::Esp, true) => ipv4_header_len(datagram),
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
        via: None,
    }
}
