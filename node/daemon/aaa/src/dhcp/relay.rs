//! Exchanges with DHCP servers on behalf of peers, as a relay agent (RFC 2131 §3.1, §4.1). Servers
//! answer to port 67 of the relay address, which is open only while an exchange is under way.

use super::{
    answer::{DhcpAnswer, READ},
    inform::SHORTEST,
    socket::RelaySocket,
};
use aws_lc_rs::{digest, rand};
use dhcproto::{
    Encodable,
    v4::{DhcpOption, Message, MessageType, OptionCode},
};
use evergate_gateway::dhcp::query::{DhcpError, DhcpGrant, DhcpQuery};
use evergate_model::rights::DHCP_SERVER_PORT;
use evergate_sync::Mutex;
use evergate_tasks::Task;
use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{sync::broadcast, time::timeout};
use tokio_util::task::AbortOnDropHandle;

/// The waits for an answer after each transmission. dnsmasq pings an address for 3 s before it
/// offers it, and some IKE clients give up after 15 s.
const WAITS: [Duration; 3] = [
    Duration::from_secs(1),
    Duration::from_secs(3),
    Duration::from_secs(4),
];

/// The maximum number of offers that are requested in search of an unused address.
const OFFERS: usize = 4;

/// The number of answers that an exchange may lag behind. If the exchange misses its own answer, it
/// retransmits.
const BACKLOG: usize = 256;

/// The open ports of this process, by relay address.
#[derive(Default)]
pub struct DhcpRelay(Mutex<HashMap<Ipv4Addr, Weak<Port>>>);

/// Port 67 of one address, shared by all exchanges from there.
struct Port {
    socket: Arc<RelaySocket>,
    answers: broadcast::Sender<Arc<[u8]>>,
    _reader: AbortOnDropHandle<()>,
}

impl DhcpRelay {
    /// Gets a lease, or extends one.
    ///
    /// # Errors
    /// If no server grants it.
    pub async fn ask(&self, query: DhcpQuery) -> Result<DhcpGrant, DhcpError> {
        let servers = &query.servers.addresses;
        let relay = query
            .servers
            .relay_address
            .or_else(|| source_for(*servers.first()?));
        let relay = relay.ok_or(DhcpError::NoRelayAddress)?;
        let port = self.port(relay).map_err(|e| DhcpError::Socket(relay, e))?;
        let mut request = request(&query.client, relay);
        let (address, server) = match query.extends {
            Some((address, server)) => {
                request.set_ciaddr(address);
                (address, server)
            }
            None => {
                let (address, server) = port.offer(&mut request, &query).await?;
                request
                    .opts_mut()
                    .insert(DhcpOption::RequestedIpAddress(address));
                request
                    .opts_mut()
                    .insert(DhcpOption::ServerIdentifier(server));
                (address, server)
            }
        };
        request
            .opts_mut()
            .insert(DhcpOption::MessageType(MessageType::Request));
        let verdict = |answer: &DhcpAnswer| answer.verdict(address, server);
        port.exchange(&request, servers, verdict).await?
    }

    fn port(&self, relay: Ipv4Addr) -> io::Result<Arc<Port>> {
        let mut ports = self.0.lock();
        ports.retain(|_, port| port.strong_count() > 0);
        if let Some(open) = ports.get(&relay).and_then(Weak::upgrade) {
            return Ok(open);
        }
        let port = Arc::new(Port::open(relay)?);
        ports.insert(relay, Arc::downgrade(&port));
        Ok(port)
    }
}

impl Port {
    fn open(relay: Ipv4Addr) -> io::Result<Self> {
        let socket = Arc::new(RelaySocket::open(relay)?);
        let own = Arc::clone(&socket);
        let answers = broadcast::Sender::new(BACKLOG);
        let to_exchanges = answers.clone();
        let reader = Task::contained("dhcp-answers").spawn(async move {
            let mut buffer = [0; 1500];
            while let Ok(answer) = own.receive(&mut buffer).await {
                let _ = to_exchanges.send(Arc::from(answer));
            }
        });
        Ok(Self {
            socket,
            answers,
            _reader: AbortOnDropHandle::new(reader),
        })
    }

