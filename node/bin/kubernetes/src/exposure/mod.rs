//! The ways in which the network learns which pod serves a gateway. With `hostNetwork` alone, the
//! member announces its addresses itself, and neither is needed.

pub(crate) mod endpoints;
pub(crate) mod hook;

use crate::member::Served;
use evergate_proto::admin::ServedGateway;
use std::time::Duration;
use tokio::time::sleep;

/// The first and the longest pause after a failure.
const FIRST_RETRY: Duration = Duration::from_millis(50);
const LAST_RETRY: Duration = Duration::from_secs(2);

/// The interval at which a success is checked again, since others can undo it.
const RECHECK: Duration = Duration::from_secs(5);

/// The time of the next attempt to expose the served gateways.
struct RetryTimer {
    retry: Duration,
}

impl RetryTimer {
    fn new() -> Self {
        Self { retry: FIRST_RETRY }
    }

    /// Waits for a change of the served gateways, or until an attempt with this outcome is due
    /// again.
    async fn wait(&mut self, succeeded: bool, served: &mut Served) {
        let pause = if succeeded { RECHECK } else { self.retry };
        self.retry = match succeeded {
            true => FIRST_RETRY,
            false => LAST_RETRY.min(self.retry * 2),
        };
        tokio::select! {
            Ok(()) = served.changed() => self.retry = FIRST_RETRY,
            () = sleep(pause) => {}
        }
    }
}

/// The gateways that are served now. Later changes end the next wait.
fn current(served: &mut Served) -> Vec<ServedGateway> {
    served.borrow_and_update().clone()
}
