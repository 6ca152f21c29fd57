//! Commit before reply: proposes changes and handles their outcomes.

use super::{
    Worker,
    slot::{Committing, QueuedInput},
};
use crate::service::GatewayService;
use crate::{
    admission::counters::IkeDrop,
    children::{reservations, transport},
    log::LogFailed,
    service::mailbox::WorkerMessage,
};
use evergate_catalog::log;
use evergate_ike::{
    certificate::CertificateError,
    policy::Policy,
    record::{HalfOpenStep, Phase, Record},
    sa::{Assignment, Effect, NoAddress, SaCommand},
};
use evergate_model::SaId;
use evergate_state::{Command, Counters, Outcome, Refusal, SaKey};
use evergate_tasks::Task;
use futures::FutureExt;
use std::{net::IpAddr, sync::Arc, time::Duration};

/// Delay before an SA's timers run again after a change was refused.
const REST: Duration = Duration::from_secs(1);

/// Maximum number of Message ID updates per command.
const COUNTERS_AT_ONCE: usize = 4096;

/// A completed proposal or query.
pub(super) enum WorkerCompletion {
    /// New records of an SA.
    Put {
        sa: SaId,
        outcome: Result<Outcome, LogFailed>,
    },
    /// Message IDs.
    Counted {
        counters: Vec<Counters>,
        outcome: Result<Outcome, LogFailed>,
    },
    /// Records that are no longer needed.
    Removed { outcome: Result<Outcome, LogFailed> },
    /// Addresses for an SA.
    Leased {
        sa: SaId,
        outcome: Result<Outcome, LogFailed>,
    },
    /// A move of SAs to a sibling was decided, or its outcome is unknown.
    Moved {
        sas: Vec<SaId>,
        have_moved: Option<bool>,
    },
    /// An SA's query was answered without the log.
    Answered { sa: SaId, answer: QueuedInput },
    /// The work for which an SA waits has panicked.
    Panicked { sa: SaId },
}

/// Whether a change gives a peer an address that the rules for pools do not know yet. The peer's
/// tunnel must wait for the rules, or its first packets would be neither isolated nor masqueraded.
fn needs_rules(policy: &Policy, before: &Record, after: &Record) -> bool {
    let is_unknown = |a: &IpAddr| {
        let pool = policy.pool_of(*a);
        pool.is_none_or(|pool| pool.masquerade && policy.masquerades_by_gateway())
    };
    let is_new = |a: &IpAddr| !before.peer_vips().contains(a) && is_unknown(a);
    after.peer_vips().iter().any(is_new) && policy.has_pool_rules()
}

/// Makes a new SA confirm its Child SA, unless the peer soon deletes the older Child SA for the
/// same traffic. The older Child SA may be dead, and would get all packets until the peer sends on
/// the new one.
async fn confirm_child(service: Arc<GatewayService>, sa: SaId) {
    tokio::time::sleep(Duration::from_millis(500)).await;
    if service
        .parts
        .log
        .read(|state| state.sa(sa).is_some_and(|new| state.has_older_twin(new)))
    {
        service.workers.command(sa, SaCommand::ConfirmChild).await;
    }
}