    /// Gets an offer of an address that no peer has, and the server that made it. If an offered
    /// address belongs to a peer, asks for the next address that no peer has.
    async fn offer(
        &self,
        discover: &mut Message,
        query: &DhcpQuery,
    ) -> Result<(Ipv4Addr, Ipv4Addr), DhcpError> {
        let mut result = Err(DhcpError::Silent);
        for _ in 0..OFFERS {
            let (address, server) = self
                .exchange(discover, &query.servers.addresses, DhcpAnswer::offer)
                .await?;
            let following = (address.to_bits()..=u32::MAX).map(Ipv4Addr::from_bits);
            match following
                .take(usize::from(u16::MAX))
                .find(|a| !(query.is_in_use)(*a))
            {
                Some(free) if free == address => return Ok((address, server)),
                Some(free) => drop(
                    discover
                        .opts_mut()
                        .insert(DhcpOption::RequestedIpAddress(free)),
                ),
                None => {}
            }
            discover.set_xid(discover.xid().wrapping_add(1));
            result = Err(DhcpError::InUse(address));
        }
        result
    }

    /// Sends a request to all servers until `take` accepts an answer.
    async fn exchange<T>(
        &self,
        request: &Message,
        servers: &[Ipv4Addr],
        take: impl Fn(&DhcpAnswer) -> Option<T>,
    ) -> Result<T, DhcpError> {
        let failed = |error| DhcpError::Socket(request.giaddr(), error);
        let mut bytes = request.to_vec().map_err(|e| failed(io::Error::other(e)))?;
        bytes.resize(bytes.len().max(SHORTEST), 0);
        let mut answers = self.answers.subscribe();
        for wait in WAITS {
            let mut errors = Vec::new();
            for server in servers {
                errors.extend(self.socket.send(&bytes, *server).await.err());
            }
            if errors.len() == servers.len()
                && let Some(error) = errors.pop()
            {
                return Err(failed(error));
            }
            let answered = async {
                loop {
                    let answer = answers.recv().await.ok();
                    let answer = answer.and_then(|bytes| DhcpAnswer::read(&bytes, request.xid()));
                    if let Some(taken) = answer.as_ref().and_then(&take) {
                        return taken;
                    }
                }
            };
            if let Ok(taken) = timeout(wait, answered).await {
                return Ok(taken);
            }
        }
        Err(DhcpError::Silent)
    }
}

/// The address from which this host reaches a server. A broadcast has none.
fn source_for(server: Ipv4Addr) -> Option<Ipv4Addr> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.set_broadcast(!server.is_broadcast()).ok()?;
    socket.connect((server, DHCP_SERVER_PORT)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// A DHCPDISCOVER for a client. Its hardware address is a locally administered one, made from its
/// name; its identifier is the name (RFC 2132 §9.14), or the digest of a long one.
fn request(client: &str, relay: Ipv4Addr) -> Message {
    let digest = digest::digest(&digest::SHA256, client.as_bytes());
    let hardware = [&[0x02], &digest.as_ref()[..5]].concat();
    // Some servers accept no more than 128 bytes.
    let name = match client.len() < 128 {
        true => client.as_bytes(),
        false => digest.as_ref(),
    };
    let mut xid = [0; 4];
    let none = Ipv4Addr::UNSPECIFIED;
    let _ = rand::fill(&mut xid);
    let mut message =
        Message::new_with_id(u32::from_ne_bytes(xid), none, none, none, relay, &hardware);
    let wanted = READ[..3].iter().copied().map(OptionCode::from).collect();
    let options = message.set_hops(1).opts_mut();
    options.insert(DhcpOption::MessageType(MessageType::Discover));
    options.insert(DhcpOption::ClientIdentifier([&[0], name].concat()));
    options.insert(DhcpOption::ParameterRequestList(wanted));
    message
}
