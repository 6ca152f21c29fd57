//! Sends Accounting-On, by which RADIUS servers learn that a NAS address has no sessions, before
//! the first Start from that address (RFC 2866 §5.1).

use crate::service::GatewayService;
use evergate_ike::policy::{Policy, RadiusGroup};
use evergate_state::{Command, State};
use std::{collections::BTreeSet, net::IpAddr, time::Duration};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

evergate_catalog::limits! {
    /// Attempts to send Accounting-On. The servers may not accept this kind of record.
    const MAX_ATTEMPTS: u32 = 20;

    /// Time for which accounting records wait for Accounting-On. Then it is given up, because a
    /// later one would close their sessions.
    pub(super) const HEAD_START: Duration = Duration::from_secs(1);
}

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_secs(1);

/// The groups and NAS addresses for which this gateway must send Accounting-On: the configured
/// ones, and those of sessions whose Start has not been sent yet.
pub(super) fn owed(service: &GatewayService, state: &State) -> BTreeSet<(String, IpAddr)> {
    let policy = state.policy();
    let mut all = BTreeSet::new();
    for group in policy.radius.iter().filter(|g| accounts(policy, g)) {
        let addresses = configured(service, policy, group).into_iter();
        all.extend(addresses.map(|nas| (group.name.clone(), nas)));
    }
    let sessions = state.sessions_of(service.gateway).map(|(_, s)| s);
    for session in sessions.filter(|session| session.accounted_at.is_none()) {
        let group = session
            .accounted_by
            .as_ref()
            .and_then(|name| policy.radius_group(name));
        all.extend(group.map(|group| {
            (
                group.name.clone(),
                group.nas_address.unwrap_or(session.local),
            )
        }));
    }
    all.retain(|(group, nas)| state.owes_accounting_on(group, *nas));
    all
}

fn accounts(policy: &Policy, group: &RadiusGroup) -> bool {
    let mut named = policy
        .connections
        .representatives()
        .filter_map(|c| c.accounting.as_ref());
    group.accounting || named.any(|name| *name == group.name)
}

/// The NAS addresses that are known to belong to this gateway. If all gateways share one address,
/// the first gateway sends for it. A host's other addresses are left out: they may be private
/// addresses that another NAS uses too.
fn configured(service: &GatewayService, policy: &Policy, group: &RadiusGroup) -> Vec<IpAddr> {
    if let Some(common) = group.nas_address {
        let is_first = policy.gateway_ids().first() == Some(&service.gateway);
        return Vec::from_iter(is_first.then_some(common));
    }
    let mut own = service.outer_addresses(policy);
    own.retain(|_| speaks_for_siblings(service, policy));
    if policy.gateways.is_empty() {
        let named = || {
            policy
                .connections
                .representatives()
                .flat_map(|c| &c.local_addrs)
        };
        own.retain(|address| named().any(|net| *net == (*address).into()));
    }
    own
}

/// Whether a gateway sends Accounting-On for its outer addresses. Of siblings only the first does:
/// a second Accounting-On would end the sessions that have started since the first.
fn speaks_for_siblings(service: &GatewayService, policy: &Policy) -> bool {
    let first = policy.first_sibling(service.gateway);
    first.is_none_or(|first| first == service.gateway)
}

/// Sends Accounting-On until it is acknowledged, no longer needed, or given up, at the latest when
/// other records are `overdue`. Returns whether these may follow.
pub(super) async fn send(
    service: &GatewayService,
    group: &str,
    nas: IpAddr,
    overdue: &CancellationToken,
) -> bool {
    tokio::select! {
        biased;
        () = overdue.cancelled() => {}
        // Another gateway with this NAS address may give up first.
        () = service.wait_for(None, |state| !state.owes_accounting_on(group, nas)) => {}
        () = attempts(service, group, nas) => {}
    }
    let group = group.to_owned();
    service.report(Command::AnnounceNas { group, nas }).await
}

async fn attempts(service: &GatewayService, group: &str, nas: IpAddr) {
    for _ in 0..MAX_ATTEMPTS {
        let policy = service.parts.policy.load_full();
        // If all gateways share the NAS address, the other gateways wait for the first gateway.
        let is_common = policy
            .radius_group(group)
            .is_some_and(|g| g.nas_address.is_some());
        let speaks = match is_common {
            true => policy.gateway_ids().first() == Some(&service.gateway),
            false => speaks_for_siblings(service, &policy),
        };
        if speaks && service.parts.accounting.announce(policy, group, nas).await {
            break;
        }
        sleep(PAUSE).await;
    }
}
