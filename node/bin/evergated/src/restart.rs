//! `evergate await-restart`: `ctl wait --for restartable` for a voter that has no socket.

use crate::stored;
use anyhow::{Context, anyhow};
use evergate_cluster::raft::stored_voters;
use evergate_config::MemberTable;
use evergate_member::waiting::{PortState, port_state};
use evergate_process::{
    block_on,
    daemon::AwaitRestartArgs,
    restart::{Voter, obstacle},
    secrecy::keep_secrets,
};
use evergate_store::KeyRing;
use evergate_text::show::now;
use futures::future::join_all;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Pause between two looks at the other voters.
const PAUSE: Duration = Duration::from_millis(200);

/// Waits until the other voters that accept connections are a majority, and for this one's turn.
///
/// # Errors
/// If that has not happened in time, or the configuration is no member's.
pub(crate) fn run(arguments: &AwaitRestartArgs) -> anyhow::Result<()> {
    keep_secrets()?;
    let config = evergate_config::load(&arguments.config)?;
    let member = config.member.as_ref();
    let member = member.context("the configuration has no [member] table")?;
    let ring = stored::keys(&config, member)?;
    let seconds = arguments.timeout;
    let mut why = format!("the state in {} cannot be read", member.state_dir.display());
    let waiting = until_restartable(member, &ring, &mut why);
    let ended = block_on(async { timeout(Duration::from_secs(seconds), waiting).await })?;
    ended.map_err(|_| anyhow!("not restartable after {seconds} s: {why}"))
}

/// Keeps the latest obstacle in `why`.
async fn until_restartable(member: &MemberTable, ring: &KeyRing, why: &mut String) {
    let nodes = loop {
        match stored_voters(&member.state_dir, ring) {
            Some(nodes) => break nodes,
            None => sleep(PAUSE).await,
        }
    };
    loop {
        let voters = nodes.iter().map(|node| async {
            Voter {
                name: &node.name,
                is_present: port_state(&node.address).await == PortState::Open,
            }
        });
        match obstacle(join_all(voters).await, &member.name, now()) {
            Some(obstacle) => *why = obstacle,
            None => return,
        }
        sleep(PAUSE).await;
    }
}
