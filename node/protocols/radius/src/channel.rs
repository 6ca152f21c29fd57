//! The sockets towards one server, and the requests that wait for an answer on them.
//!
//! A request's identifier has eight bits, so each 256 requests in flight need another socket. The
//! UDP sockets are not connected: that would pin their source address, which may leave this host.
//! With TLS a socket is a connection, and one that has ended is replaced by the next request.

use crate::{
    attribute::Attributes,
    config::{ClientConfig, ServerConfig},
    network::{bind, source_for},
    outcome::{Discard, ExchangeError},
    packet::{Code, MAX_PACKET, Packet},
    tls::{TlsConfig, read_packet},
};
use evergate_model::Secret;
use evergate_sync::Mutex;
use evergate_tasks::{Task, contain};
use std::{
    collections::{HashMap, VecDeque},
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::{
    io::AsyncWriteExt,
    net::UdpSocket,
    sync::{Notify, Semaphore, SemaphorePermit, mpsc, oneshot},
    task::JoinSet,
};

evergate_catalog::limits! {
    /// Requests in flight to a RADIUS server. 16 sockets; further ones wait.
    const MAX_IN_FLIGHT: usize = 4096;
}

type DiscardCounts = [AtomicU64; Discard::ALL.len()];

/// The sockets and pending requests for one server.
pub(crate) struct Channel {
    config: Arc<ClientConfig>,
    server: ServerConfig,
    room: Semaphore,
    /// The sockets, and the tasks that read them, which end with the channel.
    ports: Mutex<(Vec<Arc<Port>>, JoinSet<()>)>,
    discards: Arc<DiscardCounts>,
}

/// One socket, with its 256 identifiers.
struct Port {
    link: Link,
    /// Our address, which may be the unspecified one of the server's family.
    source: IpAddr,
    /// The identifier that has been unused the longest comes first, so that a late answer rarely
    /// meets a new request.
    free: Mutex<VecDeque<u8>>,
    waiting: Mutex<HashMap<u8, Waiter>>,
}

enum Link {
    Udp(UdpSocket),
    Tls(Connection),
}

/// A TLS connection, which a task of the channel opens and serves.
struct Connection {
    to: SocketAddr,
    packets: mpsc::Sender<Vec<u8>>,
    close: Notify,
    /// The reason why the connection has ended, if it has.
    end: OnceLock<String>,
}

struct Waiter {
    to: SocketAddr,
    request: Packet,
    answer: oneshot::Sender<Packet>,
}

/// An identifier in use. Dropping it cancels its request.
struct Identifier {
    port: Arc<Port>,
    id: u8,
}

/// A request that may be sent any number of times, always as the same bytes (RFC 2865 §2.5).
pub(crate) struct Request<'c> {
    identifier: Identifier,
    to: SocketAddr,
    pub(crate) packet: Packet,
    pub(crate) answer: oneshot::Receiver<Packet>,
    _room: SemaphorePermit<'c>,
}

impl Channel {
    pub(crate) fn new(config: Arc<ClientConfig>, server: ServerConfig) -> Self {
        Self {
            config,
            server,
            room: Semaphore::new(MAX_IN_FLIGHT),
            ports: Mutex::default(),
            discards: Arc::default(),
        }
    }

    /// Makes a request, as soon as there is room for it.
    pub(crate) async fn request(
        &self,
        to: SocketAddr,
        code: Code,
        attributes: &Attributes,
    ) -> Result<Request<'_>, ExchangeError> {
        let room = self.room.acquire().await.map_err(io::Error::other)?;
        let identifier = self.identifier(to)?;
        let packet = Packet::request(code, identifier.id, attributes, &self.server.secret);
        let packet = packet.map_err(ExchangeError::Request)?;
        let (sender, answer) = oneshot::channel();
        let waiter = Waiter {
            to,
            request: packet.clone(),
            answer: sender,
        };
        identifier.port.waiting.lock().insert(identifier.id, waiter);
        Ok(Request {
            identifier,
            to,
            packet,
            answer,
            _room: room,
        })
    }

    /// Returns the number of datagrams discarded for this reason.
    pub(crate) fn discarded(&self, why: Discard) -> u64 {
        self.discards[why as usize].load(Ordering::Relaxed)
    }

    /// Ends the TLS connections. The server's host may have lost them without closing them.
    pub(crate) fn disconnect(&self) {
        for port in &self.ports.lock().0 {
            if let Link::Tls(connection) = &port.link {
                connection.close.notify_one();
            }
        }
    }

    fn identifier(&self, to: SocketAddr) -> io::Result<Identifier> {
        let source = source_for(to.ip(), &self.config.sources)?;
        let (ports, tasks) = &mut *self.ports.lock();
        ports.retain(|port| port.end().is_none());
        while tasks.try_join_next().is_some() {}
        let mut usable = ports.iter().filter(|port| port.leads(source, to));
        let unused = usable.find_map(|port| {
            let id = port.free.lock().pop_front()?;
            let port = Arc::clone(port);
            Some(Identifier { port, id })
        });
        if let Some(unused) = unused {
            return Ok(unused);
        }
        let port = self.open(source, to, tasks)?;
        ports.push(Arc::clone(&port));
        Ok(Identifier { port, id: 0 })
    }

    /// Opens a socket, of which identifier 0 is taken, and starts the task that reads it.
    fn open(
        &self,
        source: IpAddr,
        to: SocketAddr,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<Arc<Port>> {
        let reader = |link| Reader {
            port: Arc::new(Port {
                link,
                source,
                free: Mutex::new((1..=u8::MAX).collect()),
                waiting: Mutex::default(),
            }),
            server: self.server.clone(),
            discards: Arc::clone(&self.discards),
        };
        let Some(tls) = self.config.tls.clone() else {
            let reader = reader(Link::Udp(bind(SocketAddr::new(source, 0))?));
            let port = Arc::clone(&reader.port);
            Task::contained("radius-answers").spawn_in(tasks, reader.receive());
            return Ok(port);
        };
        let (packets, queue) = mpsc::channel(usize::from(u8::MAX) + 1);
        let reader = reader(Link::Tls(Connection {
            to,
            packets,
            close: Notify::new(),
            end: OnceLock::new(),
        }));
        let port = Arc::clone(&reader.port);
        Task::contained("radius-answers").spawn_in(tasks, reader.serve_connection(tls, queue));
        Ok(port)
    }
}

