//! A client of a group of servers that stand in for each other.

use crate::{
    attribute::Attributes,
    channel::Discard,
    network::Network,
    packet::{Code, Packet, PacketError},
    server::{SILENCE_KEPT, Server, ServerStatus},
    tls::TlsConfig,
};
use evergate_model::Secret;
use futures::future::join_all;
use std::{io, net::IpAddr, sync::Arc, time::Duration};

/// The servers of a client, and how long it waits for them.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The servers, the preferred one first.
    pub servers: Vec<ServerConfig>,
    /// The addresses to send from: the first of a server's family that this host has. Without one
    /// of that family, the routes choose.
    pub sources: Vec<IpAddr>,
    /// Set if requests go over TLS instead of UDP.
    pub tls: Option<TlsConfig>,
    /// The wait for an answer after each transmission.
    pub timeout: Duration,
    /// Transmissions to one server before the next is asked.
    pub tries: u32,
    /// The wait for a server that has answered before in the same conversation, and may be waiting
    /// for a person.
    pub conversation_timeout: Duration,
    /// The time during which a silent server is asked last, if Status-Server cannot tell.
    pub dead_time: Duration,
    /// The attributes of Status-Server requests (RFC 5997); `None` to send none.
    pub status: Option<Attributes>,
}

/// One server.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// Its address or host name.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// The shared secret.
    pub secret: Secret,
}

/// The source of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerAddress {
    /// The server, as it is configured.
    pub host: String,
    /// Its address: a name may stand for several machines.
    pub address: IpAddr,
}

/// A genuine answer.
#[derive(Debug)]
pub struct Answer {
    /// The response.
    pub packet: Packet,
    /// The key that an EAP method has derived, if the response carries one.
    pub msk: Option<Secret>,
    /// The server.
    pub from: ServerAddress,
}

/// The reason why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// Nothing came back.
    #[error("it is down, does not know this host as a client, or has another secret")]
    Silent,
    /// Only datagrams that could not be believed came back.
    #[error("its answers are discarded as {}", .0.label())]
    Discarded(Discard),
    /// The TLS connection could not be made, or has ended.
    #[error("its TLS connection has failed: {0}")]
    Connection(String),
    /// The server is not known to be down, and has kept a conversation waiting for too long.
    #[error("it has not decided within conversation_timeout")]
    Undecided,
    /// The server is not one of the client's.
    #[error("it is no longer configured")]
    UnknownServer,
    /// The attributes make no packet.
    #[error("the request cannot be sent: {0}")]
    Request(PacketError),
    /// The host could not send.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Sends requests. Any number may be under way, and dropping one's future gives it up.
pub struct Client {
    dead_time: Duration,
    servers: Vec<Server>,
}

impl Client {
    /// Creates a client. Sockets are opened when they are needed.
    pub fn new(config: ClientConfig, network: &Arc<dyn Network>) -> Self {
        let config = Arc::new(config);
        let servers = config.servers.iter();
        Self {
            dead_time: config.dead_time,
            servers: servers.map(|s| Server::new(s, &config, network)).collect(),
        }
    }

    /// Asks one server after the other until one answers: in their order, but those that were
    /// lately silent last.
    ///
    /// # Errors
    /// That of the last server.
    pub async fn ask(&self, code: Code, attributes: &Attributes) -> Result<Answer, ExchangeError> {
        let mut order: Vec<&Server> = self.servers.iter().collect();
        // Servers of one group are alike, so one that is back would answer Status-Server.
        let is_watched = self.servers.iter().any(Server::answers_status);
        let passed_over = match is_watched {
            true => SILENCE_KEPT.max(self.dead_time),
            false => self.dead_time,
        };
        order.sort_by_cached_key(|server| server.silent_within(passed_over));
        let mut result = Err(ExchangeError::UnknownServer);
        for server in order {
            result = server.ask(code, attributes).await;
            if matches!(result, Ok(_) | Err(ExchangeError::Request(_))) {
                break;
            }
        }
        result
    }

    /// Asks the server that has answered before, because only it knows the conversation. Waits for
    /// as long as that may take, unless Status-Server shows that the server is down.
    ///
    /// # Errors
    /// If it does not answer, or is no longer one of the client's.
    pub async fn ask_again(
        &self,
        known: &ServerAddress,
        code: Code,
        attributes: &Attributes,
    ) -> Result<Answer, ExchangeError> {
        let server = self.servers.iter().find(|s| s.host() == known.host);
        let server = server.ok_or(ExchangeError::UnknownServer)?;
        server.ask_again(known.address, code, attributes).await
    }

    /// Sends Status-Server to the silent servers, so that one that is back is used again without a
    /// user having to wait for it, and to those that are not yet known to answer such requests.
    pub async fn watch(&self) {
        join_all(self.servers.iter().map(Server::watch)).await;
    }

    /// Sends Status-Server to all servers. Returns the names of those that do not answer `within`
    /// this time, with the reasons.
    pub async fn probe(&self, within: Duration) -> Vec<(String, ExchangeError)> {
        let probes = self.servers.iter().map(|server| async move {
            let result = tokio::time::timeout(within, server.probe(None)).await;
            let why = result.unwrap_or(Err(ExchangeError::Silent)).err()?;
            Some((server.name(), why))
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// Whether the server that is configured as `host` has this address.
    pub async fn has_server_at(&self, host: &str, address: IpAddr) -> bool {
        match self.servers.iter().find(|server| server.host() == host) {
            Some(server) => server.is_at(address).await,
            None => false,
        }
    }

    /// Returns the status of each server.
    pub fn status(&self) -> Vec<ServerStatus> {
        self.servers.iter().map(Server::status).collect()
    }
}
