//! One end of many TCP connections, served by one thread.
//!
//! The client's first byte is the connection's [`Kind`]. From then on one end speaks, and the other
//! end sends back as many bytes as it receives.

use crate::lab::Lab;
use crate::{Result, patience};
use anyhow::{Context, anyhow};
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::socket::{setsockopt, sockopt::IpBindAddressNoPort};
use socket2::{Domain, Socket, Type};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The longest time for which a call or a due message waits, in milliseconds.
const TICK_MS: u16 = 20;

/// Probes that are sent in one tick. A burst of thousands would overflow the peer's queues.
const PROBES_PER_TICK: usize = 25;

/// The most bytes in one read or write.
const CHUNK: usize = 16 * 1024;

/// The listener's key in the epoll set.
const LISTENER: u64 = u64::MAX;

/// The behaviour of a connection. Consecutive numbers cover all four kinds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kind(pub(super) u8);

impl Kind {
    fn server_speaks(self) -> bool {
        self.0 & 1 != 0
    }

    fn is_busy(self) -> bool {
        self.0 & 2 != 0
    }
}

/// Opens a connection, and tells the server its kind.
fn connect(from: IpAddr, to: SocketAddr, kind: Kind) -> Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
    setsockopt(&socket, IpBindAddressNoPort, &true)?;
    socket.bind(&SocketAddr::new(from, 0).into())?;
    socket
        .connect_timeout(&to.into(), Duration::from_secs(20) * patience())
        .with_context(|| format!("connecting from {from} to {to}"))?;
    let mut stream = TcpStream::from(socket);
    stream.write_all(&[kind.0])?;
    Ok(stream)
}

#[derive(Debug, PartialEq, Eq)]
enum Role {
    /// The server has not read the kind yet.
    Unknown,
    Speaks,
    Echoes,
}

#[derive(Debug)]
struct Link {
    stream: TcpStream,
    role: Role,
    /// Bytes that the kernel has not taken yet.
    unsent: usize,
    /// Bytes that this end has spoken.
    spoken: usize,
    /// Bytes that have come back.
    echoed: usize,
    /// The value of `echoed` at which the last probe is answered.
    awaited: usize,
}

impl Link {
    /// Reads all that has arrived. Returns the kind, if it was among that.
    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Option<Kind>> {
        let mut kind = None;
        loop {
            let size = if self.role == Role::Unknown { 1 } else { CHUNK };
            let count = match self.stream.read(&mut buffer[..size]) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(kind),
                other => other?,
            };
            match self.role {
                Role::Unknown => {
                    kind = Some(Kind(buffer[0]));
                    self.role = Role::Echoes;
                }
                Role::Speaks => self.echoed += count,
                Role::Echoes => self.unsent += count,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        static FILLER: [u8; CHUNK] = [0x5a; CHUNK];
        while self.unsent > 0 {
            match self.stream.write(&FILLER[..self.unsent.min(CHUNK)]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                other => self.unsent -= other?,
            }
        }
        Ok(())
    }
}

/// The sockets of one end.
#[derive(Debug)]
pub(super) struct Sockets {
    epoll: Epoll,
    listener: Option<TcpListener>,
    /// The open connections. One that fails is removed.
    links: BTreeMap<u64, Link>,
    next_key: u64,
    /// The connections on which this end speaks, including the failed ones.
    spoken_on: Vec<u64>,
    /// Those of them that are busy.
    busy: Vec<u64>,
    /// Those of them whose probe has not been sent yet.
    unprobed: Vec<u64>,
    buffer: Vec<u8>,
}

impl Sockets {
    fn new() -> Result<Self> {
        Ok(Self {
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            listener: None,
            links: BTreeMap::new(),
            next_key: 0,
            spoken_on: Vec::new(),
            busy: Vec::new(),
            unprobed: Vec::new(),
            buffer: vec![0; CHUNK],
        })
    }

    /// Makes this end the server.
    pub(super) fn listen(&mut self, address: SocketAddr) -> Result<()> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.bind(&address.into())?;
        socket.listen(4096)?;
        socket.set_nonblocking(true)?;
        let event = EpollEvent::new(EpollFlags::EPOLLIN, LISTENER);
        self.epoll.add(&socket, event)?;
        self.listener = Some(socket.into());
        Ok(())
    }

    /// Adds a connection as its client.
    pub(super) fn open(&mut self, from: IpAddr, to: SocketAddr, kind: Kind) -> Result<()> {
        let key = self.add(connect(from, to, kind)?, Role::Echoes)?;
        if !kind.server_speaks() {
            self.speak_on(key, kind);
        }
        Ok(())
    }

    /// The number of connections on which this end speaks, including the failed ones.
    pub(super) fn spoken_on(&self) -> usize {
        self.spoken_on.len()
    }

    /// Starts a probe of each connection on which this end speaks.
    pub(super) fn probe(&mut self) {
        self.unprobed.clone_from(&self.spoken_on);
        for link in self.links.values_mut() {
            link.awaited = usize::MAX;
        }
    }

    /// The numbers of connections whose probe is answered, and of those that have failed.
    pub(super) fn probed(&self) -> (usize, usize) {
        let open = || self.spoken_on.iter().filter_map(|key| self.links.get(key));
        let answered = open().filter(|link| link.echoed >= link.awaited).count();
        (answered, self.spoken_on.len() - open().count())
    }

