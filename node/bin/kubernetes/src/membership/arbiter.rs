//! `evergate-kubernetes arbiter`: the command, the probe and the hook of the arbiter's container.
//!
//! An arbiter has no API, so its pod has no controller. Its service account may read the roster and
//! the members' StatefulSet, and nothing else.

use super::{
    prepare::{self, MemberSetup},
    roster::RosterSecret,
    stop::LEAVE_DEADLINE,
};
use crate::{
    api::{ApiError, ApiServer},
    files::copy_program,
    release::PAIR,
};
use anyhow::{Context, ensure};
use k8s_openapi::api::apps::v1::StatefulSet;
use std::{ffi::OsString, os::unix::process::CommandExt, process::Command, time::Duration};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{sleep, timeout},
};

/// The pause before each check whether the arbiter may stop. Before the first, Helm gets time to
/// update the members' StatefulSet too.
const PAUSE: Duration = Duration::from_secs(1);

/// Subcommands of `evergate-kubernetes arbiter`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum ArbiterCommand {
    /// Write the arbiter's configuration once it may start, and run evergate
    Start {
        #[command(flatten)]
        setup: MemberSetup,
        /// The arguments of evergate
        #[arg(last = true)]
        arguments: Vec<OsString>,
    },
    /// Fail if the arbiter must be restarted, because the cluster has a new token for it
    Probe(MemberSetup),
    /// Wait until the members do not need the arbiter's vote
    Stop(MemberSetup),
}

/// Runs a subcommand.
pub(crate) async fn run(command: ArbiterCommand) -> anyhow::Result<()> {
    match command {
        ArbiterCommand::Start { setup, arguments } => start(setup, arguments).await,
        ArbiterCommand::Probe(setup) => probe(setup).await,
        ArbiterCommand::Stop(setup) => stop(setup).await,
    }
}

/// Replaces this process by a copy of `evergated`.
async fn start(setup: MemberSetup, arguments: Vec<OsString>) -> anyhow::Result<()> {
    let copy = setup.directory.program();
    // The first process of a container ignores a signal for which it has no handler.
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        prepared = prepare::run(setup) => prepared?,
        _ = terminate.recv() => return Ok(()),
    }
    copy_program("evergated", &copy)?;
    let error = Command::new(&copy).args(arguments).exec();
    Err(error).with_context(|| format!("cannot run {}", copy.display()))
}

/// An arbiter that was removed goes on running, but can only join again at its start.
async fn probe(setup: MemberSetup) -> anyhow::Result<()> {
    let api = ApiServer::new(setup.release.clone()).await?;
    // Trouble with the API server must not restart a voter.
    if let Ok(secret) = RosterSecret::read(&api).await {
        ensure!(
            setup.new_token(&secret.roster()).is_none(),
            "the cluster has a new token for this arbiter, which must restart to use it"
        );
    }
    Ok(())
}

async fn stop(setup: MemberSetup) -> anyhow::Result<()> {
    let api = ApiServer::new(setup.release).await?;
    let dispensable = async {
        sleep(PAUSE).await;
        // An uninstallation takes the rights away.
        while is_needed(&api).await.unwrap_or(false) {
            sleep(PAUSE).await;
        }
    };
    let waited = timeout(LEAVE_DEADLINE, dispensable).await;
    waited.context("the arbiter stops although the members may still need its vote")
}

/// Whether the arbiter has a vote, and a member is away or about to go. An upgrade replaces the
/// pods of both StatefulSets at the same time, and Helm deletes the arbiter's as soon as `replicas`
/// changes.
async fn is_needed(api: &ApiServer) -> Result<bool, ApiError> {
    let roster = RosterSecret::read(api).await?.roster();
    if !roster.members.contains(&api.release.arbiter()) {
        return Ok(false);
    }
    Ok(api.stateful_set().await?.is_some_and(is_in_flux))
}

/// Whether the members are neither stopped, nor two that are ready and up to date.
fn is_in_flux(set: StatefulSet) -> bool {
    let replicas = set.spec.and_then(|spec| spec.replicas);
    let status = set.status.unwrap_or_default();
    let counts = [replicas, status.ready_replicas, status.updated_replicas];
    let is_settled = status.observed_generation == set.metadata.generation
        && counts == [Some(PAIR.cast_signed()); 3];
    replicas != Some(0) && !is_settled
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_arbiter_stays_while_a_member_is_away_or_about_to_go() {
        let stays = |replicas: i32, observed: i32, ready: i32, updated: i32| {
            let set = json!({
                "metadata": { "generation": 2 },
                "spec": { "replicas": replicas, "selector": {}, "template": {} },
                "status": {
                    "replicas": 2, "observedGeneration": observed,
                    "readyReplicas": ready, "updatedReplicas": updated,
                },
            });
            is_in_flux(serde_json::from_value(set).unwrap())
        };
        assert!(!stays(2, 2, 2, 2));
        assert!(!stays(0, 2, 1, 1), "all members stop");
        assert!(stays(2, 1, 2, 2), "an upgrade is about to begin");
        assert!(stays(2, 2, 2, 1), "an upgrade is under way");
        assert!(stays(2, 2, 1, 2), "a member is down");
        assert!(stays(1, 2, 2, 2), "the arbiter is not removed yet");
    }
}
