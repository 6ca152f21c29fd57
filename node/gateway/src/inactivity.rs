//! Deletes Child SAs that have carried nothing for their `inactivity`.
//!
//! The time belongs to a tunnel and not to an SA, so a rekey does not restart it. A takeover does:
//! the successor cannot know when its predecessor last saw a packet.

use crate::service::GatewayService;
use evergate_catalog::log;
use evergate_ike::{policy::Policy, record::ChildState, sa::SaCommand};
use evergate_model::SaId;
use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// Interval between checks.
const PERIOD: Duration = Duration::from_secs(1);

/// Identifies a tunnel across rekeys of its Child SA and its IKE SA: a hash of its names, peer and
/// selectors.
type TunnelKey = u64;

/// The Child SAs of a tunnel that has a limit.
struct Tunnel {
    limit: Duration,
    /// Their IKE SAs and inbound SPIs. There are several during a rekey.
    children: Vec<(SaId, u32)>,
    /// Whether one of them sends.
    is_live: bool,
}

/// The last packet of each tunnel by the data plane's clock, and when it was noticed by ours. The
/// calendar may be set at any time, so its values are only compared for equality.
#[derive(Default)]
struct IdleTimes(HashMap<TunnelKey, (Option<SystemTime>, Instant)>);

impl IdleTimes {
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

/// Checks for idle tunnels until the member stops.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let mut period = interval(PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut times, hasher) = (IdleTimes::default(), RandomState::new());
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = service.passive.cancelled() => return,
            _ = period.tick() => {}
        }
        let tunnels = limited(&service, &service.policy.load_full(), &hasher);
        times.0.retain(|key, _| tunnels.contains_key(key));
        for (key, tunnel) in tunnels {
            if is_over(&service, &mut times, key, &tunnel) {
                times.0.remove(&key);
                delete(&service, &tunnel).await;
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
    let (now, plane) = (Instant::now(), &service.plane);
    let spis = || tunnel.children.iter().map(|(_, spi)| *spi);
    let cached = spis().filter_map(|spi| plane.last_packets(spi));
    let last = cached.filter_map(|l| l.inbound.max(l.outbound)).max();
    if times.idle_for(key, last, now) < tunnel.limit || !tunnel.is_live {
        return false;
    }
    // The kernel's times lag, and fresh ones cost two queries.
    let fresh = spis().filter_map(|spi| plane.stats(spi));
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

/// The gateway's tunnels that have an `inactivity`.
fn limited(
    service: &GatewayService,
    policy: &Policy,
    hasher: &RandomState,
) -> HashMap<TunnelKey, Tunnel> {
    let mut tunnels = HashMap::<TunnelKey, Tunnel>::new();
    for connection in &policy.connections {
        if connection.children.iter().all(|c| c.inactivity.is_zero()) {
            continue;
        }
        // Nothing is applied while the state is read, so the hashing is done afterwards.
        let records: Vec<_> = service.log.read(|state| {
            let all = state.sas_for(&connection.name);
            all.filter(|r| r.gateway == service.gateway)
                .cloned()
                .collect()
        });
        for record in records {
            for child in record.children() {
                let limit = connection.child(&child.name).map(|c| c.inactivity);
                let Some(limit) = limit.filter(|limit| !limit.is_zero()) else {
                    continue;
                };
                let names = (&connection.name, &child.name, record.identities());
                let key = hasher.hash_one((names, &child.local_ts, &child.remote_ts));
                let tunnel = tunnels.entry(key).or_insert(Tunnel {
                    limit,
                    children: Vec::new(),
                    is_live: false,
                });
                tunnel.children.push((record.id, child.spi_in));
                tunnel.is_live |= child.state == ChildState::Live;
            }
        }
    }
    tunnels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_restart_the_time_and_rekeys_do_not() {
        let (mut times, start) = (IdleTimes::default(), Instant::now());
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
