//! The queues of a gateway's workers, and their messages.

use crate::{
    admission::{half_open::Permit, inits::InitClaim},
    events::{OutcomeWatcher, trace::HandshakeTrace},
};
use evergate_ike::{
    record::Record,
    sa::{self, Failure},
};
use evergate_model::{Endpoints, SaId, Transport};
use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

evergate_catalog::limits! {
    /// Queued messages per worker. More would be answered too late.
    const QUEUE: usize = 1024;
}

/// Progress checks without a loop iteration after which a worker is woken, since the worker may
/// just be idle.
const IDLE_CHECKS: u32 = 4;

/// A message to a worker.
pub(crate) enum WorkerMessage {
    /// An IKE message for one of the worker's SAs.
    Datagram {
        /// The SA.
        sa: SaId,
        /// The message.
        bytes: Vec<u8>,
        /// Local address, remote address and transport.
        ends: Endpoints,
    },
    /// An SA created by a peer's IKE_SA_INIT request.
    NewSa(Box<NewSa>),
    /// Set up an IKE SA with a Child SA.
    Initiate {
        /// The connection.
        connection: String,
        /// The child.
        child: String,
        /// Pairs of local and remote addresses, in the order to try them.
        pairs: Vec<(IpAddr, IpAddr)>,
        /// Watcher for the outcome.
        watcher: Option<OutcomeWatcher>,
        /// Receives the SA's ID once its first message is committed.
        reply: oneshot::Sender<Result<SaId, Failure>>,
    },
    /// An operator's command to an SA.
    Command {
        /// The SA.
        sa: SaId,
        /// The command.
        command: sa::SaCommand,
        /// Watcher for the outcome.
        watcher: Option<OutcomeWatcher>,
        /// Receives whether the SA exists.
        reply: Option<oneshot::Sender<bool>>,
    },
    /// An SA that another worker's step created.
    Admit(Box<Record>),
    /// Stop serving those of these SAs that can move to a sibling.
    Release {
        /// The SAs.
        sas: Vec<SaId>,
        /// Receives the records of the released SAs.
        reply: oneshot::Sender<Vec<Arc<Record>>>,
        /// Tells whether they have moved.
        verdict: oneshot::Receiver<bool>,
    },
    /// Evict a half-open or failed SA to make room for another.
    Evict(SaId),
    /// Makes an idle worker run one loop iteration, to show that it is not stuck, or to take SAs
    /// that have moved here.
    Wake,
    /// The policy changed, which may affect the timers of these connections' SAs, or else of all.
    PolicyChanged(Option<Arc<BTreeSet<String>>>),
    /// Packets are being sent to the SA's peer, but none has arrived for a long time.
    CheckLiveness(SaId),
    /// Asks for the contacts of these SAs.
    Contacts(Vec<SaId>, oneshot::Sender<Vec<(SaId, sa::Contact)>>),
    /// An observer wants to know whether the SA's peer answers.
    Probe(SaId),
    /// An observer has found the SA's peer silent.
    Silent {
        sa: SaId,
        /// The inbound SPIs of the Child SAs that have a working standby.
        relieved: Vec<u32>,
    },
    /// Asks for the SAs whose peers do not answer.
    Unresponsive(oneshot::Sender<Vec<UnresponsivePeer>>),
    /// This host's addresses or routes changed.
    NetworkChanged,
    /// The peer's newest authentic ESP packet came from a different address.
    EspFrom {
        /// The SA.
        sa: SaId,
        /// The packet's source.
        remote: SocketAddr,
        /// The packet's transport.
        transport: Transport,
    },
    /// An outgoing TCP connection was established or re-established.
    Connected {
        /// The local address.
        local: SocketAddr,
        /// The remote address.
        remote: SocketAddr,
    },
}

/// A new half-open SA that is not committed yet.
pub(crate) struct NewSa {
    /// The SA.
    pub(crate) record: Record,
    /// The handshake's [turn](crate::admission::AdmissionControl::take_turn).
    pub(crate) turn: OwnedSemaphorePermit,
    /// The SA's half-open permit.
    pub(crate) permit: Permit,
    /// Keeps the SA's IKE_SA_INIT request from creating a second SA.
    pub(crate) claim: InitClaim,
    /// The trace of the SA's handshake.
    pub(crate) trace: HandshakeTrace,
}

