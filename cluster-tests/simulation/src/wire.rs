//! Connections between members: TCP-like byte streams over the simulated network, carrying real TLS
//! and gRPC.

use crate::{
    conductor::{self, MILLI, Pid, SECOND},
    network::HostId,
    world::{Event, World, world},
};
use evergate_interconnect::{Accepted, BoxStream, Interconnect};
use evergate_sync::{Mutex, MutexGuard};
use futures::{FutureExt, TryFutureExt, future::BoxFuture};
use std::{
    collections::VecDeque,
    fmt, io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Time for which data may stay unacknowledged before the connection is dropped, as in production.
const UNACKNOWLEDGED: u64 = SECOND;

/// Time for which TCP sends new data without acknowledgements: its least retransmission timeout.
const ONE_WAY: u64 = 200 * MILLI;

/// TCP retransmission interval.
const AGAIN: u64 = 25 * MILLI;

/// Connect timeout.
const DIAL: Duration = Duration::from_millis(250);

/// One direction of a connection.
#[derive(Default)]
struct StreamHalf {
    /// Data in flight.
    under_way: VecDeque<Vec<u8>>,
    /// Data received but not yet read.
    arrived: VecDeque<u8>,
    /// The sender has closed the stream; the close follows the data in flight.
    closed: bool,
    /// The close has reached the receiver.
    ended: bool,
    reader: Option<Waker>,
    /// Arrival time of the last chunk.
    last_due: u64,
    /// Start of the current stall, if any.
    stalled: Option<u64>,
}

struct DuplexState {
    ways: [StreamHalf; 2],
    broken: bool,
}

/// A connection.
pub(crate) struct Connection {
    ends: [(HostId, Pid); 2],
    path: usize,
    both: Mutex<DuplexState>,
}

impl Connection {
    fn both(&self) -> MutexGuard<'_, DuplexState> {
        self.both.lock()
    }

    /// Whether a process has one of its ends.
    pub(crate) fn concerns(&self, process: Pid) -> bool {
        self.ends.iter().any(|end| end.1 == process)
    }

    pub(crate) fn is_over(&self) -> bool {
        let both = self.both();
        both.broken || both.ways.iter().all(|way| way.ended)
    }

    /// Sends bytes from the end `side`. An empty buffer closes the stream.
    fn send(self: &Arc<Self>, side: usize, bytes: Vec<u8>, world: &World) {
        crate::secrecy::search("what a member sends to another", &bytes);
        let delay = world.member_delay(self.ends[0].0, self.ends[1].0);
        let mut both = self.both();
        let way = &mut both.ways[side];
        if bytes.is_empty() {
            if way.closed {
                return;
            }
            way.closed = true;
        }
        way.under_way.push_back(bytes);
        let due = (conductor::now() + delay).max(way.last_due + 1);
        way.last_due = due;
        drop(both);
        world.schedule(due, Event::Part(Arc::clone(self), side));
    }

    /// Delivers the next chunk sent by `side`, if the receiver is reachable.
    pub(crate) fn arrive(self: &Arc<Self>, side: usize, world: &World) {
        let from = self.ends[side];
        let to = self.ends[1 - side];
        let reachable = world.connects(from.0, to.0, self.path) && !world.is_off(to);
        let one_way = world.delivers_one_way(from.0, to.0, self.path) && !world.is_off(to);
        let now = conductor::now();
        let mut both = self.both();
        if both.broken {
            return;
        }
        let since = both.ways[side].stalled.unwrap_or(now);
        both.ways[side].stalled = (!reachable).then_some(since);
        let is_delivered = reachable || (one_way && now - since < ONE_WAY);
        if !is_delivered {
            drop(both);
            if now - since > UNACKNOWLEDGED {
                self.break_off();
            } else {
                world.schedule(now + AGAIN, Event::Part(Arc::clone(self), side));
            }
            return;
        }
        let way = &mut both.ways[side];
        match way.under_way.pop_front() {
            Some(bytes) if bytes.is_empty() => way.ended = true,
            Some(bytes) => way.arrived.extend(bytes),
            None => {}
        }
        let waker = way.reader.take();
        drop(both);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Resets the connection at both ends.
    fn break_off(&self) {
        let mut both = self.both();
        both.broken = true;
        let wakers = [0, 1].map(|side| both.ways[side].reader.take());
        drop(both);
        for waker in wakers.into_iter().flatten() {
            waker.wake();
        }
    }

    /// Handles the death of one end's process. Its kernel closes the stream, unless the machine
    /// died too.
    pub(crate) fn died(self: &Arc<Self>, process: Pid, kernel_lives: bool, world: &World) {
        for side in [0, 1] {
            if self.ends[side].1 != process {
                continue;
            }
            // Never touch a dead process's objects, not even to drop them.
            let reader = self.both().ways[1 - side].reader.take();
            conductor::leak_foreign(reader);
            if kernel_lives {
                self.send(side, Vec::new(), world);
            }
        }
    }
}

/// One end of a connection.
struct End {
    connection: Arc<Connection>,
    side: usize,
}

impl Drop for End {
    fn drop(&mut self) {
        self.connection.send(self.side, Vec::new(), world());
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut both = self.connection.both();
        let broken = both.broken;
        let way = &mut both.ways[1 - self.side];
        if !way.arrived.is_empty() {
            let count = way.arrived.len().min(buf.remaining());
            let bytes: Vec<u8> = way.arrived.drain(..count).collect();
            buf.put_slice(&bytes);
            return Poll::Ready(Ok(()));
        }
        if broken {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if way.ended {
            return Poll::Ready(Ok(()));
        }
        way.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl AsyncWrite for End {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        {
            let both = self.connection.both();
            if both.broken || both.ways[self.side].closed {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
        }
        if !bytes.is_empty() {
            self.connection.send(self.side, bytes.to_vec(), world());
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connection.send(self.side, Vec::new(), world());
        Poll::Ready(Ok(()))
    }
}

/// The queue of connections waiting for a process to accept them.
#[derive(Default)]
pub(crate) struct AcceptQueue(Mutex<(VecDeque<BoxStream>, Option<Waker>)>);

impl AcceptQueue {
    fn put(&self, stream: BoxStream) {
        let mut waiting = self.0.lock();
        waiting.0.push_back(stream);
        let waker = waiting.1.take();
        drop(waiting);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn poll(&self, cx: &mut Context<'_>) -> Poll<io::Result<BoxStream>> {
        let mut waiting = self.0.lock();
        if let Some(stream) = waiting.0.pop_front() {
            return Poll::Ready(Ok(stream));
        }
        waiting.1 = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// The connections of one process.
pub(crate) struct Wires {
    pub(crate) host: HostId,
    pub(crate) process: Pid,
    pub(crate) door: Arc<AcceptQueue>,
}

impl fmt::Debug for Wires {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Wires({})", self.host)
    }
}

impl Interconnect for Wires {
    fn accept(&self) -> BoxFuture<'_, io::Result<Accepted>> {
        let taken = std::future::poll_fn(|cx| self.door.poll(cx));
        taken.map_ok(|stream| (stream, None)).boxed()
    }

    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<BoxStream>> {
        let own = (self.host, self.process);
        let dialled = async move {
            let world = world();
            let (host, path) = world
                .listener(&address)
                .ok_or(io::ErrorKind::HostUnreachable)?;
            let trip = Duration::from_nanos(2 * world.member_delay(own.0, host));
            tokio::time::sleep(trip).await;
            let (process, door) = world
                .door_of(host)
                .ok_or(io::ErrorKind::ConnectionRefused)?;
            if !world.connects(own.0, host, path) || world.is_off((host, process)) {
                tokio::time::sleep(DIAL).await;
                return Err(io::ErrorKind::TimedOut.into());
            }
            let connection = Arc::new(Connection {
                ends: [own, (host, process)],
                path,
                both: Mutex::new(DuplexState {
                    ways: Default::default(),
                    broken: false,
                }),
            });
            world.connected(&connection);
            let end = |side| {
                Box::new(End {
                    connection: Arc::clone(&connection),
                    side,
                }) as BoxStream
            };
            door.put(end(1));
            Ok(end(0))
        };
        dialled.boxed()
    }
}
