//! Deletes Child SAs that have carried no traffic for their `inactivity`.
//!
//! The idle time belongs to a tunnel and not to an SA, so a rekey does not restart it. A takeover
//! does restart it: the successor cannot know when its predecessor last saw a packet.

use crate::{children::counters::ChildCounters, service::GatewayService};
use evergate_catalog::log;
use evergate_ike::{
    policy::{ChildConfig, Connection},
    record::{ChildState, Record},
    sa::{Hearing, SaCommand},
};
use evergate_model::SaId;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher, RandomState},
    time::{Duration, Instant, SystemTime},
};

/// Identifies a tunnel across rekeys of its Child SA and its IKE SA: a hash of its names, peer and
/// selectors.
type TunnelKey = u64;

/// The Child SAs of a tunnel that has a limit.
struct Tunnel {
    limit: Duration,
    /// The IKE SA and inbound SPI of each Child SA. A tunnel has several Child SAs during a rekey.
    children: Vec<(SaId, u32)>,
    /// Whether one of the Child SAs is sending.
    is_live: bool,
    /// The time of the tunnel's last packet, which may lag.
    last_packet: Option<SystemTime>,
}

/// The last packet of each tunnel by the data plane's clock, and when it was noticed by ours. The
/// system clock may be set at any time, so the data plane's timestamps are only compared for
/// equality.
#[derive(Default)]
struct IdleTimes(HashMap<TunnelKey, (Option<SystemTime>, Instant)>);

impl IdleTimes {
    /// Whether any Child SA of a tunnel has carried a packet here.
    fn has_seen(&self, key: TunnelKey) -> bool {
        self.0.get(&key).is_some_and(|(last, _)| last.is_some())
    }

    /// Notes the time of a tunnel's last packet, and returns how long it has been idle. A new SA
    /// has no last packet.
    fn idle_for(&mut self, key: TunnelKey, last: Option<SystemTime>, now: Instant) -> Duration {
        let (known, since) = self.0.entry(key).or_insert((last, now));
        if last.is_some() && last != *known {
            (*known, *since) = (last, now);
        }
        now.saturating_duration_since(*since)
    }
}

/// Whether a child has an `inactivity`.
pub(crate) fn has_limit(child: &ChildConfig) -> bool {
    !child.inactivity.is_zero()
}

/// Tracks the idle times of a gateway's tunnels.
#[derive(Default)]
pub(crate) struct InactivityCheck {
    times: IdleTimes,
    hasher: RandomState,
    /// The tunnels that this round has visited.
    visited: BTreeMap<TunnelKey, Tunnel>,
    /// The tunnels of the previous round. They keep their times, because a round can miss an IKE SA
    /// that is rekeyed meanwhile.
    previous: BTreeSet<TunnelKey>,
}

impl InactivityCheck {
    /// Reads the times of the last packets of an IKE SA's Child SAs. Returns whether any of them
    /// has a limit.
    pub(crate) fn visit(
        &mut self,
        connection: &Connection,
        record: &Record,
        counters: &mut ChildCounters<'_>,
    ) -> bool {
        let mut is_limited = false;
        for child in record.children() {
            let Some(config) = connection.child(&child.name).filter(|c| has_limit(c)) else {
                continue;
            };
            is_limited = true;
            let names = (&connection.name, &child.name, record.identities());
            let key = self
                .hasher
                .hash_one((names, &child.local_ts, &child.remote_ts));
            let tunnel = self.visited.entry(key).or_insert(Tunnel {
                limit: config.inactivity,
                children: Vec::new(),
                is_live: false,
                last_packet: None,
            });
            tunnel.children.push((record.id, child.spi_in));
            tunnel.is_live |= child.state == ChildState::Live;
            let last = counters.last_packets(child.spi_in).unwrap_or_default();
            tunnel.last_packet = tunnel.last_packet.max(last.inbound).max(last.outbound);
        }
        is_limited
    }

    /// Deletes the tunnels that this round has found idle for their limit.
    pub(crate) async fn finish(&mut self, service: &GatewayService) {
        let tunnels = std::mem::take(&mut self.visited);
        let previous = std::mem::replace(&mut self.previous, tunnels.keys().copied().collect());
        self.times
            .0
            .retain(|key, _| tunnels.contains_key(key) || previous.contains(key));
        let hearing = service.hearing();
        for (key, tunnel) in tunnels {
            // The tunnel's packets may be lost on the way here, or pass a former owner.
            let is_unseen = hearing == Hearing::Contested
                && tunnel.last_packet.is_none()
                && !self.times.has_seen(key);
            if is_unseen || hearing == Hearing::Deaf {
                self.times.0.remove(&key);
            } else if is_over(service, &mut self.times, key, &tunnel) {
                self.times.0.remove(&key);
                delete(service, &tunnel).await;
            }
        }
    }
}

/// Whether a tunnel has been idle for its limit.
fn is_over(
    service: &GatewayService,
    times: &mut IdleTimes,
    key: TunnelKey,
    tunnel: &Tunnel,
) -> bool {
    let now = Instant::now();
    if times.idle_for(key, tunnel.last_packet, now) < tunnel.limit || !tunnel.is_live {
        return false;
    }
    // The kernel's cached times lag, and current times cost two queries.
    let fresh = tunnel
        .children
        .iter()
        .filter_map(|(_, spi)| service.parts.plane.stats(*spi));
    let last = fresh.filter_map(|s| s.last_inbound.max(s.last_outbound));
    times.idle_for(key, last.max(), now) >= tunnel.limit
}

async fn delete(service: &GatewayService, tunnel: &Tunnel) {
    for &(sa, spi_in) in &tunnel.children {
        log!(
            ChildInactive,
            %sa,
            spi_in = %format_args!("{spi_in:08x}"),
            "deleting a Child SA that has carried no traffic for {} s",
            tunnel.limit.as_secs()
        );
        let command = SaCommand::DeleteChild(spi_in);
        service.workers.command(sa, command).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_restart_the_time_and_rekeys_do_not() {
        let mut times = IdleTimes::default();
        let start = Instant::now();
        let mut idle = |packet: Option<u64>, second: u64| {
            let last = packet.map(|at| SystemTime::UNIX_EPOCH + Duration::from_secs(at));
            let now = start + Duration::from_secs(second);
            times.idle_for(1, last, now).as_secs()
        };
        assert_eq!([idle(None, 0), idle(None, 5)], [0, 5]);
        assert_eq!([idle(Some(900), 6), idle(Some(900), 9)], [0, 3]);
        assert_eq!(idle(None, 12), 6, "rekeyed");
        assert_eq!(idle(Some(100), 13), 0, "the calendar was set back");
    }
}
