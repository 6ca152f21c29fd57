//! Reports why a start takes long. A member cannot start before a majority of its cluster has
//! started, and offers only a part of the administration API until then.

use crate::{
    cluster::ADVICE,
    failure::{RETRY, ROOM, try_disk},
    marked, policy_file,
};
use evergate_catalog::log;
use evergate_config::{ClusterConfig, Config, MemberTable};
use evergate_ownership::paths::split;
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::future::join_all;
use nix::sys::statvfs::statvfs;
use std::{io::ErrorKind, path::Path, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

/// Time after which a start has taken too long, and the interval at which the reason is updated.
const PATIENCE: Duration = Duration::from_secs(5);
/// Interval at which an unchanged reason is logged again.
const REPEAT: Duration = Duration::from_secs(60);
/// Timeout for connecting to another member.
const CONNECT: Duration = Duration::from_secs(1);

/// A warning against a recovery on the wrong one of two members.
const PAIR: &str = "of two members, the one that was stopped last has the newer state and starts alone, and a recovery on the other loses that state";

/// The way to tell a fault of this member from a lost majority.
const ASK_OTHERS: &str = "run `evergate ctl doctor` on another member. If that one has a majority, it refuses this member's certificate or key (member-key-unlisted in this log), or knows it by another address (`evergate ctl member set-address`)";

/// Keeps the doctor from removing the file with which the start probes the disk.
static PROBING: Mutex<()> = Mutex::new(());

/// Waits while the disk has no room for a start, and logs and publishes that. A start would fail,
/// and could leave the files of a new store incomplete.
pub async fn until_room(directory: &Path, reason: &watch::Sender<String>) {
    while let Some(text) = lack_of_room(directory).await {
        if reason.send_replace(text.clone()) != text {
            log!(DiskAwaited, "not started yet: {text}");
        }
        sleep(RETRY).await;
    }
    reason.send_replace(String::new());
}

/// Describes the wait for a full disk, if the disk is full.
pub async fn lack_of_room(directory: &Path) -> Option<String> {
    let directory = directory.to_owned();
    let look = move || {
        let disk = statvfs(&directory).ok()?;
        if disk.blocks_available().saturating_mul(disk.fragment_size()) >= ROOM as u64 {
            return None;
        }
        // Only a write shows whether this process may use reserved blocks.
        let _alone = PROBING.lock();
        let error = try_disk(&directory).err()?;
        let is_full = matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded
        );
        is_full.then(|| format!("waiting for free space in {}: {error}", directory.display()))
    };
    Task::contained("disk-check")
        .spawn_blocking(look)
        .await
        .ok()?
}

/// Logs and publishes what the start is waiting for, until the future is dropped. Must be called
/// before the start opens the store, because an empty store distinguishes a first start from a
/// restart.
pub fn explain(config: &Config, reason: watch::Sender<String>) -> impl Future<Output = !> {
    let is_new = config
        .member
        .as_ref()
        .is_some_and(|member| !has_store(member));
    async move {
        let (Some(member), Some(cluster)) = (&config.member, &config.cluster) else {
            return std::future::pending().await;
        };
        let mut logged = Instant::now();
        loop {
            sleep(PATIENCE).await;
            let absent = absent(&member.name, cluster).await;
            if is_new && cluster.join.is_empty() && !absent.is_empty() {
                // Members are installed one after another, so this is no reason for a warning.
                let absent = absent.join(", ");
                reason.send_replace(format!(
                    "without state, and waiting for all members, which the first start of a cluster needs, with no response from {absent}"
                ));
                continue;
            }
            let text = diagnosis(member, cluster, &absent);
            if reason.send_replace(text.clone()) != text || logged.elapsed() >= REPEAT {
                logged = Instant::now();
                log!(MajorityAwaited, "not started yet: {text}");
            }
        }
    }
}

