//! The time that all members of a cluster have in common.

use evergate_gateway::{clock::ClusterClock, log::Log};
use evergate_state::{Command, State};
use std::{sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// Maximum interval between timestamps in the log, so that a starting process learns the time.
const TIMESTAMP_INTERVAL: Duration = Duration::from_secs(60);

/// Interval between checks for a stale timestamp and for faster clocks on other members.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

/// Keeps the members' clocks in sync until cancelled.
pub(crate) async fn keep(log: Log, clock: Arc<ClusterClock>, stop: CancellationToken) {
    let mut period = tokio::time::interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = period.tick() => {}
        }
        let written = log.read(State::clock);
        clock.follow(written);
        if clock.now().since(written) < TIMESTAMP_INTERVAL {
            continue;
        }
        // The log has been idle for a while. Record the time with a no-op entry.
        tokio::select! {
            () = stop.cancelled() => return,
            _ = log.propose(Command::nothing()) => {}
        }
    }
}
