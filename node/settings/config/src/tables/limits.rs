//! `[limits]`: limits on load from unauthenticated peers.

use crate::schema::{Value, durations, numbers, table};
use ipnet::IpNet;
use std::time::Duration;

table! {
    /// `[limits]`: limits on load from unauthenticated peers. Zero disables a threshold.
    pub struct LimitsTable {
        /// Number of half-open IKE SAs at which IKE_SA_INIT requests start to require a cookie (RFC
        /// 7296 §2.6).
        #[default(30)]
        cookie_threshold: usize,
        /// Number of half-open IKE SAs of one [source](#sources) at which that source must present
        /// cookies. An attacker who spoofs addresses never sees the cookie, and so cannot get
        /// someone else's address blocked.
        #[default(3)]
        cookie_threshold_ip: usize,
        /// Number of half-open IKE SAs that one [source](#sources) may open at any rate; further
        /// ones are [rate-limited](#sources).
        #[default(10)]
        block_threshold: usize,
        /// Maximum number of half-open IKE SAs. At the limit, each new one with a cookie evicts the
        /// oldest.
        #[default(10_000)]
        #[range(numbers(1..=i64::MAX))]
        half_open: usize,
        /// How long a half-open SA waits for IKE_AUTH before the peer must start over. An SA that
        /// failed authentication counts as half-open for the same time.
        #[default(Duration::from_secs(30))]
        #[range(durations(Duration::from_secs(1)..=Duration::from_secs(600)))]
        half_open_timeout: Duration,
        /// Maximum number of TCP connections.
        #[default(4096)]
        tcp_connections: usize,
        /// Maximum number of TCP connections per address. Raise it if many peers share a NAT.
        #[default(64)]
        tcp_connections_per_address: usize,
        /// Source addresses that stand for many peers, such as a load balancer's or a carrier's
        /// NAT. The limits per address, those after failed logins included, do not apply to them;
        /// the totals do.
        shared_addresses: Vec<IpNet>,
        /// Maximum size of one certificate revocation list (CRL), in bytes. Each CRL is kept in
        /// memory.
        #[default(64 << 20)]
        crl_bytes: u32,
    }
}

impl Default for LimitsTable {
    fn default() -> Self {
        Self::absent().expect("no key is required")
    }
}
