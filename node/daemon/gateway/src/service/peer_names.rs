//! Tells peers apart by the host names in their connections, where nothing else does.
//!
//! Names are looked up when a peer calls, because it often calls just after its address has
//! changed.

use super::{GatewayService, outer};
use evergate_ike::policy::Connection;
use evergate_sync::Mutex;
use futures::{StreamExt, stream::FuturesOrdered};
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Shortest time between two lookups of a host name for peers that call. They have not
    /// authenticated yet.
    const LOOKUP_PAUSE: Duration = Duration::from_secs(2);

    /// Host names of peers whose addresses a gateway remembers. With more of them, it starts over.
    const MAX_PEER_NAMES: usize = 65_536;
}

/// The addresses of host names, as they were last found.
#[derive(Default)]
pub(crate) struct PeerNames(Mutex<HashMap<String, Arc<Name>>>);

#[derive(Default)]
struct Name {
    /// These stay while lookups fail.
    addresses: Mutex<Vec<IpAddr>>,
    /// The end of the last lookup. Locked during a lookup, so that all who wait share its result.
    looked_up: tokio::sync::Mutex<Option<Instant>>,
}

impl PeerNames {
    fn entry(&self, name: &str) -> Arc<Name> {
        let mut all = self.0.lock();
        if let Some(known) = all.get(name) {
            return Arc::clone(known);
        }
        if all.len() >= MAX_PEER_NAMES {
            all.clear();
        }
        Arc::clone(all.entry(name.to_owned()).or_default())
    }

    /// Whether a name of the connection had this address when it was last looked up.
    fn had(&self, connection: &Connection, remote: IpAddr) -> bool {
        let mut names = connection.remote_names.iter();
        names.any(|name| self.entry(name).addresses.lock().contains(&remote))
    }
}

/// The one of these connections that has a peer's address.
pub(crate) async fn recognize(
    service: Arc<GatewayService>,
    remote: IpAddr,
    connections: Vec<String>,
) -> Option<String> {
    let policy = service.parts.policy.load_full();
    let all = Vec::from_iter(
        connections
            .iter()
            .filter_map(|name| policy.connection(name)),
    );
    // A peer that has kept its address costs one lookup at most, however many peers have names.
    let former = all
        .iter()
        .find(|c| c.lists(remote) || service.peer_names.had(c, remote));
    if let Some(former) = former
        && let Some(own) = confirm(&service, former, remote).await
    {
        return Some(own);
    }
    let mut lookups = FuturesOrdered::new();
    for connection in all {
        lookups.push_back(confirm(&service, connection, remote));
    }
    while let Some(confirmed) = lookups.next().await {
        if confirmed.is_some() {
            return confirmed;
        }
    }
    None
}

/// The name of a connection, if it has this address now.
async fn confirm(
    service: &GatewayService,
    connection: &Connection,
    remote: IpAddr,
) -> Option<String> {
    if connection.lists(remote) {
        return Some(connection.name.clone());
    }
    for name in &connection.remote_names {
        let entry = service.peer_names.entry(name);
        let mut looked_up = entry.looked_up.lock().await;
        if looked_up.is_none_or(|at| at.elapsed() >= LOOKUP_PAUSE) {
            if let Ok(found) = outer::resolve(service, &connection.name, name).await {
                *entry.addresses.lock() = found;
            }
            *looked_up = Some(Instant::now());
        }
        if entry.addresses.lock().contains(&remote) {
            return Some(connection.name.clone());
        }
    }
    None
}
