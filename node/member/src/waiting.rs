//! Says why a start takes long. A member cannot start before a majority of its cluster has, and has
//! only a part of the administration API until then.

use crate::{cluster::ADVICE, marked};
use evergate_cluster::paths::split;
use evergate_config::{ClusterConfig, Config};
use futures::future::join_all;
use std::{convert::Infallible, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::warn;

/// Time after which a start has taken too long, and the interval at which the reason is updated.
const PATIENCE: Duration = Duration::from_secs(5);
/// Interval at which an unchanged reason is logged again.
const REPEAT: Duration = Duration::from_secs(60);
/// Timeout for connecting to another member.
const CONNECT: Duration = Duration::from_secs(1);

/// Logs and publishes what the start is waiting for, until it is dropped.
pub async fn explain(config: &Config, reason: watch::Sender<String>) -> Infallible {
    let (Some(member), Some(cluster)) = (&config.member, &config.cluster) else {
        return std::future::pending().await;
    };
    let mut logged = Instant::now();
    loop {
        sleep(PATIENCE).await;
        let text = diagnosis(&absent(&member.name, cluster).await);
        if reason.send_replace(text.clone()) != text || logged.elapsed() >= REPEAT {
            logged = Instant::now();
            warn!(event = "majority-awaited", "not started yet: {text}");
        }
    }
}

/// The other members that the configuration names, and that accept no connection.
pub async fn absent(own: &str, cluster: &ClusterConfig) -> Vec<String> {
    let others = cluster.members.iter().filter(|member| member.name != own);
    let listed = others.map(|m| (format!("{} ({})", m.name, m.address), &m.address));
    let contacts = cluster
        .join
        .iter()
        .map(|address| (address.clone(), address));
    let tried = listed.chain(contacts).map(|(label, address)| async move {
        let paths = join_all(split(address).map(is_listening)).await;
        (!paths.contains(&true)).then_some(label)
    });
    join_all(tried).await.into_iter().flatten().collect()
}

/// Describes what a start waits for while these members are [absent].
pub fn diagnosis(absent: &[String]) -> String {
    if absent.is_empty() {
        return "waiting for its cluster, whose members accept connections: compare their logs, certificates and lists of members".to_owned();
    }
    let absent = absent.join(", ");
    format!("waiting for a majority of its cluster, with no response from {absent}; {ADVICE}")
}

async fn is_listening(address: &str) -> bool {
    let Some((host, Ok(port))) = address
        .rsplit_once(':')
        .map(|(host, port)| (host, port.parse()))
    else {
        return false;
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    matches!(
        timeout(CONNECT, marked::connect((host, port))).await,
        Ok(Ok(_))
    )
}
