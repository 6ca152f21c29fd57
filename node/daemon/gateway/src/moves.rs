//! Moves established IKE SAs between siblings: gateways that share their outer addresses.
//!
//! The owner [releases](release) the SAs from its workers and commits the move. The sibling then
//! [adopts](adopt) them from the replicated state, as a successor does after a handover. A worker
//! that has released SAs does not finish before the move is decided, so a handover of the gateway
//! waits for it.

use crate::{
    accounting::supervision::traffic_so_far,
    children,
    lifetimes::terminations::is_overdue,
    service::{
        GatewayService,
        mailbox::{WorkerMessage, worker_of},
    },
};
use evergate_catalog::log;
use evergate_ike::record::Record;
use evergate_model::{GatewayId, SaId};
use evergate_state::{Command, MovedSa, Outcome, SaMove, State};
use evergate_sync::Mutex;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// The SAs that move to a gateway.
pub(crate) struct Arrivals {
    began: Instant,
    adoption: Mutex<Adoption>,
}

#[derive(Default)]
struct Adoption {
    /// The count of [moves](State::moves) whose SAs the service has. `None` before the service has
    /// read its SAs, and once a worker has ended.
    seen: Option<u64>,
    /// The SAs that are installed, and that their workers have yet to take.
    waiting: Vec<Arc<Record>>,
}

impl Arrivals {
    pub(crate) fn new() -> Self {
        Self {
            began: Instant::now(),
            adoption: Mutex::default(),
        }
    }

    /// Takes the waiting SAs of one of so many workers.
    pub(crate) fn take(&self, worker: usize, workers: usize) -> Vec<Arc<Record>> {
        let is_its = |record: &mut Arc<Record>| worker_of(record.id, workers) == worker;
        let mut adoption = self.adoption.lock();
        adoption.waiting.extract_if(.., is_its).collect()
    }

    /// Leaves all later SAs to the gateway's next owner.
    pub(crate) fn close(&self) {
        self.adoption.lock().seen = None;
    }
}

/// The time since the service was created.
pub fn age(service: &GatewayService) -> Duration {
    service.arrivals.began.elapsed()
}

/// Reads the SAs that a service starts with. [`adopt`] takes exactly those that come later, so no
/// Child SA is installed twice with one reservation (invariant 1).
pub(crate) fn initial_sas(service: &GatewayService) -> Vec<Arc<Record>> {
    let mut adoption = service.arrivals.adoption.lock();
    service.parts.log.read(|state| {
        adoption.seen = Some(state.moves());
        use_iv_prefix(service, state);
        state.sas_of(service.gateway).cloned().collect()
    })
}

/// Installs the Child SAs of the IKE SAs that have moved to the gateway since the last call, and
/// queues the IKE SAs for their workers. Never waits for a worker.
pub fn adopt(service: &GatewayService) {
    let mut adoption = service.arrivals.adoption.lock();
    let Some(seen) = adoption.seen else {
        return;
    };
    let arrived: Vec<Arc<Record>> = service.parts.log.read(|state| {
        if state.moves() == seen || state.epoch(service.gateway) != service.epoch {
            return Vec::new();
        }
        adoption.seen = Some(state.moves());
        use_iv_prefix(service, state);
        let moved = state.moved_since(seen);
        let own = moved.filter(|record| record.gateway == service.gateway);
        own.cloned().collect()
    });
    if arrived.is_empty() {
        return;
    }
    arrived.iter().for_each(|record| install(service, record));
    adoption.waiting.extend(arrived);
    for worker in service.workers.all() {
        // A worker looks for new SAs before each message, so a full queue will do as well.
        let _ = worker.try_send(WorkerMessage::Wake);
    }
}

fn use_iv_prefix(service: &GatewayService, state: &State) {
    if let Some(prefix) = state.iv_prefix(service.gateway) {
        // The prefix of a later epoch belongs to another process.
        let is_current = state.epoch(service.gateway) == service.epoch;
        service.ivs.replace_epoch(is_current.then_some(prefix));
    }
}

fn install(service: &GatewayService, record: &Record) {
    let path = record.children_path();
    let now = service.parts.local.clock.now();
    for child in record.children() {
        // What another service of this process has left has that service's gate and reservation.
        let _ = children::remove(service, child.spi_in, Duration::ZERO);
        let is_over = service
            .parts
            .log
            .read(|state| is_overdue(state, record, child, now));
        if !is_over
            && let Err(e) = children::install(service, record.id, child, &path, &record.connection)
        {
            let spi_in = format!("{:08x}", child.spi_in);
            log!(PlaneRefused, sa = %record.id, %spi_in, "the data plane refused a Child SA: {e}");
        }
    }
}

