//! Keeps the [rights of Child SAs](evergate_gateway::rights) in line with the state. The work is
//! done on a thread for blocking calls, so that no takeover waits for it.

use evergate_catalog::log;
use evergate_gateway::service::ServiceParts;
use evergate_host::drift::{DriftPart, DriftTracker};
use evergate_ike::record::ChildRecord;
use evergate_model::SaId;
use evergate_state::{Command, SaKey, State, Topic};
use evergate_tasks::Task;
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The longest time between two rounds while there are access rules. A rule expires without a
/// commit, and the data plane tells of a refusal of the kernel only when it is asked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The shortest time between two rounds, so that the commits of a burst of logins share one. A new
/// Child SA gets its rights at its installation, and waits for no round.
const REST: Duration = Duration::from_millis(20);

/// The task that enforces the access rules. It outlasts the member's other tasks, because gateways
/// are still served while a member stops.
#[derive(Default)]
pub struct Enforcement {
    is_over: CancellationToken,
    task: TaskTracker,
}

impl Enforcement {
    /// Follows the state until [`Self::end`].
    pub fn start(parts: &Arc<ServiceParts>, member: &str, drift: &Arc<DriftTracker>) -> Self {
        let enforcer = Enforcer {
            parts: Arc::clone(parts),
            member: member.to_owned(),
            is_active: false,
            has_failed: false,
            drift: Arc::clone(drift),
        };
        let enforcement = Self::default();
        let is_over = enforcement.is_over.clone();
        Task::essential("access-rules")
            .until(&is_over)
            .spawn_tracked(&enforcement.task, enforcer.keep(is_over));
        enforcement
    }

    /// Ends the task. No packet may pass any more.
    pub async fn end(&self) {
        self.is_over.cancel();
        self.task.close();
        self.task.wait().await;
    }
}

struct Enforcer {
    parts: Arc<ServiceParts>,
    /// This member's name.
    member: String,
    /// Whether there were access rules in the last round.
    is_active: bool,
    /// Whether the kernel has refused the rules in the last round.
    has_failed: bool,
    drift: Arc<DriftTracker>,
}

impl Enforcer {
    async fn keep(mut self, is_over: CancellationToken) {
        let mut applied = self.parts.process.follow(Topic::Sas);
        applied.mark_changed();
        let mut pause = Duration::ZERO;
        loop {
            let is_active = self.is_active;
            let woken = is_over.run_until_cancelled(async {
                match is_active {
                    true => {
                        sleep(REST).await;
                        let changed = timeout(pause.saturating_sub(REST), applied.changed());
                        changed.await.unwrap_or(Ok(()))
                    }
                    false => applied.changed().await,
                }
            });
            let Some(Ok(())) = woken.await else {
                return;
            };
            if !is_active && !self.parts.rights.is_needed(&self.parts) {
                continue;
            }
            let round = Task::essential("access-rules").spawn_blocking(move || {
                let pause = self.round();
                (self, pause)
            });
            // This fails only while the runtime shuts down.
            let Ok(done) = round.await else {
                return;
            };
            (self, pause) = done;
        }
    }

    /// Brings the data plane in line with the state, and returns the time until the next round.
    fn round(&mut self) -> Duration {
        let parts = &self.parts;
        let until = parts.rights.follow(parts);
        self.is_active = parts.rights.is_needed(parts);
        let checked = parts.plane.check_rights(self.is_active);
        let was_gone = matches!(checked, Ok(true));
        let back = was_gone.then(|| "the table for access rules".to_owned());
        let failed = checked.err();
        self.drift
            .note(DriftPart::Access, back.as_slice(), failed.as_slice());
        match (&failed, self.has_failed) {
            (Some(error), false) => log!(
                AccessUnenforced,
                "connections with access rules carry no traffic on this member: {error}"
            ),
            (None, true) => self.end_stranded(),
            _ => {}
        }
        self.has_failed = failed.is_some();
        let left = until.map(|until| until.since(parts.local.clock.now()));
        left.unwrap_or(CHECK_INTERVAL).min(CHECK_INTERVAL)
    }

    /// Ends this member's SAs that have lost a Child SA to a failure of the firewall, so that their
    /// clients connect again (invariant 13).
    fn end_stranded(&self) {
        let parts = &self.parts;
        let own = |state: &State, id: SaId| {
            let record = state.sa(id)?;
            let owner = state.gateway(record.gateway)?.owner.as_ref()?;
            (owner.member == self.member).then(|| Arc::clone(record))
        };
        let is_missing = |child: &ChildRecord| parts.plane.stats(child.spi_in).is_none();
        let stranded = parts
            .rights
            .ruled()
            .into_iter()
            .filter_map(|id| parts.log.read(|state| own(state, id)))
            .filter(|record| record.children().iter().any(is_missing));
        let stranded = Vec::from_iter(stranded.map(|record| SaKey::Ike(record.id)));
        if !stranded.is_empty() {
            Task::contained("termination").spawn(parts.log.propose(Command::Terminate(stranded)));
        }
    }
}
