//! Limits on the connections and requests of each source: an IPv4 address or an IPv6 /64.

use evergate_catalog::log;
use evergate_limiter::{Rate, RateLimit, TokenBucket, make_room};
use evergate_model::source;
use evergate_sync::Mutex;
use ipnet::IpNet;
use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

/// The limits on the clients of a server. A source is an IPv4 address or an IPv6 /64.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// All connections; fewer if the process may not open as many files.
    pub connections: usize,
    /// Connections of one source.
    pub source_connections: usize,
    /// Connections of one source while half of all connections are in use.
    pub crowded_connections: usize,
    /// Requests of one source that are in progress.
    pub source_requests: usize,
    /// Requests and new connections per second of one source; at least 1.
    pub requests_per_second: u32,
    /// Requests that one source may make in a row; at least 1.
    pub request_burst: u32,
    /// Wrong credentials that one source may send in a row, at least 1; then one per second.
    pub failure_burst: u32,
    /// Sources that are remembered; more than `connections`.
    pub sources: usize,
    /// Time for the body of a request.
    pub body_time: Duration,
}

const SECOND: Duration = Duration::from_secs(1);

/// The shortest interval between log lines about refusals.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

struct Source {
    connections: usize,
    requests: usize,
    rate: TokenBucket,
    failures: TokenBucket,
}

impl Source {
    fn new(limits: &Limits) -> Self {
        let interval = SECOND / limits.requests_per_second;
        Self {
            connections: 0,
            requests: 0,
            rate: TokenBucket::new(Rate::with_burst(limits.request_burst, interval)),
            failures: TokenBucket::new(Rate::with_burst(limits.failure_burst, SECOND)),
        }
    }
}

#[derive(Default)]
struct Table {
    connections: usize,
    sources: HashMap<IpAddr, Source>,
    /// Addresses that many people share, one of whom must not use up the limits of all.
    shared: Vec<IpNet>,
}

impl Table {
    fn is_shared(&self, key: IpAddr) -> bool {
        self.shared.iter().any(|net| net.contains(&key))
    }

    fn connect(&mut self, limits: &Limits, key: IpAddr, now: Instant) -> bool {
        let is_shared = self.is_shared(key);
        make_room(&mut self.sources, limits.sources, |source| {
            (source.connections == 0).then(|| source.rate.used(now) + source.failures.used(now))
        });
        let allowed = match self.connections {
            all if all >= limits.connections => 0,
            _ if is_shared => limits.connections / 2,
            all if all >= limits.connections / 2 => limits.crowded_connections,
            _ => limits.source_connections,
        };
        let source = self.sources.entry(key).or_insert(Source::new(limits));
        if source.connections >= allowed || (!is_shared && source.rate.take(now).is_err()) {
            return false;
        }
        source.connections += 1;
        self.connections += 1;
        true
    }
}

/// What each source uses.
pub(super) struct Sources {
    limits: Limits,
    table: Mutex<Table>,
    reported: RateLimit,
}

impl Sources {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            table: Mutex::default(),
            reported: RateLimit::new(Rate::with_burst(1, REPORT_INTERVAL)),
        }
    }

    /// Sets the addresses whose only limit is half of all connections.
    pub(super) fn set_shared(&self, shared: Vec<IpNet>) {
        self.table.lock().shared = shared;
    }

    /// Counts a new connection, unless it exceeds a limit.
    pub(super) fn connect(self: &Arc<Self>, client: SocketAddr) -> Option<Arc<ConnectionSlot>> {
        let client = SocketAddr::new(client.ip().to_canonical(), client.port());
        let key = match client.ip() {
            shared if self.table.lock().is_shared(shared) => shared,
            own => source::host(own).addr(),
        };
        if !self.table.lock().connect(&self.limits, key, Instant::now()) {
            self.report(client, "too many connections");
            return None;
        }
        let sources = Arc::clone(self);
        Some(Arc::new(ConnectionSlot {
            sources,
            key,
            client,
        }))
    }

    /// Logs a refusal, unless one was logged just before.
    pub(super) fn report(&self, address: SocketAddr, reason: &str) {
        if self.reported.pass(Instant::now()).is_some() {
            log!(WebLimited, %address, "{reason}");
        }
    }
}

/// A connection, which counts until this is dropped.
pub(super) struct ConnectionSlot {
    sources: Arc<Sources>,
    key: IpAddr,
    pub(super) client: SocketAddr,
}

