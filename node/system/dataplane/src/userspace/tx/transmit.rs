//! Transmits sealed packets with as few system calls as possible.

mod fast_path;

use crate::{
    DatagramKind, DropReason, HeldPacket, OuterDatagram,
    sockets::{OuterSocket, SocketRole},
    sys::{BATCH, Outgoing},
    tap::{MaybeTapped, Tapped},
    userspace::{
        context::{BatchTime, PlaneContext},
        direction::ThreadRole,
        tcp::TcpEndpoints,
        tx::{
            egress::Egress,
            tx_batch::{GsoRun, MAX_PACKETS, TxBatch},
        },
    },
};
use evergate_model::{Endpoints, TcpEnd, Transport};
use smallvec::SmallVec;
use std::{cell::OnceCell, io, net::SocketAddr, ops::Range, time::Duration};

evergate_catalog::limits! {
    /// Time that a batch waits for full socket buffers. Its other packets are then dropped, so a
    /// slow link does not delay a handover or a stop.
    const SEND_TIMEOUT: Duration = Duration::from_millis(100);
}

/// Packets of a run that leave as one message.
struct TxMessage<'t> {
    run: &'t GsoRun,
    packets: Range<usize>,
}

/// Context for transmitting one batch.
struct Transmit<'t> {
    shared: &'t PlaneContext,
    tx_batch: &'t TxBatch,
    tapped: &'t Option<Tapped>,
    unix_ms: u64,
    /// When the wait for full buffers ends, since boot. The first full buffer sets it.
    deadline: OnceCell<Duration>,
}

/// Sends a batch that is sealed, after the earlier batches of its Child SAs.
pub(crate) fn transmit(shared: &PlaneContext, worker: usize, tx_batch: &TxBatch) {
    assert!(tx_batch.is_sealed(), "no packet leaves in the clear");
    for earlier in &tx_batch.earlier {
        let progress = shared.progress(ThreadRole::Out, earlier.worker);
        progress.wait_for(earlier.number);
    }
    send_all(shared, worker, tx_batch);
}

/// Sends all packets of a batch on this worker's sockets. Each SA uses one socket, so its order is
/// preserved.
fn send_all(shared: &PlaneContext, worker: usize, tx_batch: &TxBatch) {
    // Sealing and waiting took a while. A lease may have ended.
    let BatchTime { boot, unix_ms, .. } = shared.clock();
    let tapped = &shared.taps.now();
    let transmit = Transmit {
        shared,
        tx_batch,
        tapped,
        unix_ms,
        deadline: OnceCell::new(),
    };
    let allowed = |run: &GsoRun| {
        let open = tx_batch.gate(run).is_open(boot);
        if !open {
            transmit.dropped(run, 0..run.count, DropReason::NoLease);
        }
        open
    };
    let runs = tx_batch.runs().iter();
    let runs = runs.filter(|run| allowed(run) && !transmit.by_return_path(run));
    let mut runs: SmallVec<&GsoRun, MAX_PACKETS> = runs.collect();
    transmit.by_fast_path(worker, &mut runs);
    let sockets = shared.sockets.of(worker);
    for (index, socket) in sockets.all().iter().enumerate() {
        transmit.by_socket(socket, |run| run.to.egress == Egress::Socket(index), &runs);
    }
    for run in runs {
        if let Egress::Tcp(ends, end) = run.to.egress {
            transmit.by_tcp(ends, end, run);
        }
    }
}

