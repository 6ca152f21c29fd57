//! One server: its address, retransmission to it, and whether it answers.

use crate::{
    attribute::{Attribute, Attributes},
    channel::Channel,
    config::{ClientConfig, ServerConfig},
    mppe,
    network::Network,
    outcome::{Answer, Discard, ExchangeError, ServerAddress},
    packet::Code,
};
use evergate_catalog::log;
use evergate_sync::Mutex;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Time after which a name is resolved again.
const RESOLVE_AGAIN: Duration = Duration::from_secs(30);

/// Time after which a server no longer counts as unresponsive, if no request has been sent to it
/// since.
pub(crate) const SILENCE_KEPT: Duration = Duration::from_secs(600);

/// Number of unanswered Status-Server requests after which a server is assumed not to support
/// Status-Server.
const STATUS_TRIALS: u32 = 3;

/// Longest pause between transmissions within a conversation.
const LONGEST_PAUSE: Duration = Duration::from_secs(8);

/// The status of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerStatus {
    /// The server's name or address, with the port.
    pub name: String,
    /// The reason why the server counts as unresponsive, if it does.
    pub silence: Option<String>,
    /// Requests that the server has answered.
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
    /// The time when a request last found the server unresponsive, and the reason. Cleared when the
    /// server answers.
    silent: Option<(Instant, String)>,
    /// Whether the server has ever answered Status-Server.
    answers_status: bool,
    /// The Status-Server requests that were sent to find that out.
    status_trials: u32,
    answered: u64,
    unanswered: u64,
    retransmissions: u64,
}

pub(crate) struct Server {
    own: ServerConfig,
    config: Arc<ClientConfig>,
    network: Arc<dyn Network>,
    channel: Channel,
    health: Mutex<Health>,
    /// The addresses of its name with the one in use first, and when they were looked up.
    resolved: tokio::sync::Mutex<(Vec<IpAddr>, Option<Instant>)>,
}