/// A request that exceeds a limit.
pub(super) struct Refusal {
    pub(super) reason: &'static str,
    pub(super) retry_after: Duration,
}

impl ConnectionSlot {
    fn with_source<T>(&self, change: impl FnOnce(&mut Source) -> T) -> T {
        let mut table = self.sources.table.lock();
        let unused = Source::new(&self.sources.limits);
        change(table.sources.entry(self.key).or_insert(unused))
    }

    /// Counts a new request. An attempt is a request that presents a token or a sign-in code.
    pub(super) fn request(self: &Arc<Self>, is_attempt: bool) -> Result<RequestSlot, Refusal> {
        let limits = &self.sources.limits;
        let now = Instant::now();
        let because = |reason: &'static str| {
            move |retry_after| Refusal {
                reason,
                retry_after,
            }
        };
        let is_shared = self.sources.table.lock().is_shared(self.key);
        let admitted = self.with_source(|source| {
            if is_shared {
                source.requests += 1;
                return Ok(());
            }
            source
                .rate
                .take(now)
                .map_err(because("too many requests"))?;
            if is_attempt {
                let allowed = source.failures.check(now);
                allowed.map_err(because("too many wrong credentials"))?;
            }
            if source.requests >= limits.source_requests {
                return Err(because("too many requests in progress")(SECOND));
            }
            source.requests += 1;
            Ok(())
        });
        if let Err(refusal) = &admitted {
            self.sources.report(self.client, refusal.reason);
        }
        admitted.map(|()| RequestSlot(Arc::clone(self)))
    }

    /// Counts an attempt whose credential was wrong.
    pub(super) fn count_failure(&self) {
        self.with_source(|source| source.failures.charge(Instant::now()));
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.with_source(|source| source.connections -= 1);
        self.sources.table.lock().connections -= 1;
    }
}

/// A request, which counts until this is dropped.
pub(super) struct RequestSlot(Arc<ConnectionSlot>);

impl Drop for RequestSlot {
    fn drop(&mut self) {
        self.0.with_source(|source| source.requests -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        connections: 900,
        source_connections: 96,
        crowded_connections: 4,
        source_requests: 256,
        requests_per_second: 100,
        request_burst: 2000,
        failure_burst: 30,
        sources: 4096,
        body_time: SECOND,
    };

    #[test]
    fn a_few_networks_cannot_take_all_connections() {
        let sources = Arc::new(Sources::new(LIMITS));
        let connect = |network: u16, host: u16| {
            sources.connect(SocketAddr::from((
                [0x2001, 0xdb8, 0, network, 0, 0, 0, host],
                1,
            )))
        };
        let flood = |network| Vec::from_iter((0..200).filter_map(|host| connect(network, host)));
        let held: Vec<_> = (0..20).map(flood).collect();
        assert_eq!(held[0].len(), LIMITS.source_connections);
        assert_eq!(held[19].len(), LIMITS.crowded_connections);
        assert!(connect(20, 1).is_some());
        drop(held);
        assert_eq!(flood(19).len(), LIMITS.source_connections);
    }

    #[test]
    fn one_client_does_not_use_up_the_limits_of_a_shared_address() {
        let client = SocketAddr::from(([192, 0, 2, 1], 1));
        for (network, is_shared) in [("192.0.2.0/24", true), ("192.0.2.2/32", false)] {
            let sources = Arc::new(Sources::new(LIMITS));
            sources.set_shared(vec![network.parse().unwrap()]);
            let held = Vec::from_iter((0..1000).filter_map(|_| sources.connect(client)));
            assert_eq!(held.len() == LIMITS.connections / 2, is_shared);
            (0..1000).for_each(|_| held[0].count_failure());
            assert_eq!(held[1].request(true).is_ok(), is_shared);
        }
    }

    #[test]
    fn requests_in_progress_are_limited() {
        let client = SocketAddr::from(([192, 0, 2, 1], 1));
        let slot = Arc::new(Sources::new(LIMITS)).connect(client).unwrap();
        let mut held = Vec::from_iter((0..1000).filter_map(|_| slot.request(false).ok()));
        assert_eq!(held.len(), LIMITS.source_requests);
        held.pop();
        assert!(slot.request(false).is_ok());
    }
}