/// Whether a process of this member has created its store.
pub(crate) fn has_store(member: &MemberTable) -> bool {
    member.state_dir.join("meta").exists()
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
        (port_state(address).await != PortState::Open).then_some(label)
    });
    join_all(tried).await.into_iter().flatten().collect()
}

/// Describes what a start waits for while these members are [absent].
pub fn diagnosis(member: &MemberTable, cluster: &ClusterConfig, absent: &[String]) -> String {
    if let Some(fault) = crate::own_certificate::fault(cluster, evergate_gateway::clock::calendar())
    {
        return format!(
            "refused by the other members, because {fault}: correct the clock or the file, and restart the member"
        );
    }
    let has_joined = !cluster.join.is_empty();
    if has_joined && !policy_file::is_noted(member) {
        return awaited_admission(absent);
    }
    if has_joined && absent.is_empty() {
        return format!(
            "waiting for a majority, although the members that it knows accept connections: {ASK_OTHERS}"
        );
    }
    // These files do not list the present members, which the member has in its state.
    if has_joined || cluster.members.len() == 1 {
        return format!(
            "waiting for a majority of the members that it last knew: {ASK_OTHERS}. Otherwise {ADVICE}; {PAIR}"
        );
    }
    if absent.is_empty() {
        return "waiting for its cluster, whose members accept connections: compare their logs, certificates and lists of members; if half of the voters have lost their state, see `evergate recover`".to_owned();
    }
    let absent = absent.join(", ");
    format!(
        "waiting for a majority of its cluster (at the very first start, for all members), with no response from {absent}; {ADVICE}; {PAIR}"
    )
}

/// Describes the wait of a member with `join` that has no state. A recovery there cannot help.
fn awaited_admission(absent: &[String]) -> String {
    if absent.is_empty() {
        return "waiting to be admitted to its cluster, whose members accept connections: they need a majority and must reach this member; compare their logs and certificates".to_owned();
    }
    let absent = absent.join(", ");
    format!(
        "waiting to be admitted to its cluster, with no response from {absent}; start those members, or if they have left, put the addresses from `evergate ctl members` into `join` or `members_file`, and restart this member"
    )
}

/// The result of connecting to another member's port, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortState {
    /// The host does not respond.
    Unreachable,
    /// The host refuses the connection.
    Closed,
    /// The connection is accepted.
    Open,
}

/// Connects to each of a member's addresses, and returns the best result.
pub async fn port_state(addresses: &str) -> PortState {
    let all = join_all(split(addresses).map(try_port)).await;
    all.into_iter().max().unwrap_or(PortState::Unreachable)
}

async fn try_port(address: &str) -> PortState {
    let Some((host, Ok(port))) = address
        .rsplit_once(':')
        .map(|(host, port)| (host, port.parse()))
    else {
        return PortState::Unreachable;
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    match timeout(CONNECT, marked::connect((host, port))).await {
        Ok(Ok(_)) => PortState::Open,
        Ok(Err(e)) if e.kind() == ErrorKind::ConnectionRefused => PortState::Closed,
        _ => PortState::Unreachable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_with_an_old_list_is_told_to_update_it_unless_it_has_its_state() {
        let directory = tempfile::tempdir().unwrap();
        let text = "[member]\nname = 'm'\n[cluster]\nlisten = '192.0.2.12:4510'\n\
                    join = ['192.0.2.11:4510']\nca = 'ca.pem'\ncert = 'm.pem'\nkey = 'm.key'\n";
        let config = evergate_config::parse(text, directory.path()).unwrap();
        let mut member = config.member.clone().unwrap();
        member.state_dir = directory.path().to_owned();
        let cluster = config.cluster.as_ref().unwrap();
        let said = diagnosis(&member, cluster, &cluster.join);
        assert!(
            said.contains("into `join`") && !said.contains("recover"),
            "{said}"
        );
        policy_file::note(&config, &member).unwrap();
        let said = diagnosis(&member, cluster, &cluster.join);
        assert!(
            said.contains("majority") && !said.contains("192.0.2.11"),
            "{said}"
        );
    }
}
