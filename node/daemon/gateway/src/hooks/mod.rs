//! Operator-configured programs that run when Child SAs go up or down (`updown`).
//!
//! Hooks are an ordinary subscriber of [`events`], and nothing waits for them: a
//! `HookRunner` runs a few at a time in the background. A `Ledger` tracks what was reported, so
//! that the end of each reported Child SA is reported too. A standby runs nothing; a successor
//! reports the takeover.

mod environment;
mod ledger;
mod runner;

use crate::{
    events::{self, StreamItem, Subscription},
    service::ServiceParts,
};
use evergate_confinement::HookLauncher;
use evergate_ike::record::Record;
use evergate_tasks::Task;
use ledger::Ledger;
use runner::HookRunner;
use std::sync::Arc;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The hooks of a process.
pub struct Hooks {
    over: CancellationToken,
    task: TaskTracker,
}

impl Hooks {
    /// Starts running hooks for these events, passing them the member's name.
    pub fn start(
        parts: &Arc<ServiceParts>,
        member: &str,
        events: Subscription,
        launcher: HookLauncher,
    ) -> Self {
        let hooks = Self {
            over: CancellationToken::new(),
            task: TaskTracker::new(),
        };
        let hear = hear(
            Arc::clone(parts),
            Ledger::new(member),
            HookRunner::new(launcher),
            events,
            hooks.over.clone(),
        );
        Task::essential("updown-hooks").spawn_tracked(&hooks.task, hear);
        hooks
    }

    /// Processes the remaining events and waits, with a timeout, for their programs to exit.
    pub async fn finish(&self) {
        self.over.cancel();
        self.task.close();
        self.task.wait().await;
    }
}

/// Processes events until `over` is cancelled and none are left.
async fn hear(
    parts: Arc<ServiceParts>,
    mut ledger: Ledger,
    runner: HookRunner,
    mut stream: Subscription,
    over: CancellationToken,
) {
    loop {
        let heard = tokio::select! {
            biased;
            heard = stream.next() => heard,
            () = over.cancelled() => None,
        };
        let policy = parts.policy.load_full();
        let jobs = match heard {
            Some(StreamItem::Event(event)) => ledger.on_event(&event, &policy),
            Some(StreamItem::Missed(missed)) => {
                events::missed("updown", missed);
                let served = parts.events.served();
                let sas: Vec<Arc<Record>> = parts.log.read(|state| {
                    let own = served.keys().flat_map(|gateway| state.sas_of(*gateway));
                    own.cloned().collect()
                });
                ledger.catch_up(served, &sas, &policy)
            }
            None => break,
        };
        jobs.into_iter().for_each(|job| runner.run(job));
    }
    runner.finish().await;
}
