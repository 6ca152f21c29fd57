//! Outer addresses: which of ours lead to which of a peer's, and what names stand for.

use crate::service::Service;
use evergate_ike::config::{Connection, Policy};
use ipnet::IpNet;
use std::{io, net::IpAddr, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, time::timeout};
use tracing::warn;

/// So long may it take to find out what a name stands for.
const RESOLVE: Duration = Duration::from_secs(5);

/// So many names are looked up at the same time; each look-up keeps a thread.
const RESOLVERS: usize = 8;

/// So many addresses of one name are used.
const MAX_RESOLVED: usize = 8;

static RESOLVING: Semaphore = Semaphore::const_new(RESOLVERS);

/// Pairs of an address of ours and one of the peer's to initiate with, in the order in which they
/// are to be tried: first the addresses that the configuration names, then what its names stand for
/// now. The last name that could not be looked up comes with the reason.
pub(crate) async fn pairs(
    service: &Arc<Service>,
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
    let policy = service.policy.load_full();
    let mut pairs: Vec<(IpAddr, IpAddr)> = Vec::new();
    for remote in remotes {
        let tried = pairs.iter().any(|(_, r)| *r == remote);
        let locals = sources(service, &policy, Some(connection), None, remote);
        if let (false, Some(local)) = (tried, locals.first()) {
            pairs.push((*local, remote));
        }
    }
    (pairs, unknown)
}

/// A peer's host name could not be resolved.
#[derive(Debug, thiserror::Error)]
#[error("cannot look up {name:?}: {cause}")]
struct NameLookupError {
    name: String,
    cause: io::Error,
}

/// What a name stands for.
async fn resolve(
    service: &Service,
    connection: &str,
    name: &str,
) -> Result<Vec<IpAddr>, NameLookupError> {
    let resolving = service.resolve(name.to_owned());
    // The look-up keeps its place until it ends, also when nobody waits any more.
    let looking = tokio::spawn(async move {
        let _place = RESOLVING.acquire().await;
        let found = resolving.await;
        found.map(|all| all.into_iter().take(MAX_RESOLVED).collect())
    });
    let cause = match timeout(RESOLVE, looking).await {
        Ok(Ok(Ok(addresses))) => return Ok(addresses),
        Ok(Ok(Err(e))) => e,
        Ok(Err(e)) => io::Error::other(e),
        Err(_) => io::Error::new(io::ErrorKind::TimedOut, "nobody answers"),
    };
    let why = NameLookupError {
        name: name.to_owned(),
        cause,
    };
    warn!(
        event = "resolve-failed",
        gateway = service.gateway.0,
        connection,
        name,
        "{why}"
    );
    Err(why)
}

/// Our addresses from which a peer can be reached, best first. `used` is the one in use.
pub(crate) fn sources(
    service: &Service,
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
    let chosen = service.plane.source_to(None, remote);
    if let Some(chosen) = chosen.filter(|a| own.contains(a) && allowed(a)) {
        return vec![chosen];
    }
    // The kernel would take one that the connection or the gateway is not for.
    let mut fitting: Vec<IpAddr> = own
        .iter()
        .copied()
        .filter(|a| allowed(a) && service.plane.source_to(Some(*a), remote).is_some())
        .collect();
    fitting.sort_by_key(|a| Some(*a) != used);
    if fitting.is_empty() && used.is_none() {
        // What the configuration names may not be on this host yet; the message is repeated until
        // then.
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
