//! The moment at which a member that has failed is worth starting again.

use crate::running::RunningMember;
use evergate_cluster::Replica;
use std::{fs, future::pending, io, io::Write, path::Path, time::Duration};
use tokio::{task::spawn_blocking, time::sleep};
use tracing::{error, warn};

/// Interval between attempts to write to a disk that has failed. Nothing tells when it has room.
pub(crate) const RETRY: Duration = Duration::from_secs(1);

/// Bytes that a disk must take: enough for a start, which opens a new part of the log.
pub(crate) const ROOM: usize = 4 << 20;

/// The error that ends a member which should be started again.
#[derive(Debug, thiserror::Error)]
#[error("this member has failed, and exits so that it is started again")]
pub struct Curable;

/// Waits until the member has failed and a new process could serve. Until then, the member tells
/// the doctor and the metrics what is wrong, which a process that cannot start would not.
pub async fn until_curable(member: &RunningMember) {
    member.health.failed().await;
    until_restartable(&member.replica, &member.state_dir).await;
}

/// Waits until a new process could take the place of a replica that has failed.
pub(crate) async fn until_restartable(replica: &Replica, state_dir: &Path) {
    if replica.is_excluded() {
        error!(
            event = "passive",
            "this member has stopped serving; waiting to be stopped"
        );
        return pending().await;
    }
    let mut is_said = false;
    loop {
        let directory = state_dir.to_owned();
        let Ok(Err(why)) = spawn_blocking(move || try_disk(&directory)).await else {
            return;
        };
        if !std::mem::replace(&mut is_said, true) {
            warn!(
                event = "disk-awaited",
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