impl Server {
    pub(crate) fn new(
        own: &ServerConfig,
        config: &Arc<ClientConfig>,
        network: &Arc<dyn Network>,
    ) -> Self {
        Self {
            own: own.clone(),
            config: Arc::clone(config),
            network: Arc::clone(network),
            channel: Channel::new(Arc::clone(config), own.clone()),
            health: Mutex::default(),
            resolved: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn host(&self) -> &str {
        &self.own.host
    }

    /// Sends a request that could fail over to another server, until it is answered or `tries` are
    /// used up.
    pub(crate) async fn ask(
        &self,
        code: Code,
        attributes: &Attributes,
    ) -> Result<Answer, ExchangeError> {
        let began = Instant::now();
        let address = self.address().await;
        let address = address.inspect_err(|why| self.unanswered(began, why))?;
        let waits = (0..self.config.tries).map(|_| self.config.timeout);
        let result = self.transmit(address, code, attributes, waits).await;
        self.note(began, address, result).await
    }

    /// Sends a request within a conversation to the address that has answered before.
    /// Retransmissions are identical, so the server prompts the user only once.
    pub(crate) async fn ask_again(
        &self,
        address: IpAddr,
        code: Code,
        attributes: &Attributes,
    ) -> Result<Answer, ExchangeError> {
        let began = Instant::now();
        let first = self.config.timeout;
        let longer = |wait: &Duration| Some((*wait * 2).min(LONGEST_PAUSE).max(first));
        let waits = (1..self.config.tries).map(|_| first);
        let waits = waits.chain(std::iter::successors(Some(first), longer));
        let limit = self
            .config
            .conversation_timeout
            .max(first * self.config.tries);
        let result = tokio::select! {
            result = self.transmit(address, code, attributes, waits) => result,
            why = self.found_down(address) => Err(why),
            () = sleep(limit) => Err(ExchangeError::Undecided),
        };
        self.note(began, address, result).await
    }

    /// Resolves when a server that knows Status-Server has left `tries` of them in a row
    /// unanswered.
    async fn found_down(&self, address: IpAddr) -> ExchangeError {
        let mut missed = 0;
        loop {
            if missed == 0 {
                sleep(self.config.timeout).await;
            }
            if !self.answers_status() {
                continue;
            }
            match self.probe(Some(address)).await {
                Ok(()) => missed = 0,
                Err(why) if missed + 1 >= self.config.tries => return why,
                Err(_) => missed += 1,
            }
        }
    }

    /// Counts the result of a request that began at this time.
    async fn note(
        &self,
        began: Instant,
        address: IpAddr,
        result: Result<Answer, ExchangeError>,
    ) -> Result<Answer, ExchangeError> {
        match &result {
            Ok(_) => self.health.lock().answered += 1,
            Err(ExchangeError::Request(_)) => {}
            // A user who does not confirm a login is no sign that the server is down.
            Err(ExchangeError::Undecided) => self.health.lock().unanswered += 1,
            Err(why) => {
                self.unanswered(began, why);
                self.pass_over(address).await;
            }
        }
        result
    }

    /// Sends one Status-Server request (RFC 5997), unless there are to be none: to the given
    /// address, or else to the server's current one.
    pub(crate) async fn probe(&self, at: Option<IpAddr>) -> Result<(), ExchangeError> {
        let Some(attributes) = &self.config.status else {
            return Ok(());
        };
        let address = match at {
            Some(address) => address,
            None => self.address().await?,
        };
        let once = std::iter::once(self.config.timeout);
        self.transmit(address, Code::StatusServer, attributes, once)
            .await?;
        self.health.lock().answers_status = true;
        Ok(())
    }

    /// Probes the server if it is unresponsive, or to learn whether it answers probes. A server
    /// that supports probes counts as unresponsive until it answers again.
    pub(crate) async fn watch(&self) {
        let is_silent = self.is_silent();
        let is_trial = {
            let mut health = self.health.lock();
            let is_trial = !health.answers_status && health.status_trials < STATUS_TRIALS;
            health.status_trials += u32::from(is_trial);
            is_trial
        };
        if (is_silent || is_trial) && self.probe(None).await.is_err() {
            let health = &mut *self.health.lock();
            if let (Some((since, _)), true) = (&mut health.silent, health.answers_status) {
                *since = Instant::now();
            }
        }
    }

    pub(crate) fn answers_status(&self) -> bool {
        self.health.lock().answers_status
    }

    pub(crate) async fn is_at(&self, address: IpAddr) -> bool {
        let current = self.address().await.ok();
        current == Some(address) || self.resolved.lock().await.0.contains(&address)
    }

    /// Returns the time when the server was found unresponsive, if that was within `time`.
    pub(crate) fn silent_within(&self, time: Duration) -> Option<Instant> {
        let since = self.health.lock().silent.as_ref().map(|(at, _)| *at);
        since.filter(|at| at.elapsed() < time)
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.silent_within(SILENCE_KEPT).is_some()
    }

    pub(crate) fn name(&self) -> String {
        match self.own.host.parse() {
            Ok(address) => SocketAddr::new(address, self.own.port).to_string(),
            Err(_) => format!("{}:{}", self.own.host, self.own.port),
        }
    }

    pub(crate) fn status(&self) -> ServerStatus {
        let discarded = Discard::ALL.map(|why| (why, self.channel.discarded(why)));
        let is_silent = self.is_silent();
        let health = self.health.lock();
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

    /// Sends a request before each of the `waits`; over TLS only before the first (RFC 6613
    /// §2.6.1).
    async fn transmit(
        &self,
        address: IpAddr,
        code: Code,
        attributes: &Attributes,
        waits: impl Iterator<Item = Duration>,
    ) -> Result<Answer, ExchangeError> {
        let to = SocketAddr::new(address, self.own.port);
        let attributes = with_nas_address(attributes, address);
        let mut request = self.channel.request(to, code, &attributes).await?;
        let suspects = [Discard::Forged, Discard::Unsigned, Discard::Foreign];
        let before = suspects.map(|why| (why, self.channel.discarded(why)));
        for (sent, wait) in waits.enumerate() {
            if sent == 0 || self.config.tls.is_none() {
                self.health.lock().retransmissions += u64::from(sent > 0);
                request.send().await?;
            }
            if let Ok(answered) = timeout(wait, &mut request.answer).await {
                let packet = answered.map_err(|_| request.lost())?;
                self.heard();
                let authenticator = request.packet.authenticator();
                let secret = &self.own.secret;
                let host = self.own.host.clone();
                return Ok(Answer {
                    msk: mppe::msk(packet.attributes(), authenticator, secret),
                    packet,
                    from: ServerAddress { host, address },
                });
            }
        }
        // While the server is unresponsive, each probe opens a new connection.
        if self.is_silent() {
            self.channel.disconnect();
        }
        let has_grown = |(why, count): &(Discard, u64)| self.channel.discarded(*why) > *count;
        Err(match before.into_iter().find(has_grown) {
            Some((why, _)) => ExchangeError::Discarded(why),
            None => ExchangeError::Silent,
        })
    }

    fn heard(&self) {
        let mut health = self.health.lock();
        // The server may have been down when Status-Server was tried.
        if health.heard.replace(Instant::now()).is_none() {
            health.status_trials = 0;
        }
        if health.silent.take().is_some() {
            let server = self.name();
            log!(
                RadiusRecovered,
                server,
                "RADIUS server {server} answers again"
            );
        }
    }

    /// A server that has answered another request meanwhile is not unresponsive: it only ignores
    /// this request, which a user may be able to provoke.
    fn unanswered(&self, began: Instant, why: &ExchangeError) {
        let was_silent = self.is_silent();
        let mut health = self.health.lock();
        health.unanswered += 1;
        // An answer at the start of a long wait does not show that the server was still up at its
        // end.
        let lately = self.config.timeout * self.config.tries * 2;
        let is_ignored = |heard: Instant| heard > began && heard.elapsed() < lately;
        if health.heard.is_some_and(is_ignored) {
            return;
        }
        self.channel.disconnect();
        health.silent = Some((Instant::now(), why.to_string()));
        if !was_silent {
            let server = self.name();
            log!(
                RadiusSilent,
                server,
                "RADIUS server {server} does not answer: {why}"
            );
        }
    }

    /// The address to use. While the resolver fails, that is the one from before.
    async fn address(&self) -> Result<IpAddr, ExchangeError> {
        if let Ok(address) = self.own.host.parse() {
            return Ok(address);
        }
        let (addresses, looked_up) = &mut *self.resolved.lock().await;
        let kept = match addresses.is_empty() {
            true => self.config.timeout,
            false => RESOLVE_AGAIN,
        };
        if looked_up.is_none_or(|at| at.elapsed() >= kept) {
            let lookup = timeout(
                self.config.timeout,
                self.network.resolve(self.own.host.clone()),
            );
            if let Ok(Ok(mut found)) = lookup.await {
                found.sort_by_key(|address| addresses.first() != Some(address));
                *addresses = found;
            }
            *looked_up = Some(Instant::now());
        }
        let unknown = || io::Error::other("the server's name does not resolve").into();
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
