//! The sockets towards one server, and the requests that wait for an answer on them.
//!
//! A request's identifier has eight bits, so each 256 requests in flight need another socket. The
//! sockets are not connected: that would pin their source address, which may leave this host.

use crate::{
    attribute::Attributes,
    client::ExchangeError,
    network::{Network, bind},
    packet::{Code, MAX_PACKET, Packet, PacketError},
};
use evergate_model::Secret;
use std::{
    collections::{HashMap, VecDeque},
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::{
    net::UdpSocket,
    sync::{Semaphore, SemaphorePermit, oneshot},
    task::JoinSet,
};

/// Requests in flight to one server; further ones wait. That takes 16 sockets.
const MAX_IN_FLIGHT: usize = 4096;

/// The reason why a datagram was not taken as an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Discard {
    /// It is no RADIUS packet, or no response to such a request.
    Malformed,
    /// No request waits for it: it is a duplicate, or the request was given up.
    Late,
    /// It is not from where the request went.
    Foreign,
    /// A checksum is wrong.
    Forged,
    /// It lacks a Message-Authenticator.
    Unsigned,
}

impl Discard {
    /// Every reason, in the order of declaration.
    pub const ALL: [Self; 5] = [
        Self::Malformed,
        Self::Late,
        Self::Foreign,
        Self::Forged,
        Self::Unsigned,
    ];

    /// Its name in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Late => "late",
            Self::Foreign => "foreign",
            Self::Forged => "forged",
            Self::Unsigned => "unsigned",
        }
    }
}

impl From<PacketError> for Discard {
    fn from(error: PacketError) -> Self {
        match error {
            PacketError::Forged => Self::Forged,
            PacketError::Unsigned => Self::Unsigned,
            PacketError::Malformed | PacketError::TooLong | PacketError::Code(_) => Self::Malformed,
        }
    }
}

type DiscardCounts = [AtomicU64; Discard::ALL.len()];

/// The way to one server.
pub(crate) struct Channel {
    network: Arc<dyn Network>,
    secret: Secret,
    room: Semaphore,
    /// The sockets, and the tasks that read them, which end with the channel.
    ports: Mutex<(Vec<Arc<Port>>, JoinSet<()>)>,
    discards: Arc<DiscardCounts>,
}

/// One socket, with its 256 identifiers.
struct Port {
    socket: UdpSocket,
    ipv6: bool,
    /// The longest unused comes first, so that a late answer rarely meets a new request.
    free: Mutex<VecDeque<u8>>,
    waiting: Mutex<HashMap<u8, Waiter>>,
}

struct Waiter {
    to: SocketAddr,
    request: Packet,
    answer: oneshot::Sender<Packet>,
}

/// An identifier in use. Dropping it gives its request up.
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
    pub(crate) fn new(network: Arc<dyn Network>, secret: Secret) -> Self {
        Self {
            network,
            secret,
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
        let identifier = self.identifier(to.is_ipv6())?;
        let packet = Packet::request(code, identifier.id, attributes, &self.secret);
        let packet = packet.map_err(ExchangeError::Request)?;
        let (sender, answer) = oneshot::channel();
        let waiter = Waiter {
            to,
            request: packet.clone(),
            answer: sender,
        };
        lock(&identifier.port.waiting).insert(identifier.id, waiter);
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

    fn identifier(&self, ipv6: bool) -> io::Result<Identifier> {
        let (ports, readers) = &mut *lock(&self.ports);
        let mut of_family = ports.iter().filter(|port| port.ipv6 == ipv6);
        let unused = of_family.find_map(|port| {
            let id = lock(&port.free).pop_front()?;
            let port = Arc::clone(port);
            Some(Identifier { port, id })
        });
        if let Some(unused) = unused {
            return Ok(unused);
        }
        let port = Arc::new(Port {
            socket: bind(&*self.network, ipv6, 0)?,
            ipv6,
            free: Mutex::new((1..=u8::MAX).collect()),
            waiting: Mutex::default(),
        });
        readers.spawn(Arc::clone(&port).read(self.secret.clone(), Arc::clone(&self.discards)));
        ports.push(Arc::clone(&port));
        Ok(Identifier { port, id: 0 })
    }
}

impl Port {
    async fn read(self: Arc<Self>, secret: Secret, discards: Arc<DiscardCounts>) {
        let mut buffer = vec![0; MAX_PACKET];
        loop {
            if let Ok((length, from)) = self.socket.recv_from(&mut buffer).await
                && let Err(why) = self.deliver(&buffer[..length], from, &secret)
            {
                discards[why as usize].fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Hands an answer to its request, which keeps waiting if the answer is not genuine.
    fn deliver(&self, datagram: &[u8], from: SocketAddr, secret: &Secret) -> Result<(), Discard> {
        let packet = Packet::parse(datagram)?;
        let mut waiting = lock(&self.waiting);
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
    pub(crate) async fn send(&self) -> io::Result<()> {
        let (socket, datagram) = (&self.identifier.port.socket, self.packet.to_bytes());
        socket.send_to(&datagram, self.to).await.map(drop)
    }
}

impl Drop for Identifier {
    fn drop(&mut self) {
        lock(&self.port.waiting).remove(&self.id);
        lock(&self.port.free).push_back(self.id);
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
