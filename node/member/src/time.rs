//! The time that all members of a cluster have in common.

use evergate_gateway::{clock::ClusterClock, log::ReplicatedLog};
use evergate_model::UnixMillis;
use evergate_state::{Command, State};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Maximum interval between timestamps in the log, so that a starting process learns the time.
const TIMESTAMP_INTERVAL: Duration = Duration::from_secs(60);

/// Interval between checks for a stale timestamp.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

/// Keeps the members' clocks in sync until cancelled. A process that starts on an idle log lags
/// behind, and must have caught up when it learns of a deadline (invariant 11).
pub(crate) async fn keep(
    log: ReplicatedLog,
    applied: watch::Receiver<u64>,
    clock: Arc<ClusterClock>,
    stop: CancellationToken,
) {
    let following = follow(applied, || log.read(State::clock), &clock);
    let both = futures::future::join(following, record(&log, &clock));
    stop.run_until_cancelled(both).await;
}

/// Advances the clock to the time of each entry that is applied.
async fn follow(
    mut applied: watch::Receiver<u64>,
    written: impl Fn() -> UnixMillis,
    clock: &ClusterClock,
) {
    applied.mark_changed();
    while applied.changed().await.is_ok() {
        clock.observe(written());
    }
}

/// Records the time with a no-op entry whenever the log has been idle for a while.
async fn record(log: &ReplicatedLog, clock: &ClusterClock) {
    let mut period = tokio::time::interval(POLL_INTERVAL);
    loop {
        period.tick().await;
        if clock.now().since(log.read(State::clock)) >= TIMESTAMP_INTERVAL {
            // A failure of the log is reported where it is observed.
            let _ = log.propose(Command::nothing()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_clock_that_lags_catches_up_with_the_next_entry() {
        let (clock, time) = (ClusterClock::unset(), watch::Sender::new(1_000_000));
        let written = || UnixMillis(*time.borrow());
        clock.resume(written(), false);
        let mut following = Box::pin(follow(time.subscribe(), written, &clock));
        for at in [2_000_000, 3_000_000] {
            time.send_replace(at);
            assert!(following.as_mut().now_or_never().is_none());
            assert!(clock.now().0 >= at - 1);
        }
    }
}
