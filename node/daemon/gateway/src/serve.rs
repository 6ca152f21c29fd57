//! Starts serving a virtual gateway: installs its SAs, then starts its workers and other tasks.

use crate::{
    accounting, dhcp, initiator,
    lifetimes::{reauthorization, terminations},
    moves,
    service::{
        GatewayService,
        mailbox::{WorkerMessage, worker_of},
        unknown_spi,
    },
    sweep,
    takeover::{replay_edges, replay_windows, standby::Preinstalled},
    worker::Worker,
};
use evergate_catalog::log;
use evergate_ike::record::Record;
use evergate_tasks::{Task, restarting};
use futures::FutureExt;
use std::{collections::HashSet, sync::Arc, thread, time::Duration};
use tokio::{runtime::Handle, sync::mpsc, time::sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Number of Child SAs from which installation is spread over threads. Installing one SA takes tens
/// of microseconds.
const MANY: usize = 1024;

/// The pause before a gateway's tasks start, per SA and at most. The pause leaves the CPUs to the
/// packets that queued up while the SAs were installed, because several tasks begin by reading
/// every SA.
const PAUSE_PER_SA: Duration = Duration::from_micros(30);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// A virtual gateway whose Child SAs are installed, but which is not served yet.
pub struct PreparedGateway {
    service: Arc<GatewayService>,
    /// The gateway's IKE SAs.
    sas: Vec<Arc<Record>>,
    /// The standby's state for those SAs. Freeing it can wait until packets pass.
    preinstalled: Preinstalled,
    workers: Vec<(Worker, mpsc::Receiver<WorkerMessage>)>,
}

/// Takes over the gateway's SAs by installing their committed state in the data plane. The SAs are
/// not processed until the gateway is served.
pub fn prepare(service: &Arc<GatewayService>, mut preinstalled: Preinstalled) -> PreparedGateway {
    let inboxes = service.workers.open();
    let sas = moves::initial_sas(service);
    let children: usize = sas.iter().map(|r| r.children().len()).sum();
    let activated = preinstalled.activate(service);
    let missing = children.saturating_sub(activated.len());
    let count = service.workers.count();
    let mut shares: Vec<Vec<Arc<Record>>> = vec![Vec::new(); count];
    for record in &sas {
        shares[worker_of(record.id, count)].push(Arc::clone(record));
    }
    let workers = resume(service, shares, &activated, missing)
        .into_iter()
        .zip(inboxes)
        .collect();
    if !sas.is_empty() {
        let sas = sas.iter().filter(|r| r.identities().is_some()).count();
        log!(
            Resumed,
            gateway = service.name(),
            sas,
            children,
            preinstalled = activated.len(),
            "resumed {sas} IKE SAs with {children} Child SAs"
        );
    }
    PreparedGateway {
        service: Arc::clone(service),
        sas,
        preinstalled,
        workers,
    }
}

/// Creates the workers with their SAs. If many Child SAs are `missing` from the plane, all CPUs
/// install them, because no SA passes traffic until all are installed.
fn resume(
    service: &Arc<GatewayService>,
    shares: Vec<Vec<Arc<Record>>>,
    activated: &HashSet<u32>,
    missing: usize,
) -> Vec<Worker> {
    let shares = shares.into_iter().enumerate();
    if missing < MANY {
        let worker =
            |(index, records)| Worker::resume(Arc::clone(service), index, records, activated);
        return shares.map(worker).collect();
    }
    let runtime = Handle::try_current();
    thread::scope(|scope| {
        let threads: Vec<_> = shares
            .map(|(index, records)| {
                let service = Arc::clone(service);
                let runtime = &runtime;
                Task::essential("takeover").spawn_scoped(scope, move || {
                    let _entered = runtime.as_ref().map(Handle::enter);
                    Worker::resume(service, index, records, activated)
                })
            })
            .collect();
        let workers = threads.into_iter().map(|thread| match thread.join() {
            Ok(worker) => worker,
            Err(panic) => std::panic::resume_unwind(panic),
        });
        workers.collect()
    })
}

impl PreparedGateway {
    /// Returns the gateway's service.
    pub fn service(&self) -> &Arc<GatewayService> {
        &self.service
    }

    /// Starts serving the gateway. If the gateway is already lost, removes its SAs from the data
    /// plane instead.
    pub fn run(self, stop: &CancellationToken, tasks: &TaskTracker) {
        let service = self.service;
        // A handover must lose no IKE message, and inboxes could overflow during a pause.
        let pauses = service.began_by_takeover() && !service.passive.is_cancelled();
        let later = LaterTasks::new(tasks, if pauses { self.sas.len() } else { 0 });
        let events = service.parts.events.subscribe();
        if !service.passive.is_cancelled() {
            service
                .parts
                .events
                .serve(service.gateway, service.epoch, self.sas);
        }
        // SAs may have moved here before the service was registered.
        moves::adopt(&service);
        let lasting = |name| {
            let ends = [stop.clone(), service.passive.clone()];
            Task::essential(name).lasting_until(move || ends.iter().any(|end| end.is_cancelled()))
        };
        for (worker, inbox) in self.workers {
            later.spawn(lasting("ike-worker"), worker.run(inbox, stop.clone()));
        }
        let preinstalled = self.preinstalled;
        later.spawn(Task::essential("standby-release"), async move {
            drop(preinstalled)
        });
        later.spawn(
            lasting("initiator"),
            initiator::run(Arc::clone(&service), events, stop.clone()),
        );
        later.spawn(
            lasting("sweep"),
            sweep::run(Arc::clone(&service), stop.clone()),
        );
        later.spawn_restarting("accounting", &service, stop, accounting::run);
        later.spawn_restarting("unknown-spi", &service, stop, unknown_spi::run);
        later.spawn(
            lasting("terminations"),
            terminations::run(Arc::clone(&service), stop.clone()),
        );
        later.spawn_restarting("dhcp", &service, stop, dhcp::run);
        later.spawn(
            lasting("reauthorization"),
            reauthorization::run(Arc::clone(&service), stop.clone()),
        );
        later.spawn(
            Task::essential("replay-windows"),
            replay_windows::run(Arc::clone(&service), stop.clone()),
        );
        later.spawn(
            lasting("replay-edges"),
            replay_edges::run(Arc::clone(&service), stop.clone()),
        );
    }
}

/// Spawns tasks that begin after a pause.
struct LaterTasks<'a> {
    tasks: &'a TaskTracker,
    pause: Duration,
}

impl<'a> LaterTasks<'a> {
    fn new(tasks: &'a TaskTracker, sas: usize) -> Self {
        let sas = u32::try_from(sas).unwrap_or(u32::MAX);
        let pause = PAUSE_PER_SA.saturating_mul(sas).min(LONGEST_PAUSE);
        Self { tasks, pause }
    }

    /// Starts a task whose inputs come from peers or servers, and would reach a successor too.
    fn spawn_restarting<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        service: &Arc<GatewayService>,
        stop: &CancellationToken,
        run: fn(Arc<GatewayService>, CancellationToken) -> F,
    ) {
        let service = Arc::clone(service);
        let stop = stop.clone();
        self.spawn(
            Task::essential(name),
            restarting(name, move || run(Arc::clone(&service), stop.clone())),
        );
    }

    fn spawn(&self, task: Task, work: impl Future<Output = ()> + Send + 'static) {
        let pause = self.pause;
        let work = work.boxed();
        task.spawn_tracked(self.tasks, async move {
            // A timer would round a shorter pause up to a whole millisecond.
            if pause.as_millis() > 0 {
                sleep(pause).await;
            }
            work.await;
        });
    }
}