    /// Sends this many bytes on the first connection on which this end speaks.
    pub(super) fn push(&mut self, bytes: usize) {
        if let Some(&key) = self.spoken_on.first() {
            self.speak(key, bytes);
        }
    }

    /// Makes all connections idle.
    pub(super) fn fall_silent(&mut self) {
        self.busy.clear();
    }

    fn add(&mut self, stream: TcpStream, role: Role) -> Result<u64> {
        let key = self.next_key;
        self.next_key += 1;
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT | EpollFlags::EPOLLET;
        self.epoll.add(&stream, EpollEvent::new(flags, key))?;
        let link = Link {
            stream,
            role,
            unsent: 0,
            spoken: 0,
            echoed: 0,
            awaited: 0,
        };
        self.links.insert(key, link);
        Ok(key)
    }

    fn speak_on(&mut self, key: u64, kind: Kind) {
        if let Some(link) = self.links.get_mut(&key) {
            link.role = Role::Speaks;
        }
        self.spoken_on.push(key);
        if kind.is_busy() {
            self.busy.push(key);
        }
    }

    fn speak(&mut self, key: u64, bytes: usize) {
        if let Some(link) = self.links.get_mut(&key) {
            link.spoken += bytes;
            link.unsent += bytes;
            if link.flush().is_err() {
                self.links.remove(&key);
            }
        }
    }

    fn accept(&mut self) -> Result<()> {
        let listener = self.listener.as_ref().context("no listener")?;
        match listener.accept() {
            Ok((stream, _)) => self.add(stream, Role::Unknown).map(drop),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn serve(&mut self, key: u64) {
        let Some(link) = self.links.get_mut(&key) else {
            return;
        };
        let received = link.receive(&mut self.buffer);
        match received.and_then(|kind| link.flush().map(|()| kind)) {
            Ok(Some(kind)) if kind.server_speaks() => self.speak_on(key, kind),
            Ok(_) => {}
            Err(_) => drop(self.links.remove(&key)),
        }
    }

    /// Sends some probes, and a byte on the busy connections whose turn is `turn` of `turns`.
    fn tick(&mut self, turn: usize, turns: usize) {
        let due = self.busy.iter().copied().skip(turn).step_by(turns);
        for key in due.collect::<Vec<_>>() {
            self.speak(key, 1);
        }
        let rest = self.unprobed.len().saturating_sub(PROBES_PER_TICK);
        for key in self.unprobed.split_off(rest) {
            self.speak(key, 1);
            if let Some(link) = self.links.get_mut(&key) {
                link.awaited = link.spoken;
            }
        }
    }

    /// Serves the sockets and the calls, until the sender of the calls is dropped.
    fn run(mut self, calls: &Receiver<Call>, interval: Duration) -> Result<()> {
        let tick = Duration::from_millis(TICK_MS.into());
        let turns = usize::try_from(interval.as_millis() / tick.as_millis())?.max(1);
        let mut turn = 0;
        let mut ticked = Instant::now();
        let mut events = [EpollEvent::empty(); 256];
        loop {
            match calls.try_recv() {
                Ok(call) => call(&mut self),
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => return Ok(()),
            }
            let count = match self.epoll.wait(&mut events, TICK_MS) {
                Err(Errno::EINTR) => 0,
                other => other?,
            };
            for event in &events[..count] {
                match event.data() {
                    LISTENER => self.accept()?,
                    key => self.serve(key),
                }
            }
            if ticked.elapsed() >= tick {
                (turn, ticked) = ((turn + 1) % turns, Instant::now());
                self.tick(turn, turns);
            }
        }
    }
}

type Call = Box<dyn FnOnce(&mut Sockets) + Send>;

/// The thread that has the sockets of one end. Dropping it closes them.
#[derive(Debug)]
pub(super) struct Worker {
    running: Option<(Sender<Call>, JoinHandle<()>)>,
}

impl Worker {
    /// Starts the thread on a host. Its busy connections carry a byte every `interval`.
    ///
    /// The limit on open files applies to each table of file descriptors, so `own_files` doubles
    /// it. The thread then also keeps open whatever the process has open now.
    pub(super) fn start(
        lab: &Lab,
        host: &str,
        interval: Duration,
        own_files: bool,
    ) -> Result<Self> {
        let (sender, calls) = mpsc::channel::<Call>();
        let work = move || {
            if own_files {
                unshare(CloneFlags::CLONE_FILES)?;
            }
            Sockets::new()?.run(&calls, interval)
        };
        let report = move || work().unwrap_or_else(|error| eprintln!("TCP sockets: {error:#}"));
        // A thread inherits the network namespace of the thread that starts it.
        let thread = lab.on(host, move || Ok(thread::spawn(report)))?;
        Ok(Self {
            running: Some((sender, thread)),
        })
    }

    /// Runs `call` on the thread, and returns its result.
    pub(super) fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Sockets) -> T + Send + 'static,
    ) -> Result<T> {
        let ended = || anyhow!("the thread of the TCP sockets has ended");
        let (calls, _) = self.running.as_ref().ok_or_else(ended)?;
        let (sender, result) = mpsc::channel();
        let call: Call = Box::new(move |sockets: &mut Sockets| {
            let _ = sender.send(call(sockets));
        });
        calls.send(call).map_err(|_| ended())?;
        result.recv().map_err(|_| ended())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some((calls, thread)) = self.running.take() {
            drop(calls);
            let _ = thread.join();
        }
    }
}
