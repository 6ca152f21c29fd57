//! IKE and ESP in TCP (RFC 9329).
//!
//! A connection is identified by its two endpoints, as stored in the IKE SA records, and belongs to
//! the IKE SAs that *claim* it. There is no explicit open: as originator we connect when there is
//! something to send, and reconnect as long as an IKE SA claims the connection. Unclaimed
//! connections are closed after a while, so unauthenticated peers hold few resources, and only
//! briefly. Messages that cannot be sent at once are lost, like datagrams. Memory is bounded per
//! connection, and connections are bounded in total and per address.
//!
//! One thread ([`run`]) accepts, dials and reads. Its messages take the same path as datagrams,
//! including holds. Any thread may send.

mod connection;
mod run;
mod stream;

pub(crate) use run::TcpWorker;

use crate::{PlaneConfig, PlaneError};
use connection::{TcpConnection, WAITING, WAITING_IKE};
use evergate_model::TcpEnd;
use evergate_sync::{Mutex, MutexGuard};
use nix::sys::{
    epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags},
    eventfd::{EfdFlags, EventFd},
};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::AsFd,
    sync::Arc,
    time::{Duration, Instant},
};

/// Connections that wait to be accepted.
const BACKLOG: i32 = 1024;
/// The non-ESP marker (RFC 9329 §3.1).
const NON_ESP_MARKER: &[u8] = &[0; 4];
evergate_catalog::limits! {
    /// Interval between the first TCP connection attempts. A takeover completes within a few
    /// attempts.
    const DIAL_AGAIN: Duration = Duration::from_millis(250);
    /// Interval between later TCP connection attempts. A peer that is away for longer is not
    /// urgent.
    const DIAL_SELDOM: Duration = Duration::from_secs(5);
    /// TCP connection attempts with the short interval. Together they last more than ten seconds.
    const FAST_ATTEMPTS: u32 = 40;
}

/// The local and remote endpoints of a connection. For an outgoing connection the local port is
/// nominal and may differ from the actual one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TcpEndpoints {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
}

/// All connections of a plane.
pub(crate) struct TcpConnections {
    listeners: Vec<Socket>,
    epoll: Epoll,
    /// Readable when there is something for the thread to do.
    wake: EventFd,
    table: Mutex<TcpTable>,
}

#[derive(Debug, Default)]
struct TcpTable {
    connections: HashMap<TcpEndpoints, Arc<TcpConnection>>,
    /// The connection that each IKE SA claims, and the number of claims per connection.
    claims: HashMap<u64, TcpEndpoints>,
    claimed: HashMap<TcpEndpoints, usize>,
    /// Pending connection attempts. Endpoints stay here until they are in `connections`, so that
    /// they are never dialled twice.
    dials: HashMap<TcpEndpoints, Dial>,
    per_address: HashMap<IpAddr, usize>,
}

/// A scheduled connection attempt.
#[derive(Clone, Copy, Debug)]
struct Dial {
    at: Instant,
    /// Number of failed attempts.
    attempts: u32,
}

