//! A client for a failover group of RADIUS servers.

use crate::{
    attribute::Attributes,
    config::ClientConfig,
    network::Network,
    outcome::{Answer, ExchangeError, ServerAddress},
    packet::Code,
    server::{SILENCE_KEPT, Server, ServerStatus},
};
use futures::future::join_all;
use std::{net::IpAddr, sync::Arc, time::Duration};

/// Sends requests. Any number may be in flight, and dropping a request's future cancels the
/// request.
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

    /// Tries the servers in their configured order until one answers. Servers that were recently
    /// unresponsive are tried last.
    ///
    /// # Errors
    /// The error of the last server.
    pub async fn ask(&self, code: Code, attributes: &Attributes) -> Result<Answer, ExchangeError> {
        let mut order: Vec<&Server> = self.servers.iter().collect();
        // Servers of one group are alike, so a server that has recovered would answer
        // Status-Server.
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
    /// If the server does not answer, or is no longer configured.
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

    /// Sends Status-Server to unresponsive servers, so that a recovered server is used again
    /// without delaying a user, and to servers that are not yet known to answer Status-Server.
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
