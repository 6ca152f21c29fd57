//! One server: its address, retransmission to it, and whether it answers.

use crate::{
    attribute::{Attribute, Attributes},
    channel::{Channel, Discard, lock},
    client::{Answer, ClientConfig, ExchangeError, ServerAddress},
    mppe,
    network::Network,
    packet::Code,
};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::timeout;
use tracing::{info, warn};

/// Time after which a name is resolved again.
const RESOLVE_AGAIN: Duration = Duration::from_secs(30);

/// Time after which a server's silence is forgotten, if nothing has been asked of it since.
const SILENCE_KEPT: Duration = Duration::from_secs(600);

/// The status of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerStatus {
    /// Its name or address, with the port.
    pub name: String,
    /// The reason why it counts as silent, if it does.
    pub silence: Option<String>,
    /// Requests that it has answered.
    pub answered: u64,
    /// Requests that were given up.
    pub unanswered: u64,
    /// Datagrams that repeated a request.
    pub retransmissions: u64,
    /// Datagrams that were not taken as its answers.
    pub discarded: Vec<(Discard, u64)>,
}

#[derive(Default)]
struct Health {
    heard: Option<Instant>,
    /// The time when a request last found it silent, and the reason, unless it has answered since.
    silent: Option<(Instant, String)>,
    answered: u64,
    unanswered: u64,
    retransmissions: u64,
}

pub(crate) struct Server {
    pub(crate) host: String,
    config: Arc<ClientConfig>,
    network: Arc<dyn Network>,
    channel: Channel,
    health: Mutex<Health>,
    /// The addresses of its name with the one in use first, and when they were looked up.
    resolved: tokio::sync::Mutex<(Vec<IpAddr>, Option<Instant>)>,
}

impl Server {
    pub(crate) fn new(host: &str, config: &Arc<ClientConfig>, network: &Arc<dyn Network>) -> Self {
        Self {
            host: host.to_owned(),
            config: Arc::clone(config),
            network: Arc::clone(network),
            channel: Channel::new(Arc::clone(network), config.secret.clone()),
            health: Mutex::default(),
            resolved: tokio::sync::Mutex::default(),
        }
    }

    /// Sends a request until it is answered or given up: to the given address, or else to the
    /// server's current one.
    pub(crate) async fn ask(
        &self,
        at: Option<IpAddr>,
        code: Code,
        attributes: &Attributes,
    ) -> Result<Answer, ExchangeError> {
        let began = Instant::now();
        let address = match at {
            Some(address) => address,
            None => {
                let found = self.address().await;
                found.inspect_err(|why| self.unanswered(began, why))?
            }
        };
        let result = self.transmit(address, code, attributes, self.config.tries);
        let result = result.await;
        match &result {
            Ok(_) => lock(&self.health).answered += 1,
            Err(ExchangeError::Request(_)) => {}
            Err(why) => {
                self.unanswered(began, why);
                self.pass_over(address).await;
            }
        }
        result
    }

    /// Sends one Status-Server request (RFC 5997). Silence counts for nothing, because not every
    /// server knows it.
    pub(crate) async fn probe(&self, attributes: &Attributes) -> Result<(), ExchangeError> {
        let address = self.address().await?;
        let answer = self.transmit(address, Code::StatusServer, attributes, 1);
        answer.await.map(drop)
    }

    pub(crate) async fn is_at(&self, address: IpAddr) -> bool {
        let current = self.address().await.ok();
        current == Some(address) || self.resolved.lock().await.0.contains(&address)
    }

    /// Returns the time when it was found silent, if that was within `time`.
    pub(crate) fn silent_within(&self, time: Duration) -> Option<Instant> {
        let since = lock(&self.health).silent.as_ref().map(|(at, _)| *at);
        since.filter(|at| at.elapsed() < time)
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.silent_within(SILENCE_KEPT).is_some()
    }

    pub(crate) fn name(&self) -> String {
        match self.host.parse() {
            Ok(address) => SocketAddr::new(address, self.config.port).to_string(),
            Err(_) => format!("{}:{}", self.host, self.config.port),
        }
    }

    pub(crate) fn status(&self) -> ServerStatus {
        let discarded = Discard::ALL.map(|why| (why, self.channel.discarded(why)));
        let is_silent = self.is_silent();
        let health = lock(&self.health);
        let silence = health.silent.as_ref().filter(|_| is_silent);
        ServerStatus {
            name: self.name(),
            silence: silence.map(|(_, why)| why.clone()),
            answered: health.answered,
            unanswered: health.unanswered,
            retransmissions: health.retransmissions,
            discarded: discarded.to_vec(),
        }
    }

