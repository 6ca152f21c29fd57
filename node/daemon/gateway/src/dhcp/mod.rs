//! Leases from DHCP servers (RFC 2131): obtains a lease for a peer, and renews it for as long as
//! the peer has the address. The leases are replicated, so a successor continues to renew them.

pub mod query;

use crate::service::GatewayService;
use evergate_catalog::log;
use evergate_ike::{identity::Identity, policy::DhcpLease};
use evergate_model::UnixMillis;
use evergate_state::{Command, SaKey, State, Topic};
use futures::{StreamExt, stream::FuturesUnordered};
use query::{DhcpError, DhcpQuery};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Minimum time between two checks of the leases. Changes from a busy log are coalesced meanwhile.
const PAUSE: Duration = Duration::from_millis(250);

/// How long before its expiry a lease is given up. Ending the tunnel takes a second.
const MARGIN: Duration = Duration::from_secs(2);

/// The least time between two attempts to extend a lease.
const LEAST_RETRY: Duration = Duration::from_secs(1);

evergate_catalog::limits! {
    /// DHCP leases that a gateway renews at once. The rest wait.
    const MAX_RENEWALS: usize = 64;
}

/// Obtains a lease for one slot of an identity. Logs the reason on failure.
pub(crate) async fn acquire(
    service: &GatewayService,
    pool: &str,
    peer: &Identity,
    slot: u8,
) -> Option<DhcpLease> {
    let lease = ask(service, (pool, slot), peer, None)
        .await
        .inspect_err(|error| {
            log!(DhcpFailed, pool, "{peer} gets no address by DHCP: {error}");
        });
    let lease = lease.ok()?;
    let policy = service.parts.policy.load();
    if let Some(other) = policy.pool_of(lease.address.into()) {
        let address = lease.address;
        let other = &other.name;
        log!(
            DhcpFailed,
            pool,
            "{peer} does not get {address} from DHCP: pool {other:?} has that address"
        );
        return None;
    }
    service
        .may_assign(&policy, peer, lease.address.into())
        .then_some(lease)
}

async fn ask(
    service: &GatewayService,
    (pool, slot): (&str, u8),
    peer: &Identity,
    extends: Option<(Ipv4Addr, Ipv4Addr)>,
) -> Result<DhcpLease, DhcpError> {
    let policy = service.parts.policy.load_full();
    let servers = policy.pool(pool).and_then(|pool| pool.dhcp.clone());
    let mut servers = servers.ok_or(DhcpError::Silent)?;
    let inner = policy
        .gateway(service.gateway)
        .into_iter()
        .flat_map(|g| &g.inner);
    let mut inner = inner.filter_map(|net| match net.addr() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    });
    servers.relay_address = servers.relay_address.or_else(|| inner.next());
    // The slot always comes last, so one identity's client name cannot equal another's.
    let client = format!("{peer}#{slot}");
    // A lease counts from the request (RFC 2131 §4.4.1).
    let began = service.parts.local.clock.now();
    let log = service.parts.log.clone();
    let query = DhcpQuery {
        is_in_use: Box::new(move |address| log.read(|state| state.is_assigned(address.into()))),
        servers,
        client,
        extends,
    };
    let grant = service.parts.process.ask_dhcp(query).await?;
    Ok(DhcpLease {
        pool: pool.to_owned(),
        slot,
        address: grant.address,
        server: grant.server,
        dns: grant.dns,
        renew_at: Some(began + grant.renewal.max(LEAST_RETRY)),
        expires_at: began + grant.lifetime,
        is_overdue: false,
    })
}

