//! Creation of IKE SAs, as responder and as initiator.

use super::{
    Worker,
    commit::WorkerCompletion,
    slot::{Committing, QueuedInput, SaSlot},
};
use crate::{
    admission::counters::IkeDrop, events::OutcomeWatcher, initiator::initiation::doubted_peers,
    operations::is_usable, service::mailbox::NewSa,
};
use evergate_catalog::log;
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::Policy,
    record::{AnyPhase, Established, Phase, Record},
    sa::{Displaced, Effect, Env, Failure, IkeSa, SaCommand, initiate},
};
use evergate_model::SaId;
use evergate_state::{Command, State};
use futures::FutureExt;
use std::{net::IpAddr, sync::Arc, time::Instant};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

impl Worker {
    /// Adds a half-open SA. Like any other response, the IKE_SA_INIT response waits for the commit:
    /// a peer that sends IKE_AUTH at once must find the SA even if this process dies in between.
    /// This adds a short delay but no writes, as concurrent proposals are batched.
    pub(super) fn add_half_open(&mut self, new_sa: NewSa) {
        let NewSa {
            record,
            turn,
            permit,
            claim,
            trace,
        } = new_sa;
        if permit.is_evicted() {
            return self
                .service
                .parts
                .admission
                .drops
                .count(IkeDrop::HalfOpenLimit);
        }
        // The SPI was chosen without a collision check. On a collision, the peer starts over.
        if !self.spis.admit(record.id) {
            return;
        }
        let ends = record.path.ends();
        let record = Arc::new(record);
        let response = record.inbound.response(0).cloned();
        let datagrams = response.into_iter().flatten();
        let effects = datagrams.map(|datagram| Effect::Send { datagram, ends });
        let mut slot = SaSlot::new(IkeSa::created(
            Arc::clone(&record),
            self.service.parts.local.clock.now(),
        ));
        slot.permit = Some(Box::new(permit));
        slot.claim = Some(claim);
        slot.trace = trace;
        self.propose_new(slot, record, effects.collect(), Some(turn));
    }

    /// Evicts an SA, unless its peer has authenticated in the meantime.
    pub(super) fn evict(&mut self, id: SaId) {
        let slot = self.slots.get(&id);
        if slot.is_some_and(|slot| slot.is_unauthenticated() && slot.committing.is_none()) {
            self.service
                .parts
                .admission
                .drops
                .count(IkeDrop::HalfOpenLimit);
            self.forget(id);
        }
    }

    /// Adds a new SA and proposes its first record. The `turn` ends with the commit.
    fn propose_new(
        &mut self,
        mut slot: SaSlot,
        record: Arc<Record>,
        effects: Vec<Effect>,
        turn: Option<OwnedSemaphorePermit>,
    ) {
        let id = record.id;
        let records = vec![record];
        let proposal = self.service.parts.log.propose(Command::PutSas {
            epoch: self.service.epoch,
            records: records.clone(),
        });
        slot.trace.phase("commit");
        slot.committing = Some(Box::new(Committing {
            records,
            effects,
            before: None,
        }));
        self.insert(id, slot);
        let put = move |outcome| {
            drop(turn);
            WorkerCompletion::Put { sa: id, outcome }
        };
        self.await_outcome(id, proposal.map(put).boxed());
    }

    /// The IKE SA that we are already setting up for a connection, with the peer at one of these
    /// addresses; for an operator also one that has just come up. A reauthentication does not
    /// count: it has a purpose of its own.
    fn joinable(
        &self,
        connection: &str,
        pairs: &[(IpAddr, IpAddr)],
        is_operator: bool,
    ) -> Option<Arc<Record>> {
        let fits = |r: &Record| {
            r.connection == connection
                && (is_attempt(r, None) || (is_operator && is_usable(r)))
                && r.succeeds.is_none()
                && pairs.iter().any(|(_, peer)| *peer == r.path.remote.ip())
        };
        let fits = |slot: &&SaSlot| fits(slot.sa.record());
        let found = match is_operator {
            true => self.slots.values().map(|slot| &**slot).find(fits),
            false => self.attempts_of(connection).find(fits),
        };
        found.map(|slot| slot.sa.shared_record())
    }

