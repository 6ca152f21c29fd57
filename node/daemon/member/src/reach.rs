//! Keeps members reachable regardless of the protected prefixes. Otherwise a policy that covers the
//! network between them would break quorum.

use crate::marked;
use evergate_cluster::raft::Cluster;
use evergate_gateway::service::ServiceParts;
use evergate_host::until_tick;
use evergate_ownership::paths::split;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

evergate_catalog::limits! {
    /// Polling interval for members and their addresses. Members rarely join, and their connections
    /// are marked anyway.
    const POLL_INTERVAL: Duration = Duration::from_secs(2);
}

/// Number of rounds after which known names are resolved again. A pod has another address each time
/// it is created.
const AGAIN: u32 = 5;

/// Timeout for resolving a member's name.
const RESOLVE: Duration = Duration::from_secs(1);

/// Returns the member addresses that need no name resolution.
pub fn known_members(cluster: &Cluster) -> BTreeSet<IpAddr> {
    let members = cluster.members();
    let known = members.iter().flat_map(|m| split(&m.address));
    let known = known.filter_map(|at| at.parse().ok());
    known.map(|at: SocketAddr| at.ip()).collect()
}

/// Keeps member addresses exempt from protection. Marks alone are not enough: the reverse path
/// filter looks up the source of incoming packets, which carry no mark. Each round sends the
/// cluster ports of the other members to `others`.
pub(crate) async fn keep(
    cluster: Cluster,
    parts: Arc<ServiceParts>,
    others: watch::Sender<Vec<SocketAddr>>,
    stop: CancellationToken,
) {
    // Resolved names. If a lookup fails, the previous result stays.
    let mut named: BTreeMap<String, BTreeSet<IpAddr>> = BTreeMap::new();
    let mut round = 0_u32;
    loop {
        let members = cluster.members();
        let is_name = |at: &&str| !at.is_empty() && at.parse::<SocketAddr>().is_err();
        let names = members.iter().flat_map(|m| split(&m.address));
        let names: Vec<String> = names.filter(is_name).map(str::to_owned).collect();
        named.retain(|name, _| names.contains(name));
        for name in names {
            if round.is_multiple_of(AGAIN) || !named.contains_key(&name) {
                let host = name.rsplit_once(':').map_or(&name[..], |(host, _)| host);
                if let Ok(Ok(found)) = timeout(RESOLVE, marked::resolve(host)).await {
                    named.insert(name, found.into_iter().collect());
                }
            }
        }
        let mut all = known_members(&cluster);
        all.extend(named.values().flatten());
        parts.protection.except(&parts.plane, all);
        others.send_replace(ports_of_others(&cluster, &named));
        round = round.wrapping_add(1);
        let wait = tokio::time::sleep(until_tick(POLL_INTERVAL));
        if stop.run_until_cancelled(wait).await.is_none() {
            return;
        }
    }
}

/// The cluster ports of the other members, given the addresses of those that are known by name.
fn ports_of_others(
    cluster: &Cluster,
    named: &BTreeMap<String, BTreeSet<IpAddr>>,
) -> Vec<SocketAddr> {
    let mut ports = Vec::new();
    let members = cluster.members();
    let others = members.iter().filter(|m| m.id != cluster.id());
    for at in others.flat_map(|m| split(&m.address)) {
        let port = at.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        match named.get(at).zip(port) {
            Some((found, port)) => ports.extend(found.iter().map(|ip| SocketAddr::new(*ip, port))),
            None => ports.extend(at.parse::<SocketAddr>()),
        }
    }
    ports
}
