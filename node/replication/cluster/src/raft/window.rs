//! This process's in-flight batches: sealed and numbered, but not yet applied.

use super::types::ProposalBatch;
use crate::{
    group_commit::PIPELINE_DELAY,
    queue::{ProposeError, QueuedProposal},
};
use evergate_model::UnixMillis;
use evergate_state::{Entry, Outcome};
use evergate_sync::{Condvar, Mutex};
use std::{collections::VecDeque, time::Duration};
use tokio::sync::Notify;

/// Maximum batches in flight. More than one, so a proposal need not wait for the previous batch to
/// commit; few, so proposals coalesce under load.
pub(crate) const WIDTH: usize = 4;

/// The time that a stopping member waits for room before it abandons the remaining proposals.
const STALLED: Duration = Duration::from_secs(1);

/// The in-flight batches.
#[derive(Default)]
pub(crate) struct ProposalWindow {
    inner: Mutex<ProposalWindowState>,
    room: Condvar,
    /// Something was added or applied.
    pub(crate) changed: Notify,
    /// The log has batches of a later process of this node, so it would ignore the batches of this
    /// process.
    pub(crate) outdated: Notify,
    /// The applied batches of all nodes, by which a rollback is recognised.
    pub(super) history: super::rollback::History,
}

#[derive(Default)]
struct ProposalWindowState {
    in_flight: VecDeque<PendingBatch>,
    /// The reason the window was closed.
    ended: Option<ProposeError>,
}

struct PendingBatch {
    batch: ProposalBatch,
    at: UnixMillis,
    proposals: Vec<QueuedProposal>,
    counts: Vec<usize>,
}

impl ProposalWindow {
    /// Waits for room for another batch. Returns false if the window is closed, or if the member
    /// is stopping and the window stays full, as it does without a majority.
    pub(crate) fn wait_for_room(&self, is_stopping: impl Fn() -> bool) -> bool {
        let is_busy = |inner: &mut ProposalWindowState| !inner.in_flight.is_empty();
        let (mut inner, _) =
            self.room
                .wait_timeout_while(self.inner.lock(), PIPELINE_DELAY, is_busy);
        while inner.in_flight.len() >= WIDTH && inner.ended.is_none() {
            let (again, waited) = self.room.wait_timeout(inner, STALLED);
            if waited.timed_out() && is_stopping() {
                return false;
            }
            inner = again;
        }
        inner.ended.is_none()
    }

    /// Adds a batch of these proposals, made at that time.
    pub(crate) fn push(
        &self,
        batch: ProposalBatch,
        at: UnixMillis,
        proposals: Vec<QueuedProposal>,
    ) {
        let mut inner = self.inner.lock();
        if let Some(why) = inner.ended.clone() {
            drop(inner);
            refuse(proposals, &why);
            return;
        }
        let counts = proposals.iter().map(|p| p.commands.len()).collect();
        inner.in_flight.push_back(PendingBatch {
            batch,
            at,
            proposals,
            counts,
        });
        self.changed.notify_one();
    }

    /// The batches from this number on.
    pub(crate) fn from(&self, number: u64) -> Vec<ProposalBatch> {
        self.inner
            .lock()
            .in_flight
            .iter()
            .map(|p| &p.batch)
            .filter(|b| b.number >= number)
            .cloned()
            .collect()
    }

    /// The number of the first batch that is not applied.
    pub(crate) fn first(&self) -> Option<u64> {
        self.inner.lock().in_flight.front().map(|p| p.batch.number)
    }

    /// Takes a batch's commands for applying. They can be taken only once.
    pub(crate) fn entry(&self, number: u64) -> Option<Entry> {
        let mut inner = self.inner.lock();
        let pending = inner
            .in_flight
            .iter_mut()
            .find(|p| p.batch.number == number)?;
        let commands = pending
            .proposals
            .iter_mut()
            .flat_map(|p| std::mem::take(&mut p.commands))
            .collect();
        Some(Entry {
            at: pending.at,
            commands,
        })
    }

    /// Numbers of unapplied batches and commands.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let inner = self.inner.lock();
        let commands = inner.in_flight.iter().flat_map(|p| &p.counts).sum();
        (inner.in_flight.len(), commands)
    }

    /// A batch was applied with these outcomes.
    pub(crate) fn applied(&self, number: u64, outcomes: Vec<Outcome>) {
        self.skipped(number - 1);
        let Some(pending) = self.take(number) else {
            return;
        };
        let mut outcomes = outcomes.into_iter();
        for (proposal, count) in pending.proposals.into_iter().zip(pending.counts) {
            let own: Vec<Outcome> = outcomes.by_ref().take(count).collect();
            if proposal.answer.is_none() {
                own.iter()
                    .filter(|o| matches!(o, Outcome::Refused(_)))
                    .for_each(|refused| {
                        tracing::debug!(?refused, "lazy proposal was refused");
                    });
            }
            proposal.finish(Ok(own));
        }
    }

    /// Completes the batches up to this number, which arrived in a snapshot and so have no known
    /// outcomes.
    pub(crate) fn skipped(&self, number: u64) {
        while let Some(pending) = self.take(number) {
            refuse(pending.proposals, &ProposeError::OutcomeUnknown);
        }
    }

    /// The first batch, if its number is not greater than this number.
    fn take(&self, number: u64) -> Option<PendingBatch> {
        let mut inner = self.inner.lock();
        let pending = inner.in_flight.pop_front_if(|p| p.batch.number <= number)?;
        drop(inner);
        self.room.notify_one();
        self.changed.notify_one();
        Some(pending)
    }

    /// Closes the window and fails all in-flight batches.
    pub(crate) fn end(&self, why: &ProposeError) {
        let mut inner = self.inner.lock();
        inner.ended = Some(why.clone());
        let in_flight = std::mem::take(&mut inner.in_flight);
        drop(inner);
        self.room.notify_all();
        self.changed.notify_one();
        for pending in in_flight {
            refuse(pending.proposals, why);
        }
    }
}

fn refuse(proposals: Vec<QueuedProposal>, why: &ProposeError) {
    for proposal in proposals {
        proposal.finish(Err(why.clone()));
    }
}
