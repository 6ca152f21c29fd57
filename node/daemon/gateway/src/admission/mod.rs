//! Process-wide limits on the load from unauthenticated peers, and drop counters.

pub mod counters;
pub mod exchanges;
pub mod half_open;
pub(crate) mod inits;
pub mod redirects;
pub(crate) mod truncation;

use crate::admission::{
    counters::{IkeDrop, IkeDrops},
    half_open::{HalfOpenConfig, HalfOpenLimits},
    redirects::RedirectCounters,
};
use arc_swap::ArcSwap;
use evergate_catalog::log;
use evergate_ike::sa::CookieSecrets;
use evergate_limiter::RateLimit;
use ipnet::IpNet;
use std::{
    fmt::Display,
    net::SocketAddr,
    sync::{Arc, atomic::AtomicUsize},
    time::Instant,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::{Level, enabled};

evergate_catalog::limits! {
    /// IKE_SA_INIT requests that are admitted and not yet answered, and likewise signatures that
    /// wait for a CPU. Further requests are dropped before their key exchange, so that handshakes
    /// which have begun are completed, and established SAs find room in the workers' queues.
    const MAX_BACKLOG: usize = 256;

    /// Responses per second to other IKE versions. Prevents reflection attacks.
    const VERSION_ANSWERS: u32 = 5;

    /// Log lines per second caused by unauthenticated peers. Protects the log's disk.
    const UNAUTH_LOG_RATE: u32 = 5;
}

/// Admission control for unauthenticated peers, with rate limits on responses and log lines.
pub struct AdmissionControl {
    /// Bounds half-open SAs.
    pub(crate) half_open: Arc<HalfOpenLimits>,
    /// Bounds the IKE_SA_INIT requests between their admission and the commit of their SAs.
    unanswered: Arc<Semaphore>,
    /// The secrets of stateless cookies.
    pub cookies: ArcSwap<CookieSecrets>,
    /// Bounds answers to requests of another major version.
    pub(crate) version_answers: RateLimit,
    /// Limits log lines caused by unauthenticated peers.
    pub(crate) unauth_log_limit: Arc<RateLimit>,
    /// Number of failed logins that are proposed and not yet applied.
    pub(crate) uncommitted_failures: AtomicUsize,
    /// Drop counters.
    pub drops: IkeDrops,
    /// Redirect counters.
    pub redirects: RedirectCounters,
}

impl AdmissionControl {
    /// The networks whose addresses many people share, so that no limit for one source applies.
    pub fn shared_addresses(&self) -> &[IpNet] {
        self.half_open.shared_addresses()
    }

    /// Creates the initial state.
    pub fn new(limits: HalfOpenConfig, cookies: CookieSecrets) -> Self {
        Self {
            half_open: HalfOpenLimits::new(limits),
            unanswered: Arc::new(Semaphore::new(MAX_BACKLOG)),
            cookies: ArcSwap::from_pointee(cookies),
            version_answers: RateLimit::per_second(VERSION_ANSWERS),
            unauth_log_limit: Arc::new(RateLimit::per_second(UNAUTH_LOG_RATE)),
            uncommitted_failures: AtomicUsize::new(0),
            drops: IkeDrops::default(),
            redirects: RedirectCounters::default(),
        }
    }

    /// Gives a new handshake its turn, unless those that have begun must catch up first, or so many
    /// `signatures` are waiting. The turn lasts until IKE_SA_INIT is answered.
    pub(crate) fn take_turn(&self, signatures: usize) -> Option<OwnedSemaphorePermit> {
        let turn = Arc::clone(&self.unanswered).try_acquire_owned();
        turn.ok().filter(|_| signatures < MAX_BACKLOG)
    }

    /// The sources that have reached `block_threshold`, each with its number of half-open IKE SAs.
    pub fn blocked(&self) -> Vec<(IpNet, usize)> {
        self.half_open.blocked()
    }

    /// Forgets the half-open and failed IKE SAs from these addresses, and returns their number.
    pub fn unblock(&self, network: IpNet) -> usize {
        self.half_open.unblock(network)
    }

    /// Counts a dropped message and logs it, subject to the rate limit.
    pub fn dropped(
        &self,
        reason: IkeDrop,
        local: SocketAddr,
        remote: SocketAddr,
        why: &dyn Display,
    ) {
        self.drops.count(reason);
        if enabled!(Level::DEBUG)
            && let Some(suppressed) = self.unauth_log_limit.pass(Instant::now())
        {
            log!(IkeDropped, reason = reason.label(), %local, peer = %remote, suppressed, "dropped a message: {why}");
        }
    }
}