impl Worker {
    /// Proposes new records and defers the effects until they commit.
    pub(super) fn commit(&mut self, id: SaId, mut records: Vec<Record>, effects: Vec<Effect>) {
        let failed = self.fails(id, &mut records);
        let records: Vec<Arc<Record>> = records.into_iter().map(Arc::new).collect();
        let command = match failed {
            true => Command::RemoveSas {
                gateway: self.service.gateway,
                epoch: self.service.epoch,
                sas: vec![id],
            },
            false => self.put(&records),
        };
        self.stop_overdue(id);
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        let skip = effects.iter().find_map(|effect| match effect {
            Effect::SkipSequenceNumbers { delta } => Some(*delta),
            _ => None,
        });
        let mut proposal = match skip {
            None => self.service.parts.log.propose(command),
            Some(delta) => {
                let service = Arc::clone(&self.service);
                let record = slot.sa.shared_record();
                let skip_first = async move {
                    for child in record.children() {
                        reservations::skip(&service, child.spi_in, delta).await;
                    }
                    service.parts.log.propose(command).await
                };
                skip_first.boxed()
            }
        };
        let policy = self.service.parts.policy.load();
        if records
            .first()
            .is_some_and(|new| needs_rules(&policy, slot.sa.record(), new))
        {
            let service = Arc::clone(&self.service);
            let after_rules = |outcome| async move {
                service.rules_are_current().await;
                outcome
            };
            proposal = proposal.then(after_rules).boxed();
        }
        slot.trace.phase("commit");
        let before = slot
            .sa
            .may_answer_beside(&records)
            .then(|| slot.sa.shared_record());
        slot.committing = Some(Box::new(Committing {
            records,
            effects,
            before,
        }));
        let put = move |outcome| WorkerCompletion::Put { sa: id, outcome };
        self.await_outcome(id, proposal.map(put).boxed());
    }

    /// Builds the command that writes these records. For an SA that stays half-open, the command
    /// contains only the change.
    fn put(&self, records: &[Arc<Record>]) -> Command {
        let epoch = self.service.epoch;
        let log = &self.service.parts.log;
        if let [after] = records
            && matches!(after.phase, Phase::HalfOpen(_))
            && let Some(before) = log.read(|state| state.sa(after.id).cloned())
            && let Some(step) = HalfOpenStep::between(&before, after)
        {
            let step = Box::new(step);
            return Command::AdvanceHalfOpen { epoch, step };
        }
        let records = records.to_vec();
        Command::PutSas { epoch, records }
    }

    /// Returns whether an SA is closing before its peer has authenticated. If so, the SA leaves the
    /// replicated state: a successor that does not know it cannot carry out the refused request.
    /// Locally the SA is kept and counted like a half-open SA, so that it can retransmit its
    /// response and failures count towards the limits.
    fn fails(&mut self, id: SaId, records: &mut [Record]) -> bool {
        let slot = self.slots.get_mut(&id);
        let Some(slot) = slot.filter(|slot| slot.is_half_open()) else {
            return false;
        };
        let [record] = records else {
            return false;
        };
        let Phase::Closed(closed) = &mut record.phase else {
            return false;
        };
        let until =
            self.service.parts.local.clock.now() + self.service.parts.admission.half_open.timeout();
        closed.expires_at = closed.expires_at.min(until);
        if let Some(permit) = &mut slot.permit {
            permit.fail();
        }
        true
    }

    /// Whether changes are waiting for the next tick.
    pub(super) fn has_changes(&self) -> bool {
        self.can_commit && !(self.dirty.is_empty() && self.forgotten.is_empty())
    }

    /// Proposes the changes accumulated since the last tick.
    pub(super) fn propose_changes(&mut self) {
        self.propose_counters();
        if !self.forgotten.is_empty() {
            let proposal = self.service.parts.log.propose(Command::RemoveSas {
                gateway: self.service.gateway,
                epoch: self.service.epoch,
                sas: std::mem::take(&mut self.forgotten),
            });
            self.pending.push(
                proposal
                    .map(|outcome| WorkerCompletion::Removed { outcome })
                    .boxed(),
            );
        }
    }

    /// Proposes the Message IDs that advanced.
    fn propose_counters(&mut self) {
        let mut counters = Vec::new();
        while counters.len() < COUNTERS_AT_ONCE
            && let Some(id) = self.dirty.pop_first()
        {
            let Some(slot) = self.slots.get_mut(&id).filter(|s| !s.sa.has_postponed()) else {
                continue;
            };
            let record = slot.sa.record();
            let next = (record.inbound.next, record.outbound.accounted());
            if next != slot.proposed {
                slot.proposed = next;
                counters.push(Counters {
                    sa: id,
                    inbound_next: next.0,
                    outbound_next: next.1,
                });
            }
        }
        if counters.is_empty() {
            return;
        }
        let proposal = self.service.parts.log.propose(Command::Counters {
            gateway: self.service.gateway,
            epoch: self.service.epoch,
            counters: counters.clone(),
        });
        self.pending.push(
            proposal
                .map(move |outcome| WorkerCompletion::Counted { counters, outcome })
                .boxed(),
        );
    }