    /// The SAs that we began to set up for a connection.
    fn attempts_of(&self, connection: &str) -> impl Iterator<Item = &SaSlot> {
        let [first, last] = [0, u64::MAX].map(|id| (connection.to_owned(), SaId(id)));
        let all = self.attempts.range(first..=last);
        all.filter_map(|(_, id)| self.slots.get(id).map(|slot| &**slot))
    }

    /// Makes an existing IKE SA bring up a child, and returns the IKE SA's ID.
    fn join(
        &mut self,
        record: &Record,
        child: &str,
        watcher: Option<OutcomeWatcher>,
    ) -> Result<SaId, Failure> {
        // An operator need not wait for the next retransmission of an unanswered first message.
        let hurries = watcher.is_some() && matches!(record.phase, Phase::InitSent(_));
        if watcher.is_some_and(|watcher| !self.service.parts.events.watch(record.id, watcher)) {
            return Err(Failure::Command("too many commands are queued for this SA"));
        }
        if hurries || record.phase.first_child() != Some(child) {
            let command = SaCommand::CreateChild(child.to_owned());
            self.feed(record.id, QueuedInput::Command(command));
        }
        Ok(record.id)
    }

    /// Initiates an IKE SA, or joins the attempt that is under way. The first message is committed
    /// before it is sent.
    pub(super) fn initiate(
        &mut self,
        connection: &str,
        child: &str,
        pairs: &[(IpAddr, IpAddr)],
        watcher: Option<OutcomeWatcher>,
        reply: oneshot::Sender<Result<SaId, Failure>>,
    ) {
        if let Some(record) = self.joinable(connection, pairs, watcher.is_some()) {
            let _ = reply.send(self.join(&record, child, watcher));
            return;
        }
        let service = Arc::clone(&self.service);
        let policy = service.parts.policy.load_full();
        let addresses = service.outer_addresses(&policy);
        let local = pairs.first().map(|(local, _)| *local);
        let alone = self.is_alone(&policy, connection, local, None);
        let mut env = Env {
            now: service.parts.local.clock.now(),
            ivs: &service.ivs,
            qcd_secret: None,
            policy: &policy,
            rng: &mut self.rng,
            spis: &mut self.spis,
            nat_port: service.parts.local.ports.nat,
            addresses: &addresses,
            tickets: &*service,
            taken: &|_| false, // nobody asks before there is a Child SA
        };
        let began = Instant::now();
        let started = initiate(
            connection,
            child,
            pairs,
            service.parts.local.ports.ike,
            service.gateway,
            alone,
            &mut env,
        );
        let failures = &service.parts.events.failures.connections;
        let record = match started {
            Ok(record) => Arc::new(record),
            Err(failure) => {
                if failures.is_news(connection, "initiate-failed", &failure) {
                    log!(
                        InitiateFailed,
                        connection,
                        child,
                        "cannot initiate: {failure}"
                    );
                }
                let _ = reply.send(Err(failure));
                return;
            }
        };
        let id = record.id;
        let peer = record.path.remote;
        if failures.attempt(connection, watcher.is_some()) {
            log!(InitiationRetried, sa = %id, connection, child, %peer, "initiating again after a failure");
        } else {
            log!(Initiating, sa = %id, connection, child, %peer, "initiating an IKE SA");
        }
        let mut slot = SaSlot::new(IkeSa::created(Arc::clone(&record), env.now));
        slot.is_substitute = watcher.is_none() && !doubted_peers(&service, connection).is_empty();
        slot.trace =
            service
                .parts
                .events
                .sampler
                .begin((id, record.role), record.path.remote, began);
        if let Some(watcher) = watcher {
            service.parts.events.watch(id, watcher);
        }
        // Once the record is committed, the SA's own timer sends the message.
        self.propose_new(slot, record, Vec::new(), None);
        let _ = reply.send(Ok(id));
    }
}

impl Worker {
    /// Rechecks that an SA about to send INITIAL_CONTACT is still the only one, because the peer
    /// then silently drops all others (RFC 7296 §2.4).
    pub(super) fn recheck_initial_contact(&mut self, id: SaId) {
        let Some(slot) = self.slots.get(&id) else {
            return;
        };
        if !slot.sa.may_send_initial_contact() {
            return;
        }
        let record = slot.sa.record();
        let policy = self.service.parts.policy.load();
        let local = Some(record.path.local.ip());
        if !self.is_alone(&policy, &record.connection, local, Some(id))
            && let Some(slot) = self.slots.get_mut(&id)
        {
            slot.sa.suppress_initial_contact();
        }
    }

