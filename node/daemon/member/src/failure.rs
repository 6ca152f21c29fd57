//! The failure of a member's log, and the decision when restarting the member can help.

use crate::{cluster::MemberContext, running::RunningMember};
use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_tasks::Task;
use std::{fs, future::pending, io, io::Write, path::Path, time::Duration};
use tokio::time::{sleep, timeout};

/// Interval between attempts to write to a disk that has failed. There is no notification when the
/// disk has free space again.
pub(crate) const RETRY: Duration = Duration::from_secs(1);

/// Bytes that a disk must accept: enough for a start, which opens a new part of the log.
pub(crate) const ROOM: usize = 4 << 20;

/// Time for which a member in holdover waits for a successor before it restarts. No successor may
/// come if the majority needs this member.
const SUCCESSION: Duration = Duration::from_secs(10);

/// The error that ends a member which should be started again.
#[derive(Debug, thiserror::Error)]
#[error("this member has failed, and exits so that it is started again")]
pub struct RestartRequired;

/// Marks the member as failed when its log does.
pub(crate) async fn watch_log(context: MemberContext) {
    let mut failed = context.replica.failed();
    let reason = failed.wait_for(Option::is_some).await;
    let reason = reason.ok().and_then(|reason| reason.clone());
    let reason = reason.as_deref().unwrap_or("the log ended");
    let serves = !context.gateways.served().borrow().is_empty();
    if serves && context.coordinator.holds_over() && !context.replica.is_excluded() {
        context.health.fail_log(&reason);
    } else {
        context.health.fail(&reason);
    }
}

/// Waits until the member has failed and a new process could serve. Until then, the member reports
/// the failure through `ctl doctor` and the metrics, which a process that cannot start could not
/// do.
pub async fn until_curable(member: &RunningMember) {
    member.health.failed().await;
    until_restartable(&member.replica, &member.state_dir).await;
    // Waiting is only useful during a holdover. The holdover's timer may never fire if the workers
    // are stalled.
    let forwards = member.gateways.all().iter().any(|s| s.may_send());
    if forwards && !member.coordinator.is_alone() {
        let mut served = member.gateways.served();
        let _ = timeout(SUCCESSION, served.wait_for(Vec::is_empty)).await;
    }
}

/// Waits until a new process could take the place of a replica that has failed.
pub(crate) async fn until_restartable(replica: &Replica, state_dir: &Path) {
    if replica.is_excluded() {
        log!(
            MemberFailed,
            "this member has stopped serving; waiting to be stopped"
        );
        return pending().await;
    }
    let mut is_said = false;
    loop {
        let directory = state_dir.to_owned();
        let Ok(Err(why)) = Task::essential("disk-check")
            .spawn_blocking(move || try_disk(&directory))
            .await
        else {
            return;
        };
        if !std::mem::replace(&mut is_said, true) {
            log!(
                DiskAwaited,
                "waiting until {} can be written: {why}",
                state_dir.display()
            );
        }
        sleep(RETRY).await;
    }
}

pub(crate) fn try_disk(directory: &Path) -> io::Result<()> {
    let path = directory.join("probe");
    let mut file = fs::File::create(&path)?;
    // The space is then freed however this process ends.
    fs::remove_file(&path)?;
    file.write_all(&vec![0x55; ROOM])?;
    file.sync_data()
}