/// Extends the leases of the gateway's peers, and ends the tunnels whose lease is lost, until the
/// service stops.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let keep = async {
        let mut applied = service.follow(Topic::Sas);
        let mut renewals = FuturesUnordered::new();
        let mut under_way = BTreeSet::new();
        loop {
            applied.mark_unchanged();
            let now = service.parts.local.clock.now();
            let work = service
                .parts
                .log
                .read(|state| Work::at(&service, state, now));
            if !work.lost.is_empty() {
                service.report(Command::Terminate(work.lost)).await;
            }
            for (peer, lease) in work.due {
                if under_way.len() < MAX_RENEWALS && under_way.insert(lease.address) {
                    renewals.push(renew(&service, peer, lease));
                }
            }
            let wait = work.next.map_or(Duration::MAX, |at| at.since(now));
            let changed = async {
                sleep(PAUSE).await;
                applied.changed().await
            };
            tokio::select! {
                biased;
                Some(address) = renewals.next() => drop(under_way.remove(&address)),
                () = sleep(wait) => {}
                changed = changed => if changed.is_err() { return },
            }
        }
    };
    let until_passive = service.passive.run_until_cancelled(keep);
    stop.run_until_cancelled(until_passive).await;
}

/// The pending DHCP work of one gateway.
#[derive(Default)]
struct Work {
    /// The leases to extend now, each with its peer.
    due: Vec<(Identity, DhcpLease)>,
    /// The SAs whose lease is lost.
    lost: Vec<SaKey>,
    /// The time at which the next lease of any gateway is due.
    next: Option<UnixMillis>,
}

impl Work {
    fn at(service: &GatewayService, state: &State, now: UnixMillis) -> Self {
        let mut work = Self::default();
        let is_here = |sa: &_| state.sa(*sa).is_some_and(|r| r.gateway == service.gateway);
        for lease in state.dhcp_leases() {
            if let Some(at) = lease.renew_at.filter(|at| *at > now) {
                work.next = Some(work.next.map_or(at, |next| next.min(at)));
            } else if let Some(held) = state.lease_of(lease.address.into()) {
                let mut own = held.holders().filter(is_here).map(SaKey::Ike);
                if lease.renew_at.is_none() {
                    work.lost
                        .extend(own.filter(|sa| state.ending(*sa).is_none()));
                } else if own.next().is_some() {
                    work.due.push((held.identity().clone(), lease.clone()));
                }
            }
        }
        work
    }
}

/// Makes one attempt to extend a lease, and commits the result. Returns the address.
async fn renew(service: &GatewayService, peer: Identity, old: DhcpLease) -> Ipv4Addr {
    let address = old.address;
    let pool = &old.pool;
    let left = || {
        old.expires_at
            .since(service.parts.local.clock.now())
            .saturating_sub(MARGIN)
    };
    let asked = ask(
        service,
        (pool, old.slot),
        &peer,
        Some((address, old.server)),
    );
    // After an outage of the whole cluster, a lease that has run out may still be extended.
    let answer = timeout(left().max(LEAST_RETRY), asked).await;
    let lease = match answer.unwrap_or(Err(DhcpError::Silent)) {
        Ok(lease) => {
            log!(DhcpRenewed, pool, %address, "extended the DHCP lease of {peer}");
            lease
        }
        Err(error) => {
            let is_lost = matches!(error, DhcpError::Refused(_)) || left() < LEAST_RETRY;
            // Retry after half of the remaining time (RFC 2131 §4.4.5).
            let retry = service.parts.local.clock.now() + left() / 2;
            match is_lost {
                true => {
                    log!(DhcpLost, pool, %address, "ending the tunnel of {peer}, whose DHCP lease has ended: {error}")
                }
                false => {
                    log!(DhcpFailed, pool, %address, "cannot extend the DHCP lease of {peer}, which has {} s left: {error}", left().as_secs())
                }
            }
            DhcpLease {
                renew_at: (!is_lost).then_some(retry),
                is_overdue: true,
                ..old.clone()
            }
        }
    };
    let identity = peer;
    let lease = Box::new(lease);
    service
        .report(Command::UpdateDhcpLease { identity, lease })
        .await;
    address
}
