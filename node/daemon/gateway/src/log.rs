//! A gateway service's interface to the replicated log.

use evergate_state::{Command, Outcome, State};
use futures::future::BoxFuture;
use std::{error::Error, sync::Arc};

/// The log failed to respond: the proposal may or may not be committed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LogFailed {
    /// The log did not accept the proposal, or lost track of it.
    #[error("the log failed: {0}")]
    Proposal(Arc<dyn Error + Send + Sync>),
    /// The log answered without an outcome for the command.
    #[error("the log failed: a command has no outcome")]
    NoOutcome,
}

/// A log and its state machine. Tests can implement it in memory.
pub trait Replicated: Send + Sync {
    /// Proposes a command. The future resolves to its outcome once it is applied locally.
    fn propose(&self, command: Command) -> BoxFuture<'static, Result<Outcome, LogFailed>>;

    /// Calls the closure once with the state as of the last locally applied entry. Nothing is
    /// applied during the call.
    fn show(&self, to: &mut dyn FnMut(&State));
}

/// The replicated log.
#[derive(Clone)]
pub struct ReplicatedLog(Arc<dyn Replicated>);

impl ReplicatedLog {
    /// Wraps a log implementation.
    pub fn new(log: impl Replicated + 'static) -> Self {
        Self(Arc::new(log))
    }

    /// Proposes a command. The future resolves to its outcome once it is applied locally.
    pub fn propose(&self, command: Command) -> BoxFuture<'static, Result<Outcome, LogFailed>> {
        self.0.propose(command)
    }

    /// Reads the replicated state. Keep the closure short: nothing is applied while it runs.
    ///
    /// # Panics
    /// If the log implementation does not call the closure.
    pub fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        let mut look = Some(look);
        let mut seen = None;
        self.0.show(&mut |state| {
            seen = look.take().map(|look| look(state));
        });
        seen.expect("a log shows its state once")
    }
}
