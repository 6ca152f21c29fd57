//! Outer addresses: source address selection and name resolution.

use crate::service::GatewayService;
use evergate_catalog::log;
use evergate_ike::{
    policy::{Connection, Policy},
    wire::GatewayIdentity,
};
use evergate_tasks::Task;
use ipnet::IpNet;
use std::{io, net::IpAddr, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, time::timeout};

evergate_catalog::limits! {
    /// Name lookup timeout. After the timeout, the attempt continues without that name.
    const RESOLVE: Duration = Duration::from_secs(5);

    /// Concurrent name lookups. Each occupies a thread.
    const RESOLVERS: usize = 8;

    /// Addresses of one name. They are tried in turn.
    const MAX_RESOLVED: usize = 8;
}

/// Maximum number of our addresses from which one address of a peer is tried.
const MAX_SOURCES: usize = 4;

static RESOLVING: Semaphore = Semaphore::const_new(RESOLVERS);

/// Returns pairs of local and remote addresses to initiate with, in the order to try them:
/// configured addresses first, then freshly resolved names. Also returns the last resolution error,
/// if any.
pub(crate) async fn pairs(
    service: &Arc<GatewayService>,
    connection: &Connection,
) -> (Vec<(IpAddr, IpAddr)>, Option<String>) {
    let mut remotes: Vec<IpAddr> = connection.remote_hosts().collect();
    let mut unknown = None;
    for name in &connection.remote_names {
        match resolve(service, &connection.name, name).await {
            Ok(found) => remotes.extend(found),
            Err(why) => unknown = Some(why.to_string()),
        }
    }
    (with_sources(service, Some(connection), remotes), unknown)
}

/// Returns pairs of local and remote addresses for the gateway that a redirect names.
pub(crate) async fn locate(
    service: Arc<GatewayService>,
    connection: String,
    gateway: GatewayIdentity,
) -> Vec<(IpAddr, IpAddr)> {
    let remotes = match gateway {
        GatewayIdentity::Address(address) => vec![address],
        GatewayIdentity::Name(name) => resolve(&service, &connection, &name)
            .await
            .unwrap_or_default(),
    };
    with_sources(
        &service,
        service.parts.policy.load().connection(&connection),
        remotes,
    )
}

/// Pairs each reachable remote address with our source addresses for it: first every remote address
/// with its best source, then with its next source.
pub(crate) fn with_sources(
    service: &GatewayService,
    connection: Option<&Connection>,
    remotes: Vec<IpAddr>,
) -> Vec<(IpAddr, IpAddr)> {
    let policy = service.parts.policy.load_full();
    let mut pairs: Vec<(usize, (IpAddr, IpAddr))> = Vec::new();
    let most = if has_several(connection) {
        MAX_SOURCES
    } else {
        1
    };
    for remote in remotes {
        if pairs.iter().all(|(_, (_, known))| *known != remote) {
            let locals = sources(service, &policy, connection, None, remote).into_iter();
            pairs.extend(locals.take(most).map(|local| (local, remote)).enumerate());
        }
    }
    pairs.sort_by_key(|(rank, _)| *rank);
    pairs.into_iter().map(|(_, pair)| pair).collect()
}

/// Whether a connection names several addresses of ours, which may belong to different providers.
pub(crate) fn has_several(connection: Option<&Connection>) -> bool {
    let named: &[IpNet] = connection.map_or(&[], |c| &c.local_addrs);
    let v4 = named.iter().filter(|net| net.addr().is_ipv4()).count();
    v4 > 1 || named.len() - v4 > 1
}

/// A peer's host name could not be resolved.
#[derive(Debug, thiserror::Error)]
#[error("cannot look up {name:?}: {cause}")]
pub(super) struct NameLookupError {
    name: String,
    cause: io::Error,
}

/// Resolves a name.
pub(super) async fn resolve(
    service: &GatewayService,
    connection: &str,
    name: &str,
) -> Result<Vec<IpAddr>, NameLookupError> {
    let resolving = service.resolve(name.to_owned());
    let looking = async move {
        // A lookup that has not begun ends with the caller's wait, so that no backlog grows. One
        // that has begun holds its permit until it finishes.
        let place = RESOLVING.acquire().await;
        let lookup = Task::contained("peer-lookup").spawn(async move {
            let found = resolving.await;
            drop(place);
            found.map(|all| all.into_iter().take(MAX_RESOLVED).collect())
        });
        lookup.await
    };
    let cause = match timeout(RESOLVE, looking).await {
        Ok(Ok(Ok(addresses))) => return Ok(addresses),
        Ok(Ok(Err(e))) => e,
        Ok(Err(e)) => io::Error::other(e),
        Err(_) => io::Error::new(io::ErrorKind::TimedOut, "no response"),
    };
    let why = NameLookupError {
        name: name.to_owned(),
        cause,
    };
    let failures = &service.parts.events.failures.connections;
    if failures.is_news(connection, "resolve-failed", &why) {
        log!(
            ResolveFailed,
            gateway = service.name(),
            connection,
            name,
            "{why}"
        );
    }
    Err(why)
}

/// Our addresses from which a peer can be reached, best first. `used` is the one in use.
pub(crate) fn sources(
    service: &GatewayService,
    policy: &Policy,
    connection: Option<&Connection>,
    used: Option<IpAddr>,
    remote: IpAddr,
) -> Vec<IpAddr> {
    let own = service.outer_addresses(policy);
    let named: &[IpNet] = connection.map_or(&[], |c| &c.local_addrs);
    let allowed = |a: &IpAddr| {
        a.is_ipv4() == remote.is_ipv4() && (named.is_empty() || named.iter().any(|n| n.contains(a)))
    };
    let chosen = service.parts.plane.source_to(None, remote);
    let chosen = chosen.filter(|a| own.contains(a) && allowed(a));
    if let Some(chosen) = chosen.filter(|_| !has_several(connection)) {
        return vec![chosen];
    }
    // The kernel's choice does not fit, or its provider may be dead (RFC 4555 §3.5).
    let mut fitting: Vec<IpAddr> = own
        .iter()
        .copied()
        .filter(|a| allowed(a) && service.parts.plane.source_to(Some(*a), remote).is_some())
        .collect();
    let place = |a: &IpAddr| named.iter().position(|net| net.contains(a));
    fitting.sort_by_key(|a| (Some(*a) != chosen.or(used), place(a)));
    if fitting.is_empty() && used.is_none() {
        // A configured address may not be on this host yet; the message is retransmitted until it
        // is.
        let hosts = named
            .iter()
            .filter(|n| n.prefix_len() == n.max_prefix_len());
        fitting.extend(
            hosts
                .map(IpNet::addr)
                .filter(|a| a.is_ipv4() == remote.is_ipv4()),
        );
    }
    fitting
}