impl TcpConnections {
    /// Opens the listeners, if any are configured, in the network namespace of the calling thread.
    pub(crate) fn open(config: &PlaneConfig) -> Result<Self, PlaneError> {
        let failed = |what: &str, source: io::Error| PlaneError::Io {
            what: what.to_owned(),
            source,
        };
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)
            .map_err(|e| failed("create an epoll instance", e.into()))?;
        let wake = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)
            .map_err(|e| failed("create an eventfd", e.into()))?;
        let mut listeners = Vec::new();
        for ipv4 in [true, false] {
            let Some(port) = config.tcp_port else { break };
            match listen(ipv4, port, config.protection.mark) {
                Ok(socket) => listeners.push(socket),
                Err(e) if !ipv4 && e.raw_os_error() == Some(libc::EAFNOSUPPORT) => {}
                Err(e) => return Err(failed(&format!("listen on TCP port {port}"), e)),
            }
        }
        Ok(Self {
            listeners,
            epoll,
            wake,
            table: Mutex::default(),
        })
    }

    fn table(&self) -> MutexGuard<'_, TcpTable> {
        self.table.lock()
    }

    fn watch(&self, fd: impl AsFd, token: u64, flags: EpollFlags) -> io::Result<()> {
        let event = EpollEvent::new(flags, token);
        self.epoll.add(fd, event).map_err(io::Error::from)
    }

    fn wake(&self) {
        // Fails only if the counter is saturated, in which case the descriptor is readable anyway.
        let _ = self.wake.write(1);
    }

    /// Returns the connection if it exists. Otherwise, as originator, schedules an attempt.
    fn connection(&self, ends: TcpEndpoints, end: TcpEnd) -> Option<Arc<TcpConnection>> {
        let mut table = self.table();
        if let Some(connection) = table.connections.get(&ends) {
            return Some(Arc::clone(connection));
        }
        if end == TcpEnd::Originator && table.dial(ends) {
            self.wake();
        }
        None
    }

    /// Sends an IKE message.
    ///
    /// # Errors
    /// If there is no connection or its buffer is full.
    pub(crate) fn send_ike(
        &self,
        ends: TcpEndpoints,
        end: TcpEnd,
        message: &[u8],
    ) -> io::Result<()> {
        let connection = self
            .connection(ends, end)
            .filter(|c| c.is_open())
            .ok_or(io::ErrorKind::NotConnected)?;
        match connection.send(NON_ESP_MARKER, [message].into_iter(), WAITING_IKE) {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        }
    }

    /// Sends ESP packets and returns how many were accepted, or `None` if there is no connection.
    pub(crate) fn send_esp<'p>(
        &self,
        ends: TcpEndpoints,
        end: TcpEnd,
        packets: impl Iterator<Item = &'p [u8]>,
    ) -> Option<usize> {
        let connection = self.connection(ends, end).filter(|c| c.is_open())?;
        Some(connection.send(&[], packets, WAITING))
    }

    /// Claims this connection for an IKE SA, replacing its previous claim.
    pub(crate) fn claim(&self, owner: u64, ends: TcpEndpoints, end: TcpEnd) {
        let mut table = self.table();
        if table.claims.get(&owner) != Some(&ends) {
            table.release_claim(owner);
            table.claims.insert(owner, ends);
            *table.claimed.entry(ends).or_default() += 1;
        }
        let made = table.connections.contains_key(&ends);
        if end == TcpEnd::Originator && !made && table.dial(ends) {
            self.wake();
        }
    }

    /// Releases an IKE SA's claim.
    pub(crate) fn release_claim(&self, owner: u64) {
        self.table().release_claim(owner);
    }

    /// Shuts down the sending side of all connections on these local addresses.
    pub(crate) fn finish_at(&self, addresses: &[IpAddr]) {
        let table = self.table();
        let all = table.connections.values();
        for connection in all.filter(|c| addresses.contains(&c.ends.local.ip())) {
            connection.finish();
        }
    }

    /// Returns the number of connections.
    pub(crate) fn count(&self) -> usize {
        self.table().connections.len()
    }
}

impl TcpTable {
    /// Schedules a connection attempt. Returns false if one is already scheduled.
    fn dial(&mut self, ends: TcpEndpoints) -> bool {
        let now = Dial {
            at: Instant::now(),
            attempts: 0,
        };
        let before = self.dials.len();
        self.dials.entry(ends).or_insert(now);
        self.dials.len() > before
    }

    /// Returns the attempts that are due, each with its failure count.
    fn due(&self, now: Instant) -> impl Iterator<Item = (TcpEndpoints, u32)> {
        let due = self.dials.iter().filter(move |(_, dial)| dial.at <= now);
        due.map(|(ends, dial)| (*ends, dial.attempts))
    }