impl<'t> Transmit<'t> {
    fn by_socket(
        &self,
        socket: &OuterSocket,
        is_meant: impl Fn(&GsoRun) -> bool,
        runs: &[&'t GsoRun],
    ) {
        let together = socket.role == SocketRole::Nat && socket.supports_gso();
        let mut messages = SmallVec::<TxMessage<'_>, MAX_PACKETS>::new();
        for &run in runs.iter().filter(|run| is_meant(run)) {
            if together && !run.to.fragmentable {
                messages.push(self.message(run, 0..run.count));
            } else {
                messages.extend((0..run.count).map(|i| self.message(run, i..i + 1)));
            }
        }
        // Fragmentable packets are rare and are sent one by one.
        for group in messages.chunk_by(|a, b| a.run.to.fragmentable == b.run.to.fragmentable) {
            self.send(socket, group);
        }
    }

    fn send(&self, socket: &OuterSocket, group: &[TxMessage<'t>]) {
        let mut next = 0;
        while next < group.len() {
            let sent = if group[next].run.to.fragmentable {
                let outgoing = self.outgoing(&group[next]);
                socket.send_fragmentable(outgoing).map(|()| 1)
            } else {
                let some = group[next..].iter().take(BATCH);
                let outgoing: SmallVec<_, BATCH> = some.map(|m| self.outgoing(m)).collect();
                socket.send(&outgoing)
            };
            match sent {
                Ok(count) => {
                    for message in &group[next..next + count] {
                        self.sent(message.run, message.packets.clone());
                        if self.tapped.is_some() {
                            self.capture(message.run, message.packets.clone(), socket.role);
                        }
                    }
                    // The count is never zero, but guarantee progress anyway.
                    next += count.max(1);
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    if self.wait_for_room(socket) {
                        continue;
                    }
                    for TxMessage { run, packets } in &group[next..] {
                        self.dropped(run, packets.clone(), DropReason::SendFailed);
                    }
                    return;
                }
                Err(e) => {
                    self.failed(socket, &group[next], &e);
                    next += 1;
                }
            }
        }
    }

    /// Waits for a full socket, unless the batch has used up its time. Returns whether it has
    /// waited.
    fn wait_for_room(&self, socket: &OuterSocket) -> bool {
        let now = self.shared.clock().boot;
        let left = self
            .deadline
            .get_or_init(|| now + SEND_TIMEOUT)
            .saturating_sub(now);
        if !left.is_zero() {
            socket.wait_for_room(left);
        }
        !left.is_zero()
    }

    /// Handles a message that could not be sent.
    fn failed(&self, socket: &OuterSocket, message: &TxMessage<'t>, error: &io::Error) {
        let TxMessage { run, packets } = message;
        if packets.len() == 1 {
            return self.lost(run, packets.start, error);
        }
        // Kernels report failed segmentation and oversized packets in several ways. Retry the
        // packets one by one to get a result for each.
        socket.gso_failed(error);
        let alone = packets.clone().map(|i| self.message(run, i..i + 1));
        self.send(socket, &alone.collect::<SmallVec<_, MAX_PACKETS>>());
    }

    fn outgoing<'m>(&self, message: &'m TxMessage<'t>) -> Outgoing<'m> {
        let TxMessage { run, packets } = message;
        Outgoing {
            data: self.tx_batch.bytes(run, packets.clone()),
            prefix: &[],
            to: run.to.remote,
            from: run.to.local,
            traffic_class: Some(run.to.traffic_class),
            mark: run.to.mark,
            segment: (packets.len() > 1).then_some(run.segment),
        }
    }

    /// A message of these packets of a run.
    fn message(&self, run: &'t GsoRun, packets: Range<usize>) -> TxMessage<'t> {
        TxMessage { run, packets }
    }

    /// Sends a run through the member that can reach its peer, if there is one, and returns whether
    /// there is.
    fn by_return_path(&self, run: &GsoRun) -> bool {
        let remote = run.to.remote;
        let nat_port = self.shared.config.nat_port;
        let ends = match run.to.egress {
            Egress::Socket(_) => Endpoints::udp(SocketAddr::new(run.to.local, nat_port), remote),
            Egress::Tcp(TcpEndpoints { local, .. }, end) => Endpoints {
                local,
                remote,
                transport: Transport::Tcp(end),
            },
        };
        // Plain ESP has port 0, which no path has.
        let Some(queue) = self.shared.directory.returns.of(ends) else {
            return false;
        };
        for index in 0..run.count {
            let packet = self.tx_batch.bytes(run, index..index + 1).to_vec();
            queue.offer(HeldPacket::Reply(OuterDatagram::esp(ends, packet)));
        }
        self.sent(run, 0..run.count);
        if self.tapped.is_some() {
            self.capture(run, 0..run.count, SocketRole::Nat);
        }
        true
    }

    /// Sends as many packets as the TCP connection accepts.
    fn by_tcp(&self, ends: TcpEndpoints, end: TcpEnd, run: &GsoRun) {
        let packets = (0..run.count).map(|i| self.tx_batch.bytes(run, i..i + 1));
        let taken = self.shared.tcp.send_esp(ends, end, packets);
        let sent = taken.unwrap_or(0);
        if sent > 0 {
            self.sent(run, 0..sent);
            if self.tapped.is_some() {
                self.capture(run, 0..sent, SocketRole::Nat);
            }
        }
        let reason = match taken {
            Some(_) => DropReason::TcpFull,
            None => DropReason::NotConnected,
        };
        self.dropped(run, sent..run.count, reason);
    }

    fn sent(&self, run: &GsoRun, packets: Range<usize>) {
        for (child, packets) in self.tx_batch.children(run, packets.clone()) {
            let carried = self.tx_batch.carried(run, packets);
            child.traffic.sent(carried.packets, carried.bytes);
            child.last_outbound.set(self.unix_ms);
        }
        let carried = self.tx_batch.carried(run, packets);
        self.shared.traffic.sent(carried.packets, carried.bytes);
    }

    fn dropped(&self, run: &GsoRun, packets: Range<usize>, reason: DropReason) {
        for (child, packets) in self.tx_batch.children(run, packets) {
            let carried = self.tx_batch.carried(run, packets);
            child.dropped_many(reason, carried.packets, &self.shared.traffic);
        }
    }

    /// Captures what was sent, by a socket with this role or by TCP.
    fn capture(&self, run: &GsoRun, packets: Range<usize>, role: SocketRole) {
        let (local, kind) = match run.to.egress {
            Egress::Tcp(ends, end) => (ends.local, DatagramKind::EspInTcp(end)),
            Egress::Socket(_) => {
                let local = SocketAddr::new(run.to.local, self.shared.config.nat_port);
                let kind = match role {
                    SocketRole::Nat => DatagramKind::EspInUdp,
                    SocketRole::Wesp => DatagramKind::Wesp,
                    _ => DatagramKind::Esp,
                };
                (local, kind)
            }
        };
        let ends = (local, run.to.remote);
        let class = run.to.traffic_class;
        for (child, packets) in self.tx_batch.children(run, packets) {
            for packet in packets.map(|i| self.tx_batch.bytes(run, i..i + 1)) {
                self.tapped.sent(child.spi_in, ends, class, kind, packet);
            }
        }
    }

    /// Handles a packet that could not be sent.
    fn lost(&self, run: &GsoRun, packet: usize, error: &io::Error) {
        let reason = if error.raw_os_error() == Some(libc::EMSGSIZE) {
            // A router has reported a smaller MTU since our lookup. The packet was encrypted in
            // place, so it is lost; its sender learns the limit with the next one.
            for (child, _) in self.tx_batch.children(run, packet..packet + 1) {
                self.shared.paths.forget(&child.path.load());
            }
            DropReason::TooBig
        } else {
            tracing::debug!(to = %run.to.remote, %error, "cannot send ESP");
            DropReason::SendFailed
        };
        self.dropped(run, packet..packet + 1, reason);
    }
}