    /// Whether our unanswered IKE_SA_INIT is no longer wanted: the policy no longer names the peer
    /// that it calls, or its child is up. A retransmission might be answered, and give the site a
    /// second tunnel.
    pub(super) fn is_needless_attempt(&self, id: SaId) -> bool {
        let Some(slot) = self.slots.get(&id) else {
            return false;
        };
        let attempt = slot.sa.record();
        let (Phase::InitSent(sent), None) = (&attempt.phase, &attempt.succeeds) else {
            return false;
        };
        let called = attempt.path.remote.ip();
        let policy = self.service.parts.policy.load();
        let is_named = policy.connection(&attempt.connection).is_some_and(|c| {
            !c.disabled && (c.covers_remote(called) || attempt.redirect.trail.is_some())
        });
        let is_called = |address: IpAddr| {
            let mut others = sent.others.iter().chain(&sent.silent);
            called == address || others.any(|(_, remote)| *remote == address)
        };
        let serves = |record: &Record, sa: &Established| {
            let is_peers_own = !sa.initiated && sa.authenticated >= attempt.created;
            let has_recovered = slot.is_substitute && !self.service.initiator.doubts(record.id);
            (has_recovered || (is_peers_own && is_called(record.path.remote.ip())))
                && sa.children.iter().any(|child| child.name == sent.child)
        };
        !is_named
            || self.service.parts.log.read(|state| {
                let mut usable = state.sas_for(&attempt.connection).filter(|r| is_usable(r));
                usable.any(|r| r.phase.established().is_some_and(|sa| serves(r, sa)))
            })
    }

    /// The command that ends an attempt without a word to the peer.
    pub(super) fn silent_end(&self) -> SaCommand {
        let now = self.service.parts.local.clock.now();
        SaCommand::End(Displaced::Forgotten.deadline(now))
    }

    /// Whether no IKE SA with a connection's peer exists or is being set up, other than `own`.
    fn is_alone(
        &self,
        policy: &Policy,
        connection: &str,
        local: Option<IpAddr>,
        own: Option<SaId>,
    ) -> bool {
        // All attempts of a connection come to this worker.
        let mut here = self.attempts_of(connection);
        let attempted = here.any(|slot| is_attempt(slot.sa.record(), own));
        !attempted
            && self.service.parts.log.read(|state| {
                is_alone(state, policy, connection, local)
                    && !is_tried_by_others(state, policy, connection, own)
            })
    }
}

/// Whether we are setting up this SA.
pub(super) fn is_attempt(record: &Record, own: Option<SaId>) -> bool {
    let begun = matches!(
        record.phase,
        Phase::InitSent(_) | Phase::Intermediate(_) | Phase::AuthSent(_)
    );
    begun && Some(record.id) != own
}

/// Whether another connection to the same peer is being set up. Most peers have one connection, and
/// then nothing is searched.
fn is_tried_by_others(state: &State, policy: &Policy, connection: &str, own: Option<SaId>) -> bool {
    let Some(this) = policy.connection(connection) else {
        return false;
    };
    let same = policy.connections.with_remote_id(&this.remote_id);
    let same = same.filter(|c| c.name != connection && c.local_id == this.local_id);
    let mut attempts = same.flat_map(|c| state.sas_for(&c.name));
    attempts.any(|record| is_attempt(record, own))
}

/// Whether no IKE SA exists with a connection's peer, as far as its identity is known before
/// authentication. If so, the peer may discard any IKE SA that it still has (RFC 7296 §2.4).
fn is_alone(state: &State, policy: &Policy, connection: &str, local: Option<IpAddr>) -> bool {
    let Some(connection) = policy.connection(connection) else {
        return false;
    };
    let ours = connection.local_id.clone().or(local.map(Identity::Address));
    match (ours, &connection.remote_id) {
        (Some(ours), IdPattern::Exact(theirs)) => state.between(&ours, theirs).next().is_none(),
        _ => false,
    }
}
