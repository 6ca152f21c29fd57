//! Workers. Each owns a set of IKE SAs and processes their inputs sequentially.
//!
//! An input goes to the SA's state machine. If the step changes the record, the change is proposed
//! and the SA's effects and further inputs wait until it is applied; other SAs of the worker go on
//! meanwhile. Nothing here waits inline.

mod commit;
mod early;
mod effects;
mod init;
mod logins;
mod moves;
mod panics;
mod questions;
mod resume;
mod roam;
mod silent;
mod slot;
mod spis;
#[cfg(test)]
mod tests;
mod timers;
mod tombstones;
mod waiting;

use crate::{
    admission::{counters::IkeDrop, half_open::Permit},
    children::{self, transport},
    clock::SystemEntropy,
    service::{
        GatewayService,
        mailbox::{UnresponsivePeer, WorkerMessage, worker_of},
    },
};
use commit::WorkerCompletion;
use early::EarlyMessages;
use evergate_catalog::log;
use evergate_ike::{
    record::{Phase, Record},
    sa::{Env, IkeSa, Input, RecordChange, Timer},
};
use evergate_model::{Endpoints, SaId, UnixMillis};
use evergate_tasks::Task;
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use resume::Inherited;
use slot::{QueuedInput, SaSlot};
use spis::Spis;
use std::{
    collections::{BTreeSet, HashMap},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use timers::Timers;
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;
use tombstones::Tombstones;

/// Interval at which the Message IDs of exchanges that change nothing else are proposed.
const TICK: Duration = Duration::from_millis(20);

/// Maximum number of timers fired before other work gets a turn.
const TIMERS_AT_ONCE: usize = 64;

evergate_catalog::limits! {
    /// Wait for commits at shutdown. Shutdown must finish.
    const DRAIN: Duration = Duration::from_secs(3);
}

/// One worker.
pub(crate) struct Worker {
    service: Arc<GatewayService>,
    // Boxed because the table moves its entries when it grows.
    slots: HashMap<SaId, Box<SaSlot>>,
    /// The SAs that we began to set up, by connection. Some are established by now.
    attempts: BTreeSet<(String, SaId)>,
    /// The SAs whose peers were found silent, each with the time of the unanswered request.
    silent: HashMap<SaId, UnixMillis>,
    timers: Timers,
    tombstones: Tombstones,
    /// SAs whose Message IDs advanced without any other change.
    dirty: BTreeSet<SaId>,
    /// SAs whose records are to be removed.
    forgotten: Vec<SaId>,
    pending: FuturesUnordered<BoxFuture<'static, WorkerCompletion>>,
    spis: Spis,
    early: EarlyMessages,
    rng: SystemEntropy,
    index: usize,
    /// Remaining work for the SAs that this worker has taken over.
    inherited: Inherited,
    /// Whether the log accepts changes, according to the last notification to this worker.
    can_commit: bool,
}

impl Worker {
    /// Runs until cancelled, or until the gateway is lost.
    pub(crate) async fn run(
        mut self,
        mut inbox: mpsc::Receiver<WorkerMessage>,
        stop: CancellationToken,
    ) {
        let service = Arc::clone(&self.service);
        let mut can_commit = service.parts.process.can_commit();
        self.can_commit = *can_commit.borrow_and_update();
        self.finish_resuming();
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The host, or its addresses, may have changed since the predecessor last checked.
        self.roam_all();
        loop {
            service.workers.note_turn(self.index);
            let wake = self
                .timers
                .next()
                .map(|at| service.parts.local.clock.instant_of(at));
            tokio::select! {
                () = service.passive.cancelled() => return self.abandon(),
                () = stop.cancelled() => break,
                Some(done) = self.pending.next(), if !self.pending.is_empty() => {
                    self.contained(done.sa(), |worker| worker.done(done));
                }
                Ok(()) = can_commit.changed() => {
                    let now = *can_commit.borrow_and_update();
                    self.set_can_commit(now);
                }
                _ = tick.tick(), if self.has_changes() => self.propose_changes(),
                () = sleep_until(wake.unwrap_or_else(Instant::now).into()), if wake.is_some() => self.fire(),
                message = inbox.recv() => match message {
                    Some(message) => self.contained(message.sa(), |worker| worker.handle(message)),
                    None => break,
                },
            }
        }
        self.end_arrivals();
        self.drain().await;
        // Notify command watchers that no outcome will come from this process.
        for sa in self.slots.keys() {
            service.parts.events.unwatch(*sa);
        }
        // Later senders find the queue closed.
        inbox.close();
        while let Ok(message) = inbox.try_recv() {
            service.pass_on(message);
        }
    }

    /// Proposes outstanding changes and waits for all pending proposals.
    async fn drain(&mut self) {
        self.propose_changes();
        let all = async {
            while let Some(done) = self.pending.next().await {
                if self.service.passive.is_cancelled() {
                    return;
                }
                self.contained(done.sa(), |worker| worker.done(done));
                self.propose_changes();
            }
        };
        if timeout(DRAIN, all).await.is_err() {
            log!(
                CommitsUnfinished,
                worker = self.index,
                "a worker stopped before its last changes were committed"
            );
        }
    }

    /// Removes the SAs from the data plane without sending anything, as another process may serve
    /// them now.
    fn abandon(mut self) {
        self.end_arrivals();
        for slot in self.slots.into_values() {
            let record = slot.sa.record();
            children::uninstall(&self.service, record);
            self.service.parts.events.unwatch(record.id);
        }
    }

    fn handle(&mut self, message: WorkerMessage) {
        self.take_arrivals();
        if let WorkerMessage::Datagram { sa, .. } | WorkerMessage::Command { sa, .. } = &message {
            self.look_for(*sa);
        }
        match message {
            WorkerMessage::Datagram { sa, bytes, ends } => self.datagram(sa, bytes, ends),
            WorkerMessage::NewSa(new_sa) => self.add_half_open(*new_sa),
            WorkerMessage::Initiate {
                connection,
                child,
                pairs,
                watcher,
                reply,
            } => self.initiate(&connection, &child, &pairs, watcher, reply),
            WorkerMessage::Command {
                sa,
                command,
                watcher,
                reply,
            } => {
                let sa = match watcher {
                    Some(_) => self.in_place_of(sa),
                    None => sa,
                };
                let is_there = self.slots.contains_key(&sa);
                let watched = |watcher| self.service.parts.events.watch(sa, watcher);
                // After a rekey, the state may show the new IKE SA before this worker has it.
                let known = (is_there || self.spis.is_coming(sa)) && watcher.is_none_or(watched);
                if let Some(reply) = reply {
                    let _ = reply.send(known);
                }
                if known && is_there {
                    self.feed(sa, QueuedInput::Command(command));
                } else if known && self.early.put(sa, QueuedInput::Command(command)) {
                    self.service.parts.admission.drops.count(IkeDrop::SaBusy);
                }
            }
            WorkerMessage::Admit(record) => {
                let id = record.id;
                self.admit(*record);
                self.feed_early(id);
            }
            WorkerMessage::Release {
                sas,
                reply,
                verdict,
            } => drop(reply.send(self.release(&sas, verdict))),
            WorkerMessage::Wake => {}
            WorkerMessage::Evict(sa) => self.evict(sa),
            WorkerMessage::PolicyChanged(connections) => self.follow_policy(connections.as_deref()),
            WorkerMessage::CheckLiveness(sa) => self.check_liveness(sa),
            WorkerMessage::Unresponsive(reply) => drop(reply.send(self.unresponsive())),
            WorkerMessage::Contacts(sas, reply) => {
                let contact = |sa| Some((sa, self.slots.get(&sa)?.sa.contact()));
                let _ = reply.send(sas.into_iter().filter_map(contact).collect());
            }
            WorkerMessage::Probe(sa) => self.probe(sa),
            WorkerMessage::Silent { sa, relieved } => self.go_around(sa, &relieved),
            WorkerMessage::NetworkChanged => self.roam_all(),
            WorkerMessage::EspFrom {
                sa,
                remote,
                transport,
            } => self.feed(sa, QueuedInput::EspFrom(remote, transport)),
            WorkerMessage::Connected { local, remote } => self.connected(local, remote),
        }
    }

    /// Updates the timers and addresses of the SAs of these connections, or else of all SAs.
    fn follow_policy(&mut self, connections: Option<&BTreeSet<String>>) {
        // An SA that the state does not have yet gets its timer when its record is committed.
        let mut meant: Vec<SaId> = match connections {
            Some(names) => self.service.parts.log.read(|state| {
                let records = names.iter().flat_map(|name| state.sas_for(name));
                records.map(|record| record.id).collect()
            }),
            None => self.slots.keys().copied().collect(),
        };
        meant.retain(|sa| self.slots.contains_key(sa));
        for &sa in &meant {
            self.reschedule(sa);
            if self.is_needless_attempt(sa) {
                self.feed(sa, QueuedInput::Command(self.silent_end()));
            }
        }
        self.roam_some(meant);
    }

    /// The IKE SA that carries out an operator's command, and so reports its outcome: a rekey may
    /// have replaced the SA that the operator named.
    fn in_place_of(&self, sa: SaId) -> SaId {
        let record = self.slots.get(&sa).map(|slot| slot.sa.record());
        let by = record.and_then(Record::replaced_by);
        by.filter(|by| self.slots.contains_key(by)).unwrap_or(sa)
    }

    /// Schedules a liveness check, unless an IKE message has arrived from the peer.
    fn check_liveness(&mut self, sa: SaId) {
        let now = self.service.parts.local.clock.now();
        if let Some(slot) = self.slots.get_mut(&sa) {
            slot.sa.check_liveness_if_silent(now);
            self.reschedule(sa);
        }
    }

    fn probe(&mut self, sa: SaId) {
        if !self.waits(sa)
            && let Some(slot) = self.slots.get_mut(&sa)
        {
            let path = slot.sa.record().path;
            let ends = Endpoints {
                local: path.local,
                remote: path.remote,
                transport: path.transport,
            };
            for datagram in slot.sa.probe() {
                self.service.send_message(ends, &datagram);
            }
            self.reschedule(sa);
        }
    }

    /// The SAs whose peers answer no request, and send no ESP either.
    fn unresponsive(&mut self) -> Vec<UnresponsivePeer> {
        let service = &self.service;
        let now = self.service.parts.local.clock.now();
        let found = self.slots.values_mut().filter_map(|slot| {
            slot.sa.unresponsive_since(now)?;
            if let Some(at) = effects::last_inbound(service, slot.sa.record()) {
                slot.sa.heard(at);
            }
            Some(UnresponsivePeer {
                silence: now.since(slot.sa.unresponsive_since(now)?),
                record: slot.sa.shared_record(),
            })
        });
        found.collect()
    }

    /// Notifies an SA that its TCP connection is up again.
    fn connected(&mut self, local: SocketAddr, remote: SocketAddr) {
        let has = |slot: &SaSlot| {
            let path = slot.sa.record().path;
            path.transport.is_tcp() && (path.local, path.remote) == (local, remote)
        };
        let ids = self.slots.iter().filter(|(_, slot)| has(slot));
        for id in ids.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.feed(id, QueuedInput::Connected(local, remote));
        }
    }

    fn datagram(&mut self, sa: SaId, bytes: Vec<u8>, ends: Endpoints) {
        let Some(slot) = self.slots.get(&sa) else {
            return self.unknown_sa(sa, bytes, ends);
        };
        // An unauthenticated initiator may have no keys and can send anything.
        let hears = |permit: &Permit| permit.allows_message(Instant::now());
        if !slot.permit.as_deref().is_none_or(hears) {
            return self.service.parts.admission.drops.count(IkeDrop::SaBusy);
        }
        let logins = &self.service.parts.events.failures.logins;
        logins.received(slot.sa.record(), &bytes);
        self.feed(sa, QueuedInput::Datagram { bytes, ends });
    }

    /// Handles a message for an IKE SA that does not exist, or not yet.
    fn unknown_sa(&mut self, sa: SaId, bytes: Vec<u8>, ends: Endpoints) {
        if self.has_left(sa) {
            let message = moves::as_received(bytes, ends);
            return self.service.parts.plane.feed(vec![message]);
        }
        if self.spis.is_coming(sa) {
            if self.early.put(sa, QueuedInput::Datagram { bytes, ends }) {
                self.service.parts.admission.drops.count(IkeDrop::SaBusy);
            }
            return;
        }
        let reason = self.service.unknown_ike_spi(&bytes, ends);
        self.service.parts.admission.dropped(
            reason,
            ends.local,
            ends.remote,
            &format_args!("no IKE SA has the SPI {sa}"),
        );
    }

    /// Gives an SA an input, now or when it can be committed.
    fn feed(&mut self, id: SaId, input: QueuedInput) {
        if self.waits(id) {
            self.defer(id, input);
        } else {
            let now = self.service.parts.local.clock.now();
            let request = self
                .slots
                .get(&id)
                .and_then(|slot| slot.wait_of(&input, now));
            self.step(id, input.as_input());
            self.note_request(id, request);
        }
    }

    fn step(&mut self, id: SaId, input: Input<'_>) {
        self.recheck_initial_contact(id);
        let input = match input {
            Input::Timeout if self.is_needless_attempt(id) => Input::Command(self.silent_end()),
            other => other,
        };
        let step = self.with_env(id, |slot, env| {
            slot.trace.phase("process");
            let is_datagram = matches!(input, Input::Datagram { .. });
            panics::contained_step(is_datagram, || slot.sa.step(input, env))
        });
        let Some(step) = step.flatten() else {
            return self.reschedule(id);
        };
        match step.change {
            RecordChange::None => self.perform(id, step.effects),
            RecordChange::Lazy(record) => {
                self.adopt_lazily(id, *record);
                self.perform(id, step.effects);
            }
            RecordChange::Barrier(records) => self.commit(id, records, step.effects),
        }
        self.reschedule(id);
    }

    /// Adopts a record whose Message IDs are replicated with a later batch.
    fn adopt_lazily(&mut self, id: SaId, record: Record) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.sa.adopt(record);
            self.dirty.insert(id);
        }
    }

    /// Calls `step` with an SA, if it exists, and with the environment of its state machine.
    fn with_env<T>(
        &mut self,
        id: SaId,
        step: impl FnOnce(&mut SaSlot, &mut Env<'_>) -> T,
    ) -> Option<T> {
        let service = Arc::clone(&self.service);
        let policy = service.parts.policy.load_full();
        let addresses = service.outer_addresses(&policy);
        let taken = |address| (service.parts.taken)(&service, &policy, address);
        let slot = self.slots.get_mut(&id)?;
        let mut env = Env {
            now: service.parts.local.clock.now(),
            ivs: &service.ivs,
            qcd_secret: service.qcd_secret.as_ref(),
            policy: &policy,
            rng: &mut self.rng,
            spis: &mut self.spis,
            nat_port: service.parts.local.ports.nat,
            addresses: &addresses,
            tickets: &*service,
            taken: &taken,
        };
        Some(step(slot, &mut env))
    }

    /// Fires the timers that are due.
    fn fire(&mut self) {
        for _ in 0..TIMERS_AT_ONCE {
            let now = self.service.parts.local.clock.now();
            let Some(id) = self.timers.pop(now) else {
                return;
            };
            self.contained(Some(id), |worker| worker.fire_timer(id, now));
        }
    }

    fn fire_timer(&mut self, id: SaId, now: UnixMillis) {
        if self.waits(id) {
            return self.fire_waiting(id);
        }
        let policy = self.service.parts.policy.load();
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        // Inbound ESP affects whether the peer is probed or declared dead.
        if let Some((_, Timer::Liveness | Timer::Retransmit)) = slot.sa.next_timeout(&policy)
            && let Some(at) = effects::last_inbound(&self.service, slot.sa.record())
        {
            slot.sa.heard(at);
        }
        let last_packets = |spi_in| self.service.parts.plane.last_packets(spi_in);
        slot.sa
            .note_used_children(|spi| last_packets(spi).and_then(|l| l.inbound).is_some());
        let due = slot
            .sa
            .next_timeout(&policy)
            .is_some_and(|(at, _)| at <= now);
        drop(policy);
        if due {
            if slot.sa.retransmits_by(now) {
                slot.sa.set_hearing(self.service.hearing());
            }
            self.step(id, Input::Timeout);
        } else {
            self.reschedule(id);
        }
    }

    /// Sets an SA's timer to its next timeout.
    fn reschedule(&mut self, id: SaId) {
        self.end_silence(id);
        let at = self.slots.get(&id).and_then(|slot| {
            let is_unheard = slot.sa.is_unheard();
            // A peer that was found silent may be doubted for that reason too.
            if slot.sa.was_spared() && (is_unheard || !self.silent.contains_key(&id)) {
                self.service.initiator.set_doubtful(id, is_unheard);
            }
            if self.waits(id) {
                return self.waiting_timeout(slot);
            }
            let (at, _) = slot.sa.next_timeout(&self.service.parts.policy.load())?;
            Some(at.max(slot.not_before))
        });
        self.timers.set(id, at);
    }

    /// Adds an SA that a step has created.
    fn admit(&mut self, record: Record) {
        let id = record.id;
        let own = worker_of(id, self.service.workers.count()) == self.index;
        if !own {
            // The SA's SPI was chosen with a different number of workers.
            if let Some(worker) = self.service.workers.of(id) {
                let worker = worker.clone();
                Task::contained("sa-admission").spawn(async move {
                    worker.send(WorkerMessage::Admit(Box::new(record))).await
                });
            }
            return;
        }
        let now = self.service.parts.local.clock.now();
        // A reauthentication or a redirect begins a handshake; a rekey needs none.
        let begins =
            matches!(record.phase, Phase::InitSent(_)).then_some((record.role, record.path.remote));
        let mut slot = SaSlot::new(IkeSa::created(record, now));
        if let Some((role, peer)) = begins {
            slot.trace = self
                .service
                .parts
                .events
                .sampler
                .begin((id, role), peer, Instant::now());
        }
        self.insert(id, slot);
    }

    /// Passes a new SA the inputs that arrived before the SA existed.
    fn feed_early(&mut self, id: SaId) {
        for message in self.early.take(id) {
            self.feed(id, message);
        }
    }

    fn insert(&mut self, id: SaId, mut slot: SaSlot) {
        slot.sa.set_cpus(self.service.parts.plane.cpus());
        let record = slot.sa.record();
        transport::claim(&*self.service.parts.plane, record);
        if init::is_attempt(record, None) {
            self.attempts.insert((record.connection.clone(), id));
        }
        // Half-open SAs inherited from a predecessor count too.
        if slot.is_half_open() && slot.permit.is_none() {
            let first = (record.path.remote, record.remote_spi);
            let half_open = &self.service.parts.admission.half_open;
            let permit = half_open.permit(first.0, self.service.evictor(id));
            slot.permit = Some(Box::new(permit));
            slot.claim = self.service.inits.claim(first, id);
        }
        self.slots.insert(id, Box::new(slot));
        self.reschedule(id);
    }

    /// Forgets an SA.
    fn remove(&mut self, id: SaId) {
        self.timers.set(id, None);
        self.dirty.remove(&id);
        self.silent.remove(&id);
        self.tombstones.remove(id);
        self.spis.gone(id);
        self.service.initiator.set_doubtful(id, false);
        self.service.parts.plane.release_claim(id.0);
        if let Some(slot) = self.slots.remove(&id) {
            let connection = slot.sa.record().connection.clone();
            self.attempts.remove(&(connection, id));
        }
        self.service.parts.events.unwatch(id);
    }
}
