//! Process-wide limits on the load from unauthenticated peers, and drop counters.

use crate::{
    counters::{IkeDrop, IkeDrops},
    half_open::{HalfOpenLimits, Limits},
    rate::RateLimit,
};
use arc_swap::ArcSwap;
use evergate_ike::sa::CookieSecrets;
use std::{fmt::Display, net::SocketAddr, sync::Arc, time::Instant};
use tracing::{Level, debug, enabled};

/// Maximum responses per second to messages that belong to no SA.
const STRAY_ANSWERS: u32 = 5;

/// Maximum log lines per second that unauthenticated peers can cause.
const STRANGER_LINES: u32 = 5;

/// Admission control for unauthenticated peers, with rate limits on responses and log lines.
pub struct Admission {
    /// Bounds half-open SAs.
    pub(crate) half_open: Arc<HalfOpenLimits>,
    /// The secrets of stateless cookies.
    pub cookies: ArcSwap<CookieSecrets>,
    /// Bounds answers to messages that belong to no SA.
    pub(crate) stray_answers: RateLimit,
    /// Limits log lines caused by unauthenticated peers.
    pub(crate) stranger_lines: Arc<RateLimit>,
    /// Drop counters.
    pub drops: IkeDrops,
}

impl Admission {
    /// Creates the initial state.
    pub fn new(limits: Limits, cookies: CookieSecrets) -> Self {
        Self {
            half_open: HalfOpenLimits::new(limits),
            cookies: ArcSwap::from_pointee(cookies),
            stray_answers: RateLimit::new(STRAY_ANSWERS),
            stranger_lines: Arc::new(RateLimit::new(STRANGER_LINES)),
            drops: IkeDrops::default(),
        }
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
            && let Some(suppressed) = self.stranger_lines.pass(Instant::now())
        {
            debug!(event = "ike-dropped", reason = reason.label(), %local, peer = %remote, suppressed, "dropped a message: {why}");
        }
    }
}
