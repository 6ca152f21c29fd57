//! An arbiter's process: Raft, and no other part of a member.

use crate::{
    cluster::entrance,
    decorator::{PartDecorator, Undecorated},
    failure, kernel,
    reload::{self, ReloadPaths},
};
use anyhow::Context;
use evergate_catalog::log;
use evergate_cluster::{
    Replica, ReplicaConfig,
    raft::{InterconnectSource, RaftConfig},
};
use evergate_config::{ClusterConfig, Config, MemberTable};
use evergate_interconnect::TlsCredentials;
use evergate_model::UnixMillis;
use evergate_store::{ClusterKey, Storage};
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

fn tables(config: &Config) -> anyhow::Result<(&MemberTable, &ClusterConfig)> {
    let both = config.member.as_ref().zip(config.cluster.as_ref());
    let both = both.filter(|_| config.is_arbiter());
    both.context("the configuration is not an arbiter's")
}

/// Starts an arbiter on this machine.
///
/// # Errors
/// If its credentials, address or state cannot be used, or the cluster refuses it.
pub async fn start(config: &Config) -> anyhow::Result<Replica> {
    let (member, cluster) = tables(config)?;
    let interconnect = kernel::interconnect(cluster, &member.name)?;
    let storage = Storage::Directory(member.state_dir.clone());
    start_on(config, storage, interconnect, &Undecorated).await
}

/// Starts an arbiter with this storage and this interconnect. The replica's state stays empty.
///
/// # Errors
/// As for [`start`].
pub async fn start_on(
    config: &Config,
    storage: Storage,
    (interconnect, credentials): (InterconnectSource, TlsCredentials),
    decorator: &dyn PartDecorator,
) -> anyhow::Result<Replica> {
    let (member, cluster) = tables(config)?;
    let raft = RaftConfig {
        // An arbiter neither proposes nor opens entries, so any key and any clock will do.
        replica: ReplicaConfig::new(ClusterKey::generate()?, || UnixMillis(0)),
        storage,
        name: member.name.clone(),
        interconnect: Some(interconnect),
        members: cluster.members.clone(),
        arbiters: cluster.arbiters.clone(),
        may_found: false,
        join: entrance(cluster)?,
        credentials: Some(credentials),
        timing: cluster.election,
    };
    let replica = Replica::join(decorator.raft(raft)).await?;
    log!(
        ArbiterStarted,
        member = member.name,
        "running as an arbiter"
    );
    Ok(replica)
}

/// Logs an arbiter's leaders, and reloads its credentials when they change or `now` is notified.
///
/// # Errors
/// [`failure::RestartRequired`], once the arbiter has failed and a new process could vote.
pub async fn run(config: &Config, replica: &Replica, now: Arc<Notify>) -> anyhow::Result<()> {
    let (member, cluster) = tables(config)?;
    let files = ReloadPaths::new(member, Some(cluster));
    let reloading = reload::watch(
        (replica.clone(), None),
        files,
        now,
        CancellationToken::new(),
    );
    let mut failed = replica.failed();
    tokio::select! {
        _ = async { tokio::join!(reloading, log_leaders(replica)) } => {}
        _ = failed.wait_for(Option::is_some) => {}
    }
    failure::until_restartable(replica, &member.state_dir).await;
    Err(failure::RestartRequired.into())
}

async fn log_leaders(replica: &Replica) {
    let mut leaders = replica.cluster().leader();
    leaders.mark_changed();
    while leaders.changed().await.is_ok() {
        if let Some(leader) = &*leaders.borrow_and_update() {
            let member = &leader.name;
            let term = leader.term;
            log!(LeaderChanged, member, term, "{member} is now the leader");
        }
    }
}
