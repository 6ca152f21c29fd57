//! A decorator for the replicated log.

use evergate_gateway::{
    log::{LogFailed, Replicated, ReplicatedLog},
    service::ServiceParts,
};
use evergate_state::{Command, Outcome, State};
use futures::future::BoxFuture;

/// The outcome of a proposal, once it is decided.
pub(crate) type PendingOutcome = BoxFuture<'static, Result<Outcome, LogFailed>>;

/// Routes every proposal through `propose`, which is given the wrapped log.
pub(crate) fn on_propose(
    parts: &mut ServiceParts,
    propose: impl Fn(&ReplicatedLog, Command) -> PendingOutcome + Send + Sync + 'static,
) {
    let inner = parts.log.clone();
    parts.log = ReplicatedLog::new(InterceptedLog { inner, propose });
}

struct InterceptedLog<F> {
    inner: ReplicatedLog,
    propose: F,
}

impl<F: Fn(&ReplicatedLog, Command) -> PendingOutcome + Send + Sync> Replicated
    for InterceptedLog<F>
{
    fn propose(&self, command: Command) -> PendingOutcome {
        (self.propose)(&self.inner, command)
    }

    fn show(&self, to: &mut dyn FnMut(&State)) {
        self.inner.read(to);
    }
}
