//! Keeps the [firewall for access rules](evergate_host::access) in line with the state. The work is
//! done on a thread for blocking calls, so that no takeover waits for it.

mod peers;

use crate::{cluster::MemberContext, health::Health};
use evergate_catalog::log;
use evergate_gateway::service::ServiceParts;
use evergate_host::{
    access::AccessTable,
    drift::{DriftPart, DriftTracker},
};
use evergate_ike::record::ChildRecord;
use evergate_model::SaId;
use evergate_state::{Command, SaKey, State};
use peers::AccessTracker;
use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, task::spawn_blocking, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The longest time between two rounds while there is a table. As for translation, only a question
/// to the kernel shows that another program has removed the table.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How far the firewall has followed the state.
#[derive(Clone, Copy)]
pub(crate) struct Coverage {
    /// The count of changes of IKE SAs that were processed.
    pub(crate) changes: u64,
    /// Whether the kernel has refused the rules.
    pub(crate) has_failed: bool,
}

impl Coverage {
    /// Nothing waits for the firewall, since no connection has access rules.
    pub(crate) const UNNEEDED: Self = Self {
        changes: u64::MAX,
        has_failed: false,
    };
}

/// Enforces the access rules on this host.
pub(crate) struct Enforcer {
    table: AccessTable,
    /// This member's name.
    member: String,
    /// `None` while no connection has access rules.
    tracker: Option<AccessTracker>,
    coverage: watch::Sender<Coverage>,
    drift: Arc<DriftTracker>,
    health: Health,
}

/// The task of an [`Enforcer`]. It outlasts the member's other tasks, because gateways are still
/// served while a member stops.
#[derive(Default)]
pub(crate) struct Enforcement {
    is_over: CancellationToken,
    task: TaskTracker,
}

impl Enforcement {
    /// Ends the task, which lets go of its table. No packet may pass any more.
    pub(crate) async fn end(&self) {
        self.is_over.cancel();
        self.task.close();
        self.task.wait().await;
    }
}

impl Enforcer {
    /// Installs the rules, and keeps them until [`Enforcement::end`].
    pub(crate) fn start(
        table: AccessTable,
        member: String,
        context: &MemberContext,
        coverage: watch::Sender<Coverage>,
    ) -> Enforcement {
        let parts = Arc::clone(&context.gateways.parts);
        let applied = parts.process.applied();
        let mut enforcer = Self {
            table,
            member,
            tracker: None,
            coverage,
            drift: Arc::clone(&context.drift),
            health: context.health.clone(),
        };
        enforcer.round(&parts);
        let enforcement = Enforcement::default();
        let is_over = enforcement.is_over.clone();
        enforcement
            .task
            .spawn(enforcer.keep(parts, applied, is_over));
        enforcement
    }

    async fn keep(
        mut self,
        parts: Arc<ServiceParts>,
        mut applied: watch::Receiver<u64>,
        is_over: CancellationToken,
    ) {
        applied.mark_changed();
        let mut pause = Duration::ZERO;
        loop {
            let has_table = self.tracker.is_some();
            let woken = is_over.run_until_cancelled(async {
                match has_table {
                    true => timeout(pause, applied.changed()).await.unwrap_or(Ok(())),
                    false => applied.changed().await,
                }
            });
            let Some(Ok(())) = woken.await else {
                break;
            };
            if !has_table && !is_needed(&parts) {
                continue;
            }
            let parts = Arc::clone(&parts);
            let round = spawn_blocking(move || {
                let pause = self.round(&parts);
                (self, pause)
            });
            // This fails only while the runtime shuts down.
            let Ok((enforcer, next)) = round.await else {
                return;
            };
            self = enforcer;
            let Some(next) = next else {
                break;
            };
            pause = next;
        }
        is_over.cancelled().await;
    }

    /// Brings the table in line with the state, and returns the time until the next round. After a
    /// panic there is none: the table stays as it is, and the member stops serving, since nothing
    /// would take a right away any more.
    fn round(&mut self, parts: &ServiceParts) -> Option<Duration> {
        let round = catch_unwind(AssertUnwindSafe(|| {
            match is_needed(parts) {
                true => self.update(parts),
                false => self.retire(),
            }
            let until = self.tracker.as_ref().and_then(|tracker| tracker.until);
            let left = until.map(|until| until.since(parts.local.clock.now()));
            left.unwrap_or(CHECK_INTERVAL).min(CHECK_INTERVAL)
        }));
        if round.is_err() {
            self.coverage.send_modify(|so_far| so_far.has_failed = true);
            self.health.fail(&"the access rules cannot be enforced");
        }
        round.ok()
    }

    fn retire(&mut self) {
        self.tracker = None;
        self.table.remove();
        self.drift.note(DriftPart::Access, &[], &[] as &[String]);
        self.coverage.send_replace(Coverage::UNNEEDED);
    }

    fn update(&mut self, parts: &ServiceParts) {
        let had_failed = self.coverage.borrow().has_failed;
        if self.tracker.is_none() {
            self.coverage.send_modify(|coverage| coverage.changes = 0);
        }
        let changes = parts.log.read(|state| state.changes());
        let tracker = self.tracker.get_or_insert_default();
        let was_gone = self.table.notice_loss();
        let has_changed = tracker.follow(&parts.log, parts.local.clock.now());
        let mut failed = None;
        if has_changed || was_gone || had_failed {
            failed = self.table.set(&tracker.pools, &tracker.treatments()).err();
            let back = was_gone.then(|| "the table for access rules".to_owned());
            (self.drift).note(DriftPart::Access, back.as_slice(), failed.as_slice());
        }
        self.coverage.send_replace(Coverage {
            changes,
            has_failed: failed.is_some(),
        });
        let Some(error) = failed else {
            if had_failed {
                end_stranded(parts, &self.member, tracker);
            }
            return;
        };
        if !had_failed {
            log!(
                AccessUnenforced,
                "connections with access rules carry no traffic on this member: {error}"
            );
        }
        for id in tracker.ruled() {
            let record = parts.log.read(|state| state.sa(id).cloned());
            for child in record.iter().flat_map(|record| record.children()) {
                // Most Child SAs are not installed here.
                let _ = parts.plane.remove(child.spi_in, Duration::ZERO);
            }
        }
    }
}

/// Ends this member's SAs that have lost a Child SA to a failure of the firewall, so that their
/// clients connect again (invariant 13).
fn end_stranded(parts: &ServiceParts, member: &str, tracker: &AccessTracker) {
    let own = |state: &State, id: SaId| {
        let record = state.sa(id)?;
        let owner = state.gateway(record.gateway)?.owner.as_ref()?;
        (owner.member == member).then(|| Arc::clone(record))
    };
    let is_missing = |child: &ChildRecord| parts.plane.stats(child.spi_in).is_none();
    let stranded = (tracker.ruled())
        .filter_map(|id| parts.log.read(|state| own(state, id)))
        .filter(|record| record.children().iter().any(is_missing));
    let stranded = Vec::from_iter(stranded.map(|record| SaKey::Ike(record.id)));
    if !stranded.is_empty() {
        tokio::spawn(parts.log.propose(Command::Terminate(stranded)));
    }
}

fn is_needed(parts: &ServiceParts) -> bool {
    parts.log.read(|state| state.policy().has_access_rules())
}
