//! Bounded FIFO queue of proposals waiting to be committed.

use crate::{
    group_commit::{CommitPacer, may_wait},
    plaintext::Plaintext,
};
use evergate_state::{Command, FormatVersion, NotYet, Outcome};
use evergate_sync::{Condvar, Mutex, MutexGuard};
use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

evergate_catalog::limits! {
    /// Bytes of commands in a log entry. An entry must not delay the entries behind it, and a
    /// proposal must fit into one.
    pub const MAX_ENTRY: usize = 4 << 20;
}

/// The reason why a proposal has no outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The member's storage failed, and it must stop serving. Whether this proposal is durable is
    /// not known until the next start.
    #[error("this member's storage failed: {0}")]
    Failed(Arc<str>),
    /// The member is stopping.
    #[error("this member is stopping")]
    Closed,
    /// Too many lazy proposals are queued.
    #[error("too many proposals are waiting to be committed")]
    Busy,
    /// The proposal does not fit into an entry.
    #[error("the proposal has {0} bytes, more than an entry can hold")]
    TooBig(usize),
    /// The proposal was committed, but this member lagged and received it in a snapshot, which
    /// carries no outcomes.
    #[error("the proposal was committed, but its outcome is not known here")]
    OutcomeUnknown,
    /// The cluster does not use the proposal's format version yet.
    #[error(transparent)]
    NotYet(#[from] NotYet),
    /// The proposal cannot be encoded.
    #[error("the proposal cannot be encoded")]
    Unencodable,
}

/// Channel for the outcomes of a proposal.
pub(crate) type OutcomeSender = oneshot::Sender<Result<Vec<Outcome>, ProposeError>>;

/// A queued proposal.
pub(crate) struct QueuedProposal {
    pub(crate) commands: Vec<Command>,
    /// The commands, concatenated in log format. The proposer encodes them to spare the single
    /// writer thread.
    pub(crate) encoded: Plaintext,
    /// `None` for a lazy proposal.
    pub(crate) answer: Option<OutcomeSender>,
    /// The proposal's place in the queue.
    pub(crate) _permit: OwnedSemaphorePermit,
}

