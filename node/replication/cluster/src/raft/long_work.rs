//! Keeps long work from delaying Raft, whose runtime has one thread.
//!
//! A second thread would be woken for nearly every message, and find nothing to do. Instead, work
//! that may take long first hands the other tasks to another thread.

use crate::group_commit::may_wait;
use evergate_state::Command;
use futures::future::BoxFuture;
use std::future::poll_fn;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};

/// The size of an entry, in bytes, from which decoding or applying it takes milliseconds.
pub(super) const LARGE_ENTRY: usize = 256 << 10;

/// Whether a command takes time in proportion to its own size, and not to the size of the state.
/// Rare commands are not listed.
pub(super) fn is_brief(command: &Command) -> bool {
    may_wait(command)
        || matches!(
            command,
            Command::ExtendReservations { .. }
                | Command::ChangeRecords(_)
                | Command::ReportEvents(_)
                | Command::ReportIkeUsage { .. }
                | Command::ReportLoad { .. }
                | Command::ReportReplayEdges { .. }
                | Command::ReportUsage { .. }
        )
}

/// Does the work. If it `is_long`, the runtime's other tasks continue on another thread.
pub(super) fn run<R>(is_long: bool, work: impl FnOnce() -> R) -> R {
    let has_workers = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    match is_long && Handle::try_current().is_ok_and(has_workers) {
        true => block_in_place(work),
        false => work(),
    }
}

/// Runs a future, any step of which may be long.
pub(super) async fn drive<R>(mut work: BoxFuture<'static, R>) -> R {
    poll_fn(move |context| run(true, || work.as_mut().poll(context))).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{sync::mpsc, time::Duration};

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_continue_during_long_work() {
        let task = tokio::spawn(async {
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            run(true, || receiver.recv_timeout(Duration::from_secs(10)))
        });
        assert_eq!(task.await.unwrap(), Ok(()));
    }
}
