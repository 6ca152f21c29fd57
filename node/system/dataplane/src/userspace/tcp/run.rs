//! The thread that accepts, dials and reads.

use super::{
    TcpConnection, TcpConnections, TcpEndpoints,
    stream::{Corrupt, Deframer},
};
use crate::{
    DatagramKind, DropReason, PlaneEvent,
    counters::EventRateLimit,
    userspace::{
        context::{BatchTime, PlaneContext},
        direction::ThreadRole,
        rx::{RecvMeta, RxContext, RxVerdict, tun_writer::TunWriter},
    },
};
use evergate_catalog::log;
use evergate_esp::udp;
use evergate_model::TcpEnd;
use nix::sys::epoll::{EpollEvent, EpollFlags, EpollTimeout};
use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Timeout for the prefix of a TCP stream. The prefix has only six bytes.
    const PREFIX_TIME: Duration = Duration::from_secs(5);
    /// How long a TCP connection is kept without an IKE SA. Setting up an IKE SA takes no longer
    /// than this.
    const UNCLAIMED: Duration = Duration::from_secs(30);
    /// How long a TCP connection is kept after its last IKE SA. RFC 9329 §6.1 asks for a few
    /// seconds.
    const DISCLAIMED: Duration = Duration::from_secs(5);
    /// TCP connect timeout. The kernel's retransmissions back off, and a successor that has just
    /// taken over the address should not have to wait for the next one.
    const CONNECT: Duration = Duration::from_secs(1);
}
/// A connection that lasts this long resets the failure count.
const STABLE_AFTER: Duration = Duration::from_secs(5);
/// Interval between sweeps of connections and dials.
const SWEEP: Duration = Duration::from_millis(100);
evergate_catalog::limits! {
    /// Consecutive unusable messages on a TCP connection. A few are normal when SAs change; after
    /// more the stream counts as corrupt (RFC 9329 §6.1).
    const MAX_INVALID: u32 = 32;
}
/// Bytes that are read from one connection before the others get their turn.
const AT_ONCE: usize = 256 << 10;
/// Bytes of one read.
const BUFFER: usize = 64 << 10;
/// Events of one wait.
const EVENTS: usize = 128;

const STOP: u64 = 0;
const WAKE: u64 = 1;
const LISTENERS: u64 = 2;
const FIRST_CONNECTION: u64 = 16;

/// State of the TCP thread.
pub(crate) struct TcpWorker {
    shared: Arc<PlaneContext>,
    readers: HashMap<u64, TcpReader>,
    next_token: u64,
    /// Connections that used up their read budget and have more data.
    busy: Vec<u64>,
    buffer: Vec<u8>,
    limit: EventRateLimit,
    clock: BatchTime,
    swept: Instant,
}

/// The inbound side of a connection.
struct TcpReader {
    connection: Arc<TcpConnection>,
    stream: Deframer,
    opened: Instant,
    /// The time since which the connection has been unclaimed.
    unclaimed: Option<Instant>,
    was_claimed: bool,
    /// Number of consecutive invalid messages.
    invalid: u32,
    attempts: u32,
}

