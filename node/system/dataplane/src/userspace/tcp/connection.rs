//! One TCP connection.

use super::{
    TcpEndpoints,
    stream::{MAX_MESSAGE, PREFIX, frame, framed},
};
use crate::sys;
use evergate_model::TcpEnd;
use evergate_sync::{Mutex, MutexGuard};
use socket2::{Domain, Protocol, SockAddr, Socket, TcpKeepalive, Type};
use std::{
    io::{self, Read},
    net::{IpAddr, Shutdown, SocketAddr},
    os::fd::{AsFd, BorrowedFd},
    sync::atomic::{AtomicU8, Ordering},
    time::Duration,
};

evergate_catalog::limits! {
    /// Unsent bytes in the kernel per TCP connection. More would only add latency.
    const NOT_SENT: i32 = 128 << 10;
    /// Send queue per TCP connection, in bytes. Excess packets are dropped, as with UDP; IKE may
    /// use as much again.
    pub(super) const WAITING: usize = 64 << 10;
}
/// The limit for IKE: one full message more, so that ESP cannot crowd it out.
pub(super) const WAITING_IKE: usize = WAITING + MAX_MESSAGE;
/// Capacity that an empty buffer retains.
const SHRUNK: usize = 2 << 10;
evergate_catalog::limits! {
    /// TCP acknowledgement timeout. The connection then counts as dead, and its originator
    /// reconnects.
    const UNACKNOWLEDGED: Duration = Duration::from_secs(10);
    /// Idle time before the originator's TCP keepalive. The originator probes early to detect a
    /// takeover, which the peer cannot announce (RFC 9329 §7.4).
    const IDLE_ORIGINATOR: Duration = Duration::from_secs(3);
}
const IDLE_RESPONDER: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_PROBES: u32 = 5;

/// Connection states: awaiting the peer's answer, usable, and closed for sending.
const CONNECTING: u8 = 0;
const OPEN: u8 = 1;
const FINISHED: u8 = 2;

/// One connection.
#[derive(Debug)]
pub(super) struct TcpConnection {
    /// The endpoints that identify the connection; see [`TcpEndpoints`].
    pub(super) ends: TcpEndpoints,
    /// Our role in the connection.
    pub(super) end: TcpEnd,
    socket: Socket,
    state: AtomicU8,
    out: Mutex<Vec<u8>>,
}

impl TcpConnection {
    /// Wraps an accepted connection.
    pub(super) fn accepted(socket: Socket, ends: TcpEndpoints) -> io::Result<Self> {
        let connection = Self::new(socket, ends, TcpEnd::Responder)?;
        connection.state.store(OPEN, Ordering::Release);
        Ok(connection)
    }

    /// Starts connecting, from the nominal local port if it is free.
    pub(super) fn dial(ends: TcpEndpoints, mark: u32) -> io::Result<Self> {
        let domain = Domain::for_address(ends.remote);
        let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
        socket.set_mark(mark)?;
        socket.set_reuse_address(true)?;
        let connection = Self::new(socket, ends, TcpEnd::Originator)?;
        let named = connection.connect_from(ends.local.port());
        if matches!(&named, Err(e) if is_taken(e)) {
            return Self::dial_from_any_port(ends, mark);
        }
        named.map(|()| connection)
    }

    fn dial_from_any_port(ends: TcpEndpoints, mark: u32) -> io::Result<Self> {
        let domain = Domain::for_address(ends.remote);
        let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
        socket.set_mark(mark)?;
        let connection = Self::new(socket, ends, TcpEnd::Originator)?;
        connection.connect_from(0).map(|()| connection)
    }