    /// Handles a completed proposal or query.
    pub(super) fn done(&mut self, done: WorkerCompletion) {
        match done {
            WorkerCompletion::Put { sa, outcome } => match self.decided(outcome) {
                Some(Ok(outcome)) => {
                    self.applied(sa);
                    if let Outcome::Displaced(sas) = outcome {
                        self.displace(&sas);
                    }
                }
                Some(Err(refusal)) => self.refused(sa, &refusal),
                None => {}
            },
            WorkerCompletion::Counted { counters, outcome } => {
                if let Some(Ok(_)) = self.decided(outcome) {
                    for counted in counters {
                        if let Some(slot) = self.slots.get_mut(&counted.sa) {
                            slot.sa.outbound_committed(counted.outbound_next);
                            self.share(counted.sa);
                            self.reschedule(counted.sa);
                        }
                    }
                }
            }
            WorkerCompletion::Removed { outcome } => {
                if let Some(Err(refusal)) = self.decided(outcome) {
                    log!(ChangeRefused, "records could not be removed: {refusal}");
                }
            }
            WorkerCompletion::Panicked { sa } => self.drop_after_panic(sa),
            WorkerCompletion::Moved { sas, have_moved } => self.move_decided(&sas, have_moved),
            WorkerCompletion::Answered { sa, answer } => {
                if matches!(
                    answer,
                    QueuedInput::Revalidated(Err(CertificateError::Revoked))
                ) {
                    self.service
                        .parts
                        .admission
                        .drops
                        .count(IkeDrop::TicketRevoked);
                }
                self.feed(sa, answer);
            }
            WorkerCompletion::Leased { sa, outcome } => match self.decided(outcome) {
                Some(Ok(Outcome::Leased(addresses))) => {
                    let dhcp = self
                        .service
                        .parts
                        .log
                        .read(|state| state.dns_from_dhcp(&addresses));
                    let assigned = Assignment { addresses, dhcp };
                    self.feed(sa, QueuedInput::Addresses(Ok(assigned)))
                }
                Some(_) => self.feed(sa, QueuedInput::Addresses(Err(NoAddress))),
                None => {}
            },
        }
    }

    /// Returns the outcome, or `None` if it means that this process no longer serves the gateway.
    fn decided(&self, outcome: Result<Outcome, LogFailed>) -> Option<Result<Outcome, Refusal>> {
        match outcome {
            Ok(Outcome::Refused(refusal)) if refusal.is_loss() => self.service.go_passive(&refusal),
            Ok(Outcome::Refused(refusal)) => return Some(Err(refusal)),
            Ok(outcome) => return Some(Ok(outcome)),
            // Timeouts and failures are inconclusive: the change may be in the log.
            Err(failed) => self.service.go_passive(&failed),
        }
        None
    }

