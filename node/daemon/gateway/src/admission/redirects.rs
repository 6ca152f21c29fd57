//! Counters of redirects (RFC 5685).

use evergate_ike::sa::{IkeEvent, RedirectPlace};
use std::sync::atomic::{AtomicU64, Ordering};

/// Numbers of redirects, by the exchange that carried them.
#[derive(Debug, Default)]
pub struct RedirectCounts([AtomicU64; Self::PLACES.len()]);

impl RedirectCounts {
    const PLACES: [RedirectPlace; 3] = [
        RedirectPlace::Init,
        RedirectPlace::Auth,
        RedirectPlace::Established,
    ];

    pub(crate) fn count(&self, place: RedirectPlace) {
        self.0[place as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the nonzero counters with their labels.
    pub fn nonzero(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let all = Self::PLACES.map(|p| (p.label(), self.0[p as usize].load(Ordering::Relaxed)));
        all.into_iter().filter(|(_, n)| *n != 0)
    }
}

/// The redirects of this process.
#[derive(Debug, Default)]
pub struct RedirectCounters {
    /// Redirects that this process sent as a gateway.
    pub sent: RedirectCounts,
    /// Redirects that this process followed as a client.
    pub followed: RedirectCounts,
}

impl RedirectCounters {
    /// Counts the event if it is a redirect.
    pub(crate) fn note(&self, event: &IkeEvent) {
        match event {
            IkeEvent::RedirectSent { place, .. } => self.sent.count(*place),
            IkeEvent::RedirectFollowed { place, .. } => self.followed.count(*place),
            _ => {}
        }
    }
}