/// Makes the workers stop serving those of these IKE SAs that are in no exchange. Their Child SAs
/// go on carrying packets. Each SA comes with the time for which it should stay after the move.
pub async fn release(service: &Arc<GatewayService>, sas: &BTreeMap<SaId, Duration>) -> ReleasedSas {
    let mut replies = Vec::new();
    let mut verdicts = Vec::new();
    for (index, worker) in service.workers.all().iter().enumerate() {
        let is_its = |sa: &SaId| worker_of(*sa, service.workers.count()) == index;
        let (reply, released) = oneshot::channel();
        let (decide, verdict) = oneshot::channel();
        let message = WorkerMessage::Release {
            sas: sas.keys().copied().filter(is_its).collect(),
            reply,
            verdict,
        };
        // The SAs of a worker that is overloaded, or has ended, stay.
        let _ = worker.try_send(message);
        replies.push(released);
        verdicts.push(decide);
    }
    let mut records = Vec::new();
    for released in replies {
        records.extend(released.await.unwrap_or_default());
    }
    ReleasedSas {
        service: Arc::clone(service),
        records,
        hold_downs: sas.clone(),
        verdicts,
    }
}

/// IKE SAs whose workers queue their inputs until the SAs [leave](Self::leave) or
/// [stay](Self::stay). If it is dropped instead, the service stops, since the SAs may have moved.
pub struct ReleasedSas {
    service: Arc<GatewayService>,
    records: Vec<Arc<Record>>,
    hold_downs: BTreeMap<SaId, Duration>,
    verdicts: Vec<oneshot::Sender<bool>>,
}

impl ReleasedSas {
    /// The SAs.
    pub fn records(&self) -> &[Arc<Record>] {
        &self.records
    }

    /// Our inbound SPIs of their Child SAs.
    pub fn spis(&self) -> Vec<u32> {
        let children = self.records.iter().flat_map(|record| record.children());
        children.map(|child| child.spi_in).collect()
    }

    /// Reads the replay edges and the traffic, which are final if the packets are held. The future
    /// proposes the move to a gateway in an epoch, and resolves to whether it was applied.
    pub fn commit(&self, to: (GatewayId, u32)) -> impl Future<Output = bool> + use<> {
        let service = Arc::clone(&self.service);
        let describe = |record: &Arc<Record>| {
            let moved = MovedSa {
                revision: record.revision,
                traffic: traffic_so_far(&service, record.id),
                hold_down: self.hold_downs.get(&record.id).copied().unwrap_or_default(),
            };
            (record.id, moved)
        };
        let command = Command::MoveSas(Box::new(SaMove {
            from: (service.gateway, service.epoch),
            to,
            sas: self.records.iter().map(describe).collect(),
            edges: service.parts.plane.replay_edges(&self.spis()),
        }));
        async move {
            match service.parts.log.propose(command).await {
                Ok(Outcome::Refused(refusal)) if refusal.is_loss() => service.go_passive(&refusal),
                Ok(Outcome::Refused(refusal)) => log!(MoveRefused, "no SA was moved: {refusal}"),
                Ok(_) => return true,
                // The move may be in the log.
                Err(failed) => service.go_passive(&failed),
            }
            false
        }
    }

    /// Whether the replicated state shows that the SAs have moved.
    pub fn have_moved(&self) -> bool {
        self.service.parts.log.read(|state| {
            let mut now = self.records.iter().filter_map(|record| state.sa(record.id));
            now.any(|record| record.gateway != self.service.gateway)
        })
    }

    /// Removes the SAs, which have moved, from the data plane. Then calls `redirect`, and makes the
    /// workers forget the SAs.
    pub fn leave(self, redirect: impl FnOnce()) {
        for record in &self.records {
            children::uninstall(&self.service, record);
            if let Some(session) = self.service.parts.log.read(|s| s.session_of(record.id)) {
                self.service.meter.forget(&session);
            }
        }
        redirect();
        self.decide(true);
    }

    /// Makes the workers serve the SAs again, because no move was proposed or it was refused.
    pub fn stay(self) {
        self.decide(false);
    }

    fn decide(self, have_moved: bool) {
        for verdict in self.verdicts {
            let _ = verdict.send(have_moved);
        }
    }
}