/// The reason why a connection is closed.
#[derive(Debug, thiserror::Error)]
enum TcpCloseReason {
    #[error("the other end has closed the connection")]
    ByPeer,
    #[error("{0}")]
    Broken(#[from] io::Error),
    #[error("the stream is corrupt: {0}")]
    Corrupt(#[from] Corrupt),
    #[error("the connection carried no valid messages")]
    Meaningless,
    #[error("no IKE SA uses the connection")]
    Unclaimed,
    #[error("the IKETCP prefix did not arrive in time")]
    NoPrefix,
    #[error("the peer did not answer")]
    NoAnswer,
}

impl TcpCloseReason {
    /// Whether the connection should be reset rather than closed gracefully.
    fn is_abrupt(&self) -> bool {
        !matches!(self, Self::ByPeer | Self::Unclaimed)
    }
}

impl TcpWorker {
    /// Registers the descriptors with epoll.
    ///
    /// # Errors
    /// The kernel's error.
    pub(crate) fn new(shared: Arc<PlaneContext>) -> io::Result<Self> {
        let tcp = &shared.tcp;
        tcp.watch(shared.stopped(), STOP, EpollFlags::EPOLLIN)?;
        tcp.watch(&tcp.wake, WAKE, EpollFlags::EPOLLIN)?;
        for (token, listener) in (LISTENERS..).zip(&tcp.listeners) {
            tcp.watch(listener, token, EpollFlags::EPOLLIN)?;
        }
        let clock = shared.clock();
        Ok(Self {
            readers: HashMap::new(),
            next_token: FIRST_CONNECTION,
            busy: Vec::new(),
            buffer: vec![0; BUFFER],
            limit: EventRateLimit::new(),
            swept: clock.instant,
            clock,
            shared,
        })
    }

    fn tcp(&self) -> &TcpConnections {
        &self.shared.tcp
    }

    /// Works on a connection, and closes it after a panic.
    fn contained(&mut self, token: u64, work: impl FnOnce(&mut Self)) {
        if evergate_tasks::contain("tcp-connection", || work(self)).is_none() {
            self.close(token, &io::Error::other("a panic").into());
        }
    }

    /// Runs until the plane stops.
    pub(crate) fn run(mut self) {
        let mut events = [EpollEvent::empty(); EVENTS];
        loop {
            let count = match self.tcp().epoll.wait(&mut events, self.timeout()) {
                Ok(count) => count,
                Err(nix::errno::Errno::EINTR) => 0,
                Err(error) => {
                    log!(PlaneThreadFailed, %error, "cannot poll TCP connections: TCP encapsulation stops");
                    return;
                }
            };
            self.clock = self.shared.clock();
            for event in &events[..count] {
                match event.data() {
                    STOP => return,
                    WAKE => {
                        // There is nothing to read if the wake-up was already consumed.
                        let _ = self.tcp().wake.read();
                    }
                    token if token < FIRST_CONNECTION => self.accept(token - LISTENERS),
                    token => self.contained(token, |worker| worker.ready(token, event.events())),
                }
            }
            for token in std::mem::take(&mut self.busy) {
                self.contained(token, |worker| worker.read(token));
            }
            self.dial();
            self.sweep();
        }
    }

    /// Returns the epoll timeout. Without connections no sweep is needed.
    fn timeout(&self) -> EpollTimeout {
        if !self.busy.is_empty() {
            return EpollTimeout::ZERO;
        }
        if self.readers.is_empty() && self.tcp().table().dials.is_empty() {
            return EpollTimeout::NONE;
        }
        EpollTimeout::try_from(SWEEP).unwrap_or(EpollTimeout::ZERO)
    }

    fn accept(&mut self, listener: u64) {
        let shared = Arc::clone(&self.shared);
        let Some(listener) = usize::try_from(listener)
            .ok()
            .and_then(|i| shared.tcp.listeners.get(i))
        else {
            return;
        };
        loop {
            let accepted = match listener.accept() {
                Ok((socket, remote)) => (socket.local_addr(), remote.as_socket(), socket),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
                // The connection was aborted or descriptors ran out. Others remain in the backlog.
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a TCP connection");
                    return;
                }
            };
            let (Ok(local), Some(remote), socket) = accepted else {
                continue;
            };
            let Some(local) = local.as_socket() else {
                continue;
            };
            let ends = TcpEndpoints { local, remote };
            match TcpConnection::accepted(socket, ends) {
                Ok(connection) if self.has_room(remote) => {
                    if let Err(error) = self.admit(connection, 0) {
                        tracing::debug!(%remote, %error, "cannot watch a TCP connection");
                    }
                }
                Ok(connection) => {
                    shared.traffic.dropped(DropReason::TcpRefused);
                    connection.will_reset();
                }
                Err(error) => tracing::debug!(%remote, %error, "a TCP connection cannot be used"),
            }
        }
    }

    fn has_room(&self, remote: SocketAddr) -> bool {
        let config = &self.shared.config;
        let table = self.tcp().table();
        let of_address = table.per_address.get(&remote.ip()).copied().unwrap_or(0);
        let mut shared = config.shared_addresses.iter();
        table.connections.len() < config.tcp_connections
            && (of_address < config.tcp_connections_per_address
                || shared.any(|net| net.contains(&remote.ip().to_canonical())))
    }

    fn admit(&mut self, connection: TcpConnection, attempts: u32) -> io::Result<()> {
        let token = self.next_token;
        self.next_token += 1;
        let connection = Arc::new(connection);
        let all = EpollFlags::EPOLLIN
            | EpollFlags::EPOLLOUT
            | EpollFlags::EPOLLRDHUP
            | EpollFlags::EPOLLET;
        self.tcp().watch(&*connection, token, all)?;
        self.tcp().table().insert(&connection);
        let reader = TcpReader {
            stream: Deframer::new(connection.end == TcpEnd::Responder),
            connection,
            opened: self.clock.instant,
            unclaimed: Some(self.clock.instant),
            was_claimed: false,
            invalid: 0,
            attempts,
        };
        self.readers.insert(token, reader);
        Ok(())
    }

    fn ready(&mut self, token: u64, what: EpollFlags) {
        let Some(reader) = self.readers.get(&token) else {
            return;
        };
        let connection = Arc::clone(&reader.connection);
        let settled = EpollFlags::EPOLLOUT | EpollFlags::EPOLLERR | EpollFlags::EPOLLHUP;
        if connection.is_connecting() && what.intersects(settled) {
            match connection.complete() {
                Ok(()) => self.connected(token),
                Err(error) => return self.close(token, &error.into()),
            }
        } else if what.contains(EpollFlags::EPOLLOUT) {
            connection.flush();
        }
        if what.intersects(settled | EpollFlags::EPOLLIN | EpollFlags::EPOLLRDHUP) {
            self.read(token);
        }
    }

    /// Handles an established outgoing connection.
    fn connected(&mut self, token: u64) {
        let Some(reader) = self.readers.get_mut(&token) else {
            return;
        };
        let TcpEndpoints { local, remote } = reader.connection.ends;
        reader.opened = self.clock.instant;
        tracing::debug!(%local, %remote, "TCP connection established");
        // If the queue is full, the request's next retransmission uses the connection anyway.
        let _ = self
            .shared
            .events
            .emit(PlaneEvent::Connected { local, remote });
    }

    fn read(&mut self, token: u64) {
        let shared = Arc::clone(&self.shared);
        let Some(reader) = self.readers.get_mut(&token) else {
            return;
        };
        let holds = shared.enter(ThreadRole::Tcp, 0);
        let mut rx = RxContext::new(&shared, &mut self.limit, &self.clock, &holds);
        let mut left = AT_ONCE;
        let ended = loop {
            if left == 0 {
                self.busy.push(token);
                return;
            }
            match reader.connection.read(&mut self.buffer) {
                Ok(0) => break TcpCloseReason::ByPeer,
                Ok(len) => {
                    left = left.saturating_sub(len);
                    if let Err(ended) = reader.take(&self.buffer[..len], &mut rx) {
                        break ended;
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => break error.into(),
            }
        };
        drop(holds);
        self.close(token, &ended);
    }

    fn close(&mut self, token: u64, why: &TcpCloseReason) {
        let Some(TcpReader {
            connection,
            opened,
            attempts,
            ..
        }) = self.readers.remove(&token)
        else {
            return;
        };
        let TcpEndpoints { local, remote } = connection.ends;
        tracing::debug!(%local, %remote, "TCP connection closed: {why}");
        if matches!(
            why,
            TcpCloseReason::Corrupt(_) | TcpCloseReason::Meaningless | TcpCloseReason::NoPrefix
        ) {
            self.shared.traffic.dropped(DropReason::TcpCorrupt);
        }
        if why.is_abrupt() {
            connection.will_reset();
        }
        let _ = self.tcp().epoll.delete(&*connection);
        let mut table = self.tcp().table();
        table.remove(&connection);
        if connection.end == TcpEnd::Originator {
            let was_good = self.clock.instant.saturating_duration_since(opened) >= STABLE_AFTER;
            let attempts = if was_good { 0 } else { attempts + 1 };
            table.dial_again(connection.ends, attempts, self.clock.instant);
        }
    }

    /// Starts the connection attempts that are due, except from addresses of a virtual gateway that
    /// is being handed over.
    fn dial(&mut self) {
        let now = self.clock.instant;
        let due: Vec<(TcpEndpoints, u32)> = {
            let holds = self.shared.enter(ThreadRole::Tcp, 0);
            let table = self.tcp().table();
            let due = table
                .due(now)
                .filter(|(ends, _)| holds.of(ends.local.ip()).is_none());
            due.collect()
        };
        for (ends, attempts) in due {
            let made = TcpConnection::dial(ends, self.shared.config.protection.mark)
                .and_then(|connection| self.admit(connection, attempts));
            if let Err(error) = made {
                tracing::debug!(remote = %ends.remote, %error, "cannot open a TCP connection");
                self.tcp().table().dial_again(ends, attempts + 1, now);
            }
        }
    }

    /// Closes connections that have timed out.
    fn sweep(&mut self) {
        let now = self.clock.instant;
        if now.saturating_duration_since(self.swept) < SWEEP {
            return;
        }
        self.swept = now;
        let shared = Arc::clone(&self.shared);
        let mut over = Vec::new();
        {
            let table = shared.tcp.table();
            for (token, reader) in &mut self.readers {
                if let Some(why) = reader.timed_out(table.is_claimed(&reader.connection.ends), now)
                {
                    over.push((*token, why));
                }
            }
        }
        for (token, why) in over {
            self.close(token, &why);
        }
    }
}

impl TcpReader {
    /// Processes received bytes.
    fn take(&mut self, bytes: &[u8], rx: &mut RxContext<'_>) -> Result<(), TcpCloseReason> {
        let TcpEndpoints { local, remote } = self.connection.ends;
        let origin = RecvMeta {
            local,
            remote,
            // Unknown for a stream, so assume no congestion (RFC 9329 §9.5).
            traffic_class: 0,
            via: None,
        };
        let end = self.connection.end;
        self.stream.put(bytes);
        while let Some(message) = self.stream.next()? {
            // Deliver one by one, since the next message may reuse this buffer.
            let mut tun_writer = TunWriter::default();
            let verdict = match udp::classify(message) {
                udp::NatDatagram::Keepalive => {
                    rx.shared.control.keepalives_in.add(1);
                    RxVerdict::Inconclusive
                }
                udp::NatDatagram::Ike(ike) => {
                    let marker = message.len() - ike.len();
                    let kind = DatagramKind::IkeInTcp(end);
                    rx.process(kind, &origin, &mut message[marker..], &mut tun_writer)
                }
                udp::NatDatagram::Esp(_) => rx.process(
                    DatagramKind::EspInTcp(end),
                    &origin,
                    message,
                    &mut tun_writer,
                ),
                udp::NatDatagram::Unknown => {
                    rx.shared.traffic.dropped(DropReason::MalformedOuter);
                    RxVerdict::Invalid
                }
            };
            tun_writer.finish(rx.shared);
            match verdict {
                RxVerdict::Authentic => self.invalid = 0,
                RxVerdict::Inconclusive => {}
                RxVerdict::Invalid => self.invalid += 1,
            }
            if self.invalid >= MAX_INVALID {
                return Err(TcpCloseReason::Meaningless);
            }
        }
        Ok(())
    }

    /// Returns the reason to close the connection, if it has timed out.
    fn timed_out(&mut self, claimed: bool, now: Instant) -> Option<TcpCloseReason> {
        let since = |at: Instant| now.saturating_duration_since(at);
        if self.connection.is_connecting() && since(self.opened) >= CONNECT {
            return Some(TcpCloseReason::NoAnswer);
        }
        if self.stream.prefix_due() && since(self.opened) >= PREFIX_TIME {
            return Some(TcpCloseReason::NoPrefix);
        }
        // A half-closed connection waits a limited time for the other end to close.
        let finished = !self.connection.is_open() && !self.connection.is_connecting();
        if claimed && !finished {
            (self.unclaimed, self.was_claimed) = (None, true);
            return None;
        }
        let unclaimed = *self.unclaimed.get_or_insert(now);
        let patience = if self.was_claimed || finished {
            DISCLAIMED
        } else {
            UNCLAIMED
        };
        (since(unclaimed) >= patience).then_some(TcpCloseReason::Unclaimed)
    }
}