impl QueuedProposal {
    pub(crate) fn new(
        commands: Vec<Command>,
        format: FormatVersion,
        answer: Option<OutcomeSender>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Self, ProposeError> {
        let mut encoded = Plaintext(Vec::with_capacity(1024));
        for command in &commands {
            let written = command.encode(format, &mut encoded.0);
            written.map_err(|_| ProposeError::Unencodable)?;
        }
        if encoded.0.len() > MAX_ENTRY {
            return Err(ProposeError::TooBig(encoded.0.len()));
        }
        Ok(Self {
            commands,
            encoded,
            answer,
            _permit: permit,
        })
    }

    /// Whether a proposer waits for this proposal, and the proposal must not wait for others.
    fn is_urgent(&self) -> bool {
        self.answer.is_some() && !self.commands.iter().all(may_wait)
    }

    /// Sends the outcomes to the proposer, if it is still waiting.
    pub(crate) fn finish(self, result: Result<Vec<Outcome>, ProposeError>) {
        if let Some(answer) = self.answer {
            let _ = answer.send(result);
        }
    }
}

/// The queue.
pub(crate) struct ProposalQueue {
    inner: Mutex<ProposalQueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct ProposalQueueState {
    waiting: VecDeque<QueuedProposal>,
    /// Deadline for flushing queued lazy proposals, unless an eager one flushes them first.
    due: Option<Instant>,
    /// The number of proposers that wait for their outcomes.
    proposers: usize,
    /// Whether one of their proposals is urgent.
    is_urgent: bool,
    pacer: CommitPacer,
    /// The reason the queue was closed.
    ended: Option<ProposeError>,
}

impl ProposalQueue {
    pub(crate) fn new() -> Self {
        Self {
            inner: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, ProposalQueueState> {
        self.inner.lock()
    }

    /// Appends a proposal. A lazy proposal waits up to `tick` to be batched with others.
    pub(crate) fn push(
        &self,
        proposal: QueuedProposal,
        tick: Duration,
    ) -> Result<(), ProposeError> {
        let mut inner = self.lock();
        if let Some(why) = &inner.ended {
            return Err(why.clone());
        }
        let now = Instant::now();
        let before = inner.deadline(now);
        if proposal.answer.is_some() {
            inner.proposers += 1;
            inner.is_urgent |= proposal.is_urgent();
            inner.pacer.arrive(now);
        } else if inner.due.is_none() {
            inner.due = Some(now + tick);
        }
        inner.waiting.push_back(proposal);
        // A wake-up is a system call, and the consumer needs one only for an earlier deadline.
        if before.is_none() || inner.deadline(now) < before {
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Waits until something has to be committed, and takes as much as fits into an entry. `None`
    /// when the queue has ended and is empty.
    pub(crate) fn take(&self) -> Option<Vec<QueuedProposal>> {
        let mut inner = self.lock();
        let waiting = inner.proposers;
        inner.pacer.resume(waiting, Instant::now());
        loop {
            let now = Instant::now();
            let deadline = inner.deadline(now);
            if deadline.is_some_and(|deadline| deadline <= now) {
                return Some(inner.drain(now));
            }
            if inner.ended.is_some() {
                return None;
            }
            inner = match deadline {
                Some(deadline) => {
                    self.changed
                        .wait_timeout(inner, deadline.saturating_duration_since(now))
                        .0
                }
                None => self.changed.wait(inner),
            };
        }
    }

    /// Whether the queue is closed.
    pub(crate) fn has_ended(&self) -> bool {
        self.lock().ended.is_some()
    }

    /// Closes the queue. Queued proposals can still be taken.
    pub(crate) fn end(&self, why: ProposeError) {
        let mut inner = self.lock();
        inner.ended.get_or_insert(why);
        self.changed.notify_one();
    }

    /// Closes the queue and fails all queued proposals.
    pub(crate) fn fail(&self, why: &ProposeError) {
        let mut inner = self.lock();
        inner.ended = Some(why.clone());
        let waiting = std::mem::take(&mut inner.waiting);
        drop(inner);
        for proposal in waiting {
            proposal.finish(Err(why.clone()));
        }
    }
}

impl ProposalQueueState {
    /// The time at which the waiting proposals are taken, if there are any.
    fn deadline(&self, now: Instant) -> Option<Instant> {
        if self.waiting.is_empty() {
            None
        } else if self.ended.is_some() || self.is_urgent {
            Some(now)
        } else if self.proposers > 0 {
            Some(self.pacer.next(self.proposers, now))
        } else {
            self.due
        }
    }

    fn drain(&mut self, now: Instant) -> Vec<QueuedProposal> {
        let mut bytes = 0;
        let fits = self
            .waiting
            .iter()
            .take_while(|p| {
                bytes += p.encoded.0.len();
                bytes <= MAX_ENTRY
            })
            .count();
        let taken: Vec<_> = self.waiting.drain(..fits).collect();
        self.is_urgent = self.waiting.iter().any(QueuedProposal::is_urgent);
        if self.waiting.is_empty() {
            self.due = None;
        }
        let proposers = taken.iter().filter(|p| p.answer.is_some()).count();
        self.proposers -= proposers;
        self.pacer.begin(proposers, now);
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group_commit::SIBLINGS;
    use evergate_model::GatewayId;
    use tokio::sync::Semaphore;

    /// Queues proposals whose proposers wait for them, or lazy ones.
    fn push(queue: &ProposalQueue, count: usize, eager: bool) {
        for _ in 0..count {
            push_commands(queue, Vec::new(), eager);
        }
    }

    fn push_commands(queue: &ProposalQueue, commands: Vec<Command>, eager: bool) {
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let answer = eager.then(|| oneshot::channel().0);
        let proposal =
            QueuedProposal::new(commands, FormatVersion::LATEST, answer, permit).unwrap();
        queue.push(proposal, Duration::from_secs(60)).unwrap();
    }

    /// A queue with one waiting proposer, from which such an entry was taken at `now`.
    fn after_entry(eager: usize, lazy: usize, now: Instant) -> ProposalQueue {
        let queue = ProposalQueue::new();
        push(&queue, eager, true);
        push(&queue, lazy, false);
        assert_eq!(queue.lock().drain(now).len(), eager + lazy);
        push(&queue, 1, true);
        queue
    }

    #[test]
    fn lazy_proposals_do_not_count_as_load() {
        let now = Instant::now();
        let queue = after_entry(SIBLINGS - 1, SIBLINGS, now);
        assert_eq!(queue.lock().deadline(now), Some(now));
    }

    #[test]
    fn an_assignment_does_not_wait_under_load() {
        let now = Instant::now();
        let queue = after_entry(SIBLINGS, 0, now);
        let assign = Command::AssignGateway {
            gateway: GatewayId(1),
            member: "m1".into(),
            incarnation: 1,
            expected_epoch: 0,
        };
        push_commands(&queue, vec![assign.clone()], false);
        assert!(queue.lock().deadline(now) > Some(now));
        push_commands(&queue, vec![assign], true);
        assert_eq!(queue.lock().deadline(now), Some(now));
    }

    #[test]
    fn an_entry_waits_under_load_unless_the_queue_is_closed() {
        let now = Instant::now();
        let queue = after_entry(SIBLINGS, 0, now);
        assert!(queue.lock().deadline(now) > Some(now));
        queue.end(ProposeError::Closed);
        assert_eq!(queue.lock().deadline(now), Some(now));
    }
}
