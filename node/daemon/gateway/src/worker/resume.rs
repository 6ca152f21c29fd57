//! Takes SAs over from another process: first what their traffic needs, and later the rest.

use super::{
    Worker, early::EarlyMessages, slot::SaSlot, spis::Spis, timers::Timers, tombstones::Tombstones,
};
use crate::{children, clock::SystemEntropy, service::GatewayService};
use evergate_ike::{
    record::{AnyPhase, Record},
    sa::IkeSa,
};
use evergate_model::{Transport, UnixMillis};
use futures::stream::FuturesUnordered;
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

/// The time that the first NAT keepalives are spread over. Otherwise all keepalives would be due at
/// once.
const KEEPALIVE_SPREAD: Duration = Duration::from_secs(1);

/// Established SAs whose Child SAs are installed, but which have no runtime state in the worker
/// yet.
#[derive(Default)]
pub(super) struct Inherited {
    records: Vec<Arc<Record>>,
    /// The records with Child SAs that were preinstalled, and are yet to be completed.
    incomplete: Vec<Arc<Record>>,
    /// Whether nothing was received from the SAs' peers for a long time.
    was_away: bool,
}

impl Worker {
    /// Creates a worker for these records and installs their Child SAs, except those with the
    /// `activated` inbound SPIs.
    pub(crate) fn resume(
        service: Arc<GatewayService>,
        index: usize,
        records: Vec<Arc<Record>>,
        activated: &HashSet<u32>,
    ) -> Self {
        let inherited = Inherited {
            records: Vec::with_capacity(records.len()),
            incomplete: Vec::new(),
            was_away: service.parts.local.clock.was_away(),
        };
        let mut worker = Self {
            spis: Spis::new(Arc::clone(&service), index),
            service,
            slots: HashMap::new(),
            attempts: BTreeSet::new(),
            silent: HashMap::new(),
            timers: Timers::default(),
            tombstones: Tombstones::default(),
            dirty: BTreeSet::new(),
            forgotten: Vec::new(),
            pending: FuturesUnordered::new(),
            early: EarlyMessages::default(),
            rng: SystemEntropy,
            index,
            can_commit: true,
            inherited,
        };
        let now = worker.service.parts.local.clock.now();
        for record in records {
            worker.contained(Some(record.id), |worker| {
                worker.inherit(record, activated, now)
            });
        }
        worker
    }

    fn inherit(&mut self, record: Arc<Record>, activated: &HashSet<u32>, now: UnixMillis) {
        if self.install_all(&record, activated) < record.children().len() {
            self.inherited.incomplete.push(Arc::clone(&record));
        }
        for coming in record.pending_replacements() {
            self.spis.take(coming.0);
        }
        // Other SAs must claim their IKE_SA_INIT request or TCP connection before a message can
        // arrive.
        if record.phase.established().is_some() && record.path.transport == Transport::Udp {
            self.inherited.records.push(record);
        } else {
            self.resume_sa(record, now, Duration::ZERO);
        }
    }

    /// Completes the Child SAs that were preinstalled, and creates the runtime state of the
    /// remaining SAs.
    pub(super) fn finish_resuming(&mut self) {
        let incomplete = std::mem::take(&mut self.inherited.incomplete);
        for record in &incomplete {
            for child in record.children() {
                children::complete(&self.service, &record.connection, child);
            }
        }
        let records = std::mem::take(&mut self.inherited.records);
        let count = u32::try_from(records.len()).unwrap_or(u32::MAX);
        self.slots.reserve(records.len());
        let now = self.service.parts.local.clock.now();
        for (n, record) in (0..).zip(records) {
            let keepalive_after = KEEPALIVE_SPREAD / count * n;
            self.contained(Some(record.id), |worker| {
                worker.resume_sa(record, now, keepalive_after)
            });
        }
    }

    fn resume_sa(&mut self, record: Arc<Record>, now: UnixMillis, keepalive_after: Duration) {
        let id = record.id;
        let mut sa = IkeSa::resume(record, now);
        sa.postpone_keepalive(now + keepalive_after);
        if self.inherited.was_away {
            sa.request_liveness_check();
        }
        self.insert(id, SaSlot::new(sa));
    }
}