    /// Schedules a retry of a failed or closed connection, if an IKE SA claims it.
    fn dial_again(&mut self, ends: TcpEndpoints, attempts: u32, now: Instant) {
        if self.is_claimed(&ends) {
            let at = now + pause(attempts);
            self.dials.insert(ends, Dial { at, attempts });
        } else {
            self.dials.remove(&ends);
        }
    }

    fn release_claim(&mut self, owner: u64) {
        let Some(ends) = self.claims.remove(&owner) else {
            return;
        };
        if let Some(count) = self.claimed.get_mut(&ends) {
            *count -= 1;
            if *count == 0 {
                self.claimed.remove(&ends);
                self.dials.remove(&ends);
            }
        }
    }

    fn is_claimed(&self, ends: &TcpEndpoints) -> bool {
        self.claimed.contains_key(ends)
    }

    fn insert(&mut self, connection: &Arc<TcpConnection>) {
        self.dials.remove(&connection.ends);
        *self.per_address.entry(connection.peer()).or_default() += 1;
        self.connections
            .insert(connection.ends, Arc::clone(connection));
    }

    fn remove(&mut self, connection: &Arc<TcpConnection>) {
        let same = |other: &Arc<TcpConnection>| Arc::ptr_eq(other, connection);
        if self.connections.get(&connection.ends).is_some_and(same) {
            self.connections.remove(&connection.ends);
        }
        if let Some(count) = self.per_address.get_mut(&connection.peer()) {
            *count -= 1;
            if *count == 0 {
                self.per_address.remove(&connection.peer());
            }
        }
    }
}

/// Returns the delay before an attempt.
fn pause(attempts: u32) -> Duration {
    match attempts {
        0 => Duration::ZERO,
        1..=FAST_ATTEMPTS => DIAL_AGAIN,
        _ => DIAL_SELDOM,
    }
}

fn listen(ipv4: bool, port: u16, mark: u32) -> io::Result<Socket> {
    let (domain, any): (_, IpAddr) = match ipv4 {
        true => (Domain::IPV4, Ipv4Addr::UNSPECIFIED.into()),
        false => (Domain::IPV6, Ipv6Addr::UNSPECIFIED.into()),
    };
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_mark(mark)?;
    socket.set_reuse_address(true)?;
    if !ipv4 {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&SockAddr::from(SocketAddr::new(any, port)))?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Endpoints with no listener.
    fn ends() -> TcpEndpoints {
        let loopback = |port| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port);
        TcpEndpoints {
            local: loopback(4500),
            remote: loopback(9),
        }
    }

    #[test]
    fn what_is_being_made_is_not_made_again() {
        // Only a privileged process may set the mark of a socket.
        evergate_netns::privileged(|| evergate_netns::Host::new().run(dial_twice));
    }

    fn dial_twice() {
        let mut table = TcpTable::default();
        let ends = ends();
        assert!(table.dial(ends));
        let now = Instant::now();
        assert_eq!(table.due(now).collect::<Vec<_>>(), [(ends, 0)]);
        // Another message is to be sent before the connection is in the table.
        assert!(!table.dial(ends));
        let connection = TcpConnection::dial(ends, 0).unwrap();
        table.insert(&Arc::new(connection));
        assert_eq!(table.due(now).count(), 0);
    }

    #[test]
    fn what_nobody_claims_is_not_tried_again() {
        let mut table = TcpTable::default();
        let ends = ends();
        table.dial(ends);
        let now = Instant::now();
        table.dial_again(ends, 1, now);
        assert_eq!(table.due(now + DIAL_SELDOM).count(), 0);
        table.claimed.insert(ends, 1);
        table.dial_again(ends, 1, now);
        assert_eq!(table.due(now).count(), 0);
        let later = now + DIAL_AGAIN;
        assert_eq!(table.due(later).collect::<Vec<_>>(), [(ends, 1)]);
    }
}