    async fn transmit(
        &self,
        address: IpAddr,
        code: Code,
        attributes: &Attributes,
        tries: u32,
    ) -> Result<Answer, ExchangeError> {
        let to = SocketAddr::new(address, self.config.port);
        let attributes = with_nas_address(attributes, address);
        let mut request = self.channel.request(to, code, &attributes).await?;
        let suspects = [Discard::Forged, Discard::Unsigned, Discard::Foreign];
        let before = suspects.map(|why| (why, self.channel.discarded(why)));
        for sent in 0..tries {
            lock(&self.health).retransmissions += u64::from(sent > 0);
            request.send().await?;
            if let Ok(Ok(packet)) = timeout(self.config.timeout, &mut request.answer).await {
                self.heard();
                let (authenticator, secret) = (request.packet.authenticator(), &self.config.secret);
                let host = self.host.clone();
                return Ok(Answer {
                    msk: mppe::msk(packet.attributes(), authenticator, secret),
                    packet,
                    from: ServerAddress { host, address },
                });
            }
        }
        let has_grown = |(why, count): &(Discard, u64)| self.channel.discarded(*why) > *count;
        Err(match before.into_iter().find(has_grown) {
            Some((why, _)) => ExchangeError::Discarded(why),
            None => ExchangeError::Silent,
        })
    }

    fn heard(&self) {
        let mut health = lock(&self.health);
        health.heard = Some(Instant::now());
        if health.silent.take().is_some() {
            let server = self.name();
            info!(
                event = "radius-answers",
                server, "RADIUS server {server} answers again"
            );
        }
    }

    /// A server that has answered something else meanwhile is not silent: it only ignores this
    /// request, which a user may be able to bring about.
    fn unanswered(&self, began: Instant, why: &ExchangeError) {
        let was_silent = self.is_silent();
        let mut health = lock(&self.health);
        health.unanswered += 1;
        if health.heard.is_some_and(|heard| heard > began) {
            return;
        }
        health.silent = Some((Instant::now(), why.to_string()));
        if !was_silent {
            let server = self.name();
            warn!(
                event = "radius-silent",
                server, "RADIUS server {server} does not answer: {why}"
            );
        }
    }

    /// The address to use. While the resolver fails, that is the one from before.
    async fn address(&self) -> Result<IpAddr, ExchangeError> {
        if let Ok(address) = self.host.parse() {
            return Ok(address);
        }
        let (addresses, looked_up) = &mut *self.resolved.lock().await;
        let kept = match addresses.is_empty() {
            true => self.config.timeout,
            false => RESOLVE_AGAIN,
        };
        if looked_up.is_none_or(|at| at.elapsed() >= kept) {
            let lookup = timeout(self.config.timeout, self.network.resolve(self.host.clone()));
            if let Ok(Ok(mut found)) = lookup.await {
                found.sort_by_key(|address| addresses.first() != Some(address));
                *addresses = found;
            }
            *looked_up = Some(Instant::now());
        }
        let unknown = || io::Error::other("its name does not resolve").into();
        addresses.first().copied().ok_or_else(unknown)
    }

    /// Moves on to the name's next address, if this one is still in use.
    async fn pass_over(&self, address: IpAddr) {
        let (addresses, _) = &mut *self.resolved.lock().await;
        if addresses.first() == Some(&address) {
            addresses.rotate_left(1);
        }
    }
}

/// Gives a request a NAS address of the family that it travels in. FreeRADIUS would fill in the
/// source address, and take a session that has moved to another host for a new one.
fn with_nas_address(attributes: &Attributes, server: IpAddr) -> Attributes {
    let v4 = attributes.first(Attribute::NAS_IP_ADDRESS);
    let v6 = attributes.first(Attribute::NAS_IPV6_ADDRESS);
    let stand_in = match (server, v4.and_then(|a| <[u8; 4]>::try_from(a).ok()), v6) {
        (IpAddr::V4(_), None, Some(_)) => Some(IpAddr::from(Ipv4Addr::UNSPECIFIED)),
        (IpAddr::V6(_), Some(v4), None) => Some(Ipv4Addr::from(v4).to_ipv6_mapped().into()),
        _ => None,
    };
    let mut all = attributes.clone();
    if let Some(address) = stand_in {
        all.push_address(
            [Attribute::NAS_IP_ADDRESS, Attribute::NAS_IPV6_ADDRESS],
            address,
        );
    }
    all
}
