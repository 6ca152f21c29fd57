//! How a virtual gateway comes to be served: its SAs first, then its workers and all others.

use crate::{
    mailbox::{Message, worker_of},
    one_sided, received,
    service::Service,
    starter, volume,
    worker::Worker,
};
use evergate_ike::record::Record;
use std::{sync::Arc, thread};
use tokio::{runtime::Handle, sync::mpsc};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::info;

/// For so many SAs threads are worth their while: each SA takes some ten microseconds.
const MANY: usize = 1024;

/// A virtual gateway whose Child SAs are installed, but which is not served yet.
pub struct Prepared {
    service: Arc<Service>,
    /// Its IKE SAs.
    sas: Vec<Arc<Record>>,
    workers: Vec<(Worker, mpsc::Receiver<Message>)>,
}

/// Takes the SAs of the gateway over: what is committed of them goes into the data plane. Nothing
/// is done for them until the gateway is served.
pub fn prepare(service: &Arc<Service>) -> Prepared {
    let sas: Vec<Arc<Record>> = service.log.read(|state| {
        let own = state.sas_of(service.gateway);
        own.cloned().collect()
    });
    let children: usize = sas.iter().map(|r| r.children().len()).sum();
    let count = service.workers.count();
    let mut shares: Vec<Vec<Arc<Record>>> = vec![Vec::new(); count];
    for record in &sas {
        shares[worker_of(record.id, count)].push(Arc::clone(record));
    }
    let inboxes = service.workers.open();
    let workers = resume(service, shares).into_iter().zip(inboxes).collect();
    if !sas.is_empty() {
        let sas = sas.len();
        info!(
            event = "resumed",
            gateway = service.gateway.0,
            sas,
            children,
            "resumed {sas} IKE SAs with {children} Child SAs"
        );
    }
    Prepared {
        service: Arc::clone(service),
        sas,
        workers,
    }
}

/// The workers with what each has. Many SAs are taken over by all processors at once: until that is
/// done, none of them passes traffic.
fn resume(service: &Arc<Service>, shares: Vec<Vec<Arc<Record>>>) -> Vec<Worker> {
    let many = shares.iter().map(Vec::len).sum::<usize>() >= MANY;
    let shares = shares.into_iter().enumerate();
    if !many {
        let worker = |(index, records)| Worker::resume(Arc::clone(service), index, records);
        return shares.map(worker).collect();
    }
    let runtime = Handle::try_current();
    thread::scope(|scope| {
        let threads: Vec<_> = shares
            .map(|(index, records)| {
                let (service, runtime) = (Arc::clone(service), &runtime);
                scope.spawn(move || {
                    let _entered = runtime.as_ref().map(Handle::enter);
                    Worker::resume(service, index, records)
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

impl Prepared {
    /// What it is for.
    pub fn service(&self) -> &Arc<Service> {
        &self.service
    }

    /// Serves the gateway from now on; or, if it is lost already, takes its SAs out of the data
    /// plane.
    pub fn run(self, stop: &CancellationToken, tasks: &TaskTracker) {
        let service = self.service;
        let events = service.events.subscribe();
        if !service.passive.is_cancelled() {
            service
                .events
                .serve(service.gateway, service.epoch, self.sas);
        }
        for (worker, inbox) in self.workers {
            tasks.spawn(worker.run(inbox, stop.clone()));
        }
        tasks.spawn(starter::run(Arc::clone(&service), events, stop.clone()));
        tasks.spawn(volume::run(Arc::clone(&service), stop.clone()));
        tasks.spawn(one_sided::run(Arc::clone(&service), stop.clone()));
        tasks.spawn(received::run(service, stop.clone()));
    }
}