    /// Adopts a committed change and performs its effects.
    fn applied(&mut self, id: SaId) {
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        let Some(Committing {
            records,
            mut effects,
            before,
        }) = slot.committing.take().map(|c| *c)
        else {
            return;
        };
        let mut records = records.into_iter();
        if let Some(mut own) = records.next() {
            own.offered_children()
                .for_each(|spi| self.service.parts.plane.announce_spi(spi));
            slot.proposed = (own.inbound.next, own.outbound.accounted());
            transport::claim(&*self.service.parts.plane, &own);
            slot.ended = matches!(own.phase, Phase::Closed(_)).then(|| slot.sa.shared_record());
            // Requests may have been answered while the commit waited for a quorum.
            if before.is_some_and(|before| slot.sa.reconcile(&before, &mut own, &mut effects)) {
                self.dirty.insert(id);
            }
            slot.sa.adopt(own);
        }
        if matches!(slot.sa.record().phase, Phase::Established(_))
            && slot.permit.take().is_some()
            && self
                .service
                .parts
                .log
                .read(|state| state.has_older_twin(slot.sa.record()))
        {
            Task::contained("child-confirmation")
                .spawn(confirm_child(Arc::clone(&self.service), id));
        }
        let mut new = Vec::new();
        for created in records {
            let id = created.id;
            new.push(id);
            self.admit(Arc::unwrap_or_clone(created));
            self.share(id);
        }
        self.share(id);
        self.perform(id, effects);
        let ended = self.slots.get_mut(&id).and_then(|slot| slot.ended.take());
        if let Some(Phase::Established(ended)) = ended.as_ref().map(|record| &record.phase)
            && let Some(oldest) = self.tombstones.add(&ended.remote_id, id)
        {
            self.forget(oldest);
        }
        // Eviction skips an SA that is committing.
        let permit = self.slots.get(&id).and_then(|slot| slot.permit.as_ref());
        if permit.is_some_and(|permit| permit.is_evicted()) {
            self.evict(id);
        }
        self.resume_inputs(id);
        // Commands that the old SA has passed on were issued before any command that names the new
        // SA.
        for id in new {
            self.feed_early(id);
        }
    }

    /// Shares the record's allocation with the replicated state.
    fn share(&mut self, id: SaId) {
        let replicated = self.service.parts.log.read(|state| state.sa(id).cloned());
        if let Some((slot, replicated)) = self.slots.get_mut(&id).zip(replicated) {
            slot.sa.share(&replicated);
        }
    }

    /// Discards a refused change and its effects, leaving the SA as it was.
    fn refused(&mut self, id: SaId, refusal: &Refusal) {
        let rest_until = self.service.parts.local.clock.now() + REST;
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        // The change belongs to a record that was overwritten when a rekey was rolled back.
        if matches!(refusal, Refusal::StaleRevision { sa, given, .. }
            if *sa == id && *given <= slot.sa.record().revision)
        {
            return;
        }
        slot.committing = None;
        // These refusals are expected: only the order of the log can decide them.
        let expected = match refusal {
            Refusal::NotUnique(kept) => Some(QueuedInput::NotUnique(*kept)),
            Refusal::TicketSpent(_) => Some(QueuedInput::TicketSpent),
            _ => None,
        };
        if let Some(input) = expected {
            self.feed(id, input);
            return self.resume_inputs(id);
        }
        let record = slot.sa.record();
        log!(ChangeRefused, sa = %id, connection = record.connection, peer = %record.path.remote, "the replicated state refused a change: {refusal}");
        slot.not_before = rest_until;
        // A new SA that was never committed or announced is dropped with its first record.
        if self.service.parts.log.read(|state| state.sa(id).is_none()) {
            return self.remove(id);
        }
        self.resume_inputs(id);
    }

    /// Notifies SAs, through their workers, that their peer has authenticated again.
    fn displace(&self, sas: &[SaId]) {
        for &sa in sas {
            let deadline = self
                .service
                .parts
                .log
                .read(|state| state.ending(SaKey::Ike(sa)));
            let (Some(deadline), Some(worker)) = (deadline, self.service.workers.of(sa)) else {
                continue;
            };
            let worker = worker.clone();
            let message = WorkerMessage::Command {
                sa,
                command: SaCommand::End(deadline),
                watcher: None,
                reply: None,
            };
            Task::contained("sa-command").spawn(async move { worker.send(message).await });
        }
    }

    /// Gives an SA its queued inputs, until it has to wait again.
    pub(super) fn resume_inputs(&mut self, id: SaId) {
        while !self.waits(id)
            && let Some(queued) = self.slots.get_mut(&id).and_then(|slot| slot.dequeue())
        {
            self.step(id, queued.input.as_input());
            self.note_request(id, queued.request);
        }
        self.note_request(id, None);
        self.reschedule(id);
    }
}