    fn new(socket: Socket, ends: TcpEndpoints, end: TcpEnd) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        socket.set_tcp_nodelay(true)?;
        socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED))?;
        let idle = match end {
            TcpEnd::Originator => IDLE_ORIGINATOR,
            TcpEnd::Responder => IDLE_RESPONDER,
        };
        let keepalive = TcpKeepalive::new().with_time(idle);
        let keepalive = keepalive
            .with_interval(KEEPALIVE_INTERVAL)
            .with_retries(KEEPALIVE_PROBES);
        socket.set_tcp_keepalive(&keepalive)?;
        let level = libc::IPPROTO_TCP;
        let name = libc::TCP_NOTSENT_LOWAT;
        sys::set_option(socket.as_fd(), level, name, NOT_SENT)?;
        Ok(Self {
            ends,
            end,
            socket,
            state: AtomicU8::new(CONNECTING),
            out: Mutex::default(),
        })
    }

    fn connect_from(&self, port: u16) -> io::Result<()> {
        let local = SocketAddr::new(self.ends.local.ip(), port);
        self.socket.bind(&SockAddr::from(local))?;
        match self.socket.connect(&SockAddr::from(self.ends.remote)) {
            Err(e) if e.raw_os_error() != Some(libc::EINPROGRESS) => Err(e),
            _ => Ok(()),
        }
    }

    /// Whether the connection can send.
    pub(super) fn is_open(&self) -> bool {
        self.state.load(Ordering::Acquire) == OPEN
    }

    /// Whether the peer has not answered yet.
    pub(super) fn is_connecting(&self) -> bool {
        self.state.load(Ordering::Acquire) == CONNECTING
    }

    /// Completes a connection attempt and sends the stream prefix.
    ///
    /// # Errors
    /// If the attempt failed.
    pub(super) fn complete(&self) -> io::Result<()> {
        if let Some(error) = self.socket.take_error()? {
            return Err(error);
        }
        // Fails if the connection is still being established.
        self.socket.peer_addr()?;
        let mut out = self.out();
        out.extend(PREFIX);
        self.state.store(OPEN, Ordering::Release);
        self.write(&mut out);
        Ok(())
    }

    /// Sends messages, each preceded by the marker, and returns how many were accepted. The rest
    /// are dropped for lack of space, as datagrams would be.
    pub(super) fn send<'m>(
        &self,
        marker: &[u8],
        messages: impl Iterator<Item = &'m [u8]>,
        room: usize,
    ) -> usize {
        if !self.is_open() {
            return 0;
        }
        let mut out = self.out();
        let mut taken = 0;
        for message in messages {
            let len = framed(marker, message);
            if out.len() + len > room {
                self.write(&mut out);
            }
            let fits = out.is_empty() || out.len() + len <= room;
            if !fits || !frame(&mut out, marker, message) {
                break;
            }
            taken += 1;
        }
        self.write(&mut out);
        taken
    }

    /// Writes buffered data once the socket is writable.
    pub(super) fn flush(&self) {
        if self.is_open() {
            self.write(&mut self.out());
        }
    }

    /// Writes as much as the kernel accepts. After a write error, the reading thread sees the end
    /// of the stream and closes the connection.
    fn write(&self, out: &mut Vec<u8>) {
        let mut written = 0;
        while written < out.len() {
            match self
                .socket
                .send_with_flags(&out[written..], libc::MSG_NOSIGNAL)
            {
                Ok(count) => written += count,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => {
                    tracing::debug!(remote = %self.ends.remote, %error, "cannot write to a TCP connection");
                    self.state.store(FINISHED, Ordering::Release);
                    let _ = self.socket.shutdown(Shutdown::Both);
                    written = out.len();
                }
            }
        }
        out.drain(..written);
        if out.is_empty() {
            // Connections that are idle hold little memory.
            out.shrink_to(SHRUNK);
        }
    }

    /// Reads the available bytes. Returns zero at the end of the stream.
    pub(super) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match (&self.socket).read(buffer) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                other => return other,
            }
        }
    }

    /// Shuts down the sending side. Data from the peer is still read.
    pub(super) fn finish(&self) {
        self.flush();
        self.state.store(FINISHED, Ordering::Release);
        let _ = self.socket.shutdown(Shutdown::Write);
    }

    /// Makes the connection close with a reset.
    pub(super) fn will_reset(&self) {
        let _ = self.socket.set_linger(Some(Duration::ZERO));
    }

    /// The peer's address, for the per-address limit.
    pub(super) fn peer(&self) -> IpAddr {
        self.ends.remote.ip()
    }

    fn out(&self) -> MutexGuard<'_, Vec<u8>> {
        self.out.lock()
    }
}

impl AsFd for TcpConnection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Another connection has the port, or had it a moment ago.
fn is_taken(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EADDRINUSE | libc::EADDRNOTAVAIL)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::userspace::tcp::stream::Deframer;
    use std::{
        io::Write,
        net::{TcpListener, TcpStream},
        os::fd::OwnedFd,
    };

    /// A connection, and its other end as a plain socket.
    fn connected() -> (TcpConnection, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let other = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, remote) = listener.accept().unwrap();
        let local = accepted.local_addr().unwrap();
        let socket = Socket::from(OwnedFd::from(accepted));
        (
            TcpConnection::accepted(socket, TcpEndpoints { local, remote }).unwrap(),
            other,
        )
    }

    #[test]
    fn a_reader_that_does_not_read_costs_packets_and_no_memory() {
        let (connection, mut other) = connected();
        let packet = [7; 1400];
        let batch = || (0..32).map(|_| &packet[..]);
        let mut sent = 0;
        loop {
            let taken = connection.send(&[], batch(), WAITING);
            sent += taken;
            if taken == 0 {
                break;
            }
            assert!(sent < 100_000, "it takes whatever there is");
        }
        assert!(connection.out().len() <= WAITING);
        // There is still room for IKE.
        let ike = [1; 5000];
        assert_eq!(
            connection.send(&[0; 4], [&ike[..]].into_iter(), WAITING_IKE),
            1
        );
        // Every accepted message arrives intact.
        other.set_nonblocking(true).unwrap();
        let mut stream = Deframer::new(false);
        let mut buffer = vec![0; 1 << 16];
        let mut arrived = Vec::new();
        while arrived.len() < sent + 1 {
            connection.flush();
            if let Ok(len) = other.read(&mut buffer) {
                stream.put(&buffer[..len]);
            }
            while let Some(message) = stream.next().unwrap() {
                arrived.push(message.len());
            }
        }
        assert_eq!(arrived.pop(), Some(5004));
        assert!(arrived.iter().all(|len| *len == 1400));
        assert!(connection.out().is_empty());
    }

    #[test]
    fn nothing_is_sent_by_one_that_is_finished() {
        let (connection, mut other) = connected();
        connection.finish();
        assert_eq!(connection.send(&[], [&[1][..]].into_iter(), WAITING), 0);
        assert_eq!(other.read(&mut [0; 8]).unwrap(), 0);
        // But the other end may go on.
        other.write_all(b"abc").unwrap();
        let mut buffer = [0; 8];
        let len = loop {
            match connection.read(&mut buffer) {
                Ok(len) => break len,
                Err(e) => assert_eq!(e.kind(), io::ErrorKind::WouldBlock),
            }
        };
        assert_eq!(&buffer[..len], b"abc");
    }
}