/// The task of one socket.
struct Reader {
    port: Arc<Port>,
    server: ServerConfig,
    discards: Arc<DiscardCounts>,
}

impl Reader {
    async fn receive(self) {
        let mut buffer = vec![0; MAX_PACKET];
        while let Link::Udp(socket) = &self.port.link {
            if let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                self.take(&buffer[..length], from);
            }
        }
    }

    /// Serves a connection until it ends, and then fails the requests that wait on it.
    async fn serve_connection(self, tls: TlsConfig, queue: mpsc::Receiver<Vec<u8>>) {
        let Link::Tls(connection) = &self.port.link else {
            return;
        };
        let why = tokio::select! {
            Err(error) = self.converse(&tls, connection.to, queue) => error.to_string(),
            () = connection.close.notified() => "the server did not answer".to_owned(),
        };
        let _ = connection.end.set(why);
        self.port.waiting.lock().clear();
    }

    async fn converse(
        &self,
        tls: &TlsConfig,
        to: SocketAddr,
        mut queue: mpsc::Receiver<Vec<u8>>,
    ) -> io::Result<!> {
        let stream = tls.connect(&self.server.host, self.port.source, to).await?;
        let (mut incoming, mut outgoing) = tokio::io::split(stream);
        let write = async {
            loop {
                let packet = queue.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
                outgoing.write_all(&packet).await?;
                outgoing.flush().await?;
            }
        };
        let read = async {
            loop {
                self.take(&read_packet(&mut incoming).await?, to);
            }
        };
        tokio::select! {
            ended = write => ended,
            ended = read => ended,
        }
    }

    fn take(&self, packet: &[u8], from: SocketAddr) {
        let deliver = || self.port.deliver(packet, from, &self.server.secret);
        if let Some(Err(why)) = contain("radius-answer", deliver) {
            self.discards[why as usize].fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Port {
    /// Whether a request between these addresses can use this socket.
    fn leads(&self, source: IpAddr, to: SocketAddr) -> bool {
        let is_bound_elsewhere = matches!(&self.link, Link::Tls(c) if c.to != to);
        self.source == source && !is_bound_elsewhere
    }

    /// The reason why its connection has ended, if it has.
    fn end(&self) -> Option<&String> {
        match &self.link {
            Link::Udp(_) => None,
            Link::Tls(connection) => connection.end.get(),
        }
    }

    /// Hands an answer to its request, which keeps waiting if the answer is not genuine.
    fn deliver(&self, datagram: &[u8], from: SocketAddr, secret: &Secret) -> Result<(), Discard> {
        let packet = Packet::parse(datagram)?;
        let mut waiting = self.waiting.lock();
        let waiter = waiting.get(&packet.id()).ok_or(Discard::Late)?;
        if (from.ip(), from.port()) != (waiter.to.ip(), waiter.to.port()) {
            return Err(Discard::Foreign);
        }
        packet.verify_response(&waiter.request, secret)?;
        let waiter = waiting.remove(&packet.id()).ok_or(Discard::Late)?;
        waiter.answer.send(packet).map_err(|_| Discard::Late)
    }
}

impl Request<'_> {
    pub(crate) async fn send(&self) -> Result<(), ExchangeError> {
        let bytes = self.packet.to_bytes();
        match &self.identifier.port.link {
            Link::Udp(socket) => Ok(socket.send_to(&bytes, self.to).await.map(drop)?),
            Link::Tls(connection) => connection.packets.try_send(bytes).map_err(|_| self.lost()),
        }
    }

    /// The error of a request whose connection has ended.
    pub(crate) fn lost(&self) -> ExchangeError {
        let why = self.identifier.port.end().cloned();
        ExchangeError::Connection(
            why.unwrap_or_else(|| "the connection takes no more requests".to_owned()),
        )
    }
}

impl Drop for Identifier {
    fn drop(&mut self) {
        self.port.waiting.lock().remove(&self.id);
        self.port.free.lock().push_back(self.id);
    }
}