/// An IKE SA whose peer leaves our request unanswered, and sends nothing else.
#[derive(Clone, Debug)]
pub struct UnresponsivePeer {
    /// The IKE SA.
    pub record: Arc<Record>,
    /// The time for which the peer has been unresponsive.
    pub silence: Duration,
}

/// Returns the index of an SA's worker, out of `workers`.
pub(crate) fn worker_of(sa: SaId, workers: usize) -> usize {
    let workers = u64::try_from(workers).expect("a number of workers fits");
    usize::try_from(sa.0 % workers).expect("smaller than the number of workers")
}

/// The queues of all workers of a gateway.
#[derive(Debug)]
pub(crate) struct Mailboxes {
    workers: usize,
    queues: OnceLock<Vec<mpsc::Sender<WorkerMessage>>>,
    /// For each worker, the number of progress checks since its last loop iteration, plus one; 0
    /// until the worker runs.
    checks: Vec<AtomicU32>,
}

impl Mailboxes {
    /// Creates unopened mailboxes for this many workers.
    pub(crate) fn new(workers: usize) -> Self {
        Self {
            workers,
            queues: OnceLock::new(),
            checks: (0..workers).map(|_| AtomicU32::new(0)).collect(),
        }
    }

    /// Opens the queues and returns one receiver per worker. Called once.
    pub(crate) fn open(&self) -> Vec<mpsc::Receiver<WorkerMessage>> {
        let channels = (0..self.workers).map(|_| mpsc::channel(QUEUE));
        let (queues, inboxes) = channels.unzip();
        let _ = self.queues.set(queues);
        inboxes
    }

    /// Returns the number of workers.
    pub(crate) fn count(&self) -> usize {
        self.workers
    }

    /// All queues; none before they are open.
    pub(crate) fn all(&self) -> &[mpsc::Sender<WorkerMessage>] {
        self.queues.get().map_or(&[], Vec::as_slice)
    }

    /// Returns the queue of the worker that serves an SA.
    pub(crate) fn of(&self, sa: SaId) -> Option<&mpsc::Sender<WorkerMessage>> {
        self.all().get(worker_of(sa, self.workers))
    }

    /// Queues a command for an SA, without waiting for the outcome.
    pub(crate) fn command(
        &self,
        sa: SaId,
        command: sa::SaCommand,
    ) -> impl Future<Output = ()> + use<> {
        let worker = self.of(sa).cloned();
        let message = WorkerMessage::Command {
            sa,
            command,
            watcher: None,
            reply: None,
        };
        async move {
            if let Some(worker) = worker {
                let _ = worker.send(message).await;
            }
        }
    }

    /// Returns the queue of the worker that initiates a connection, chosen by hashing its name.
    pub(crate) fn of_connection(&self, name: &str) -> Option<&mpsc::Sender<WorkerMessage>> {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        self.of(SaId(hasher.finish()))
    }

    /// Notes that a worker is ready for its next input.
    pub(crate) fn note_turn(&self, worker: usize) {
        self.checks[worker].store(1, Relaxed);
    }

    /// Counts a progress check, and returns the highest number of checks that any worker has had
    /// since its last loop iteration.
    pub(crate) fn check_progress(&self) -> u32 {
        let check = |(checks, queue): (&AtomicU32, &mpsc::Sender<WorkerMessage>)| {
            if checks.load(Relaxed) == 0 {
                return 0;
            }
            let count = checks.fetch_add(1, Relaxed);
            if count == IDLE_CHECKS {
                // A worker whose queue is full is not idle.
                let _ = queue.try_send(WorkerMessage::Wake);
            }
            count
        };
        self.checks
            .iter()
            .zip(self.all())
            .map(check)
            .max()
            .unwrap_or(0)
    }

    /// Whether all queues are closed.
    pub(crate) fn are_closed(&self) -> bool {
        let all = self.all();
        !all.is_empty() && all.iter().all(mpsc::Sender::is_closed)
    }
}
