//! Streamed state: what changes with traffic, is cheap to lose, and is needed by a successor.
//!
//! Such state does not go through the log. For each `topic`, the owner of a gateway keeps a `table`
//! in memory and streams its changes to the other members. A member that starts or falls behind
//! gets the whole table again. A handover waits until the successor has everything; a takeover
//! misses what was not sent yet.
//!
//! - `store`: the tables of a topic, and what changes them, without I/O of its own.
//! - `worker`: the topic's thread, with its streams to and from the other members.
//! - `edges`, `flows`, `routes`: the topics.

mod edges;
mod flows;
mod message;
mod routes;
mod store;
mod table;
mod topic;
mod worker;

pub use edges::RecentEdges;
pub use topic::Kind;

use crate::error::CoordinationError;
use bytes::Bytes;
use evergate_catalog::log;
use evergate_cluster::{Replica, raft::HandlerRefusal};
use evergate_config::ClusterConfig;
use evergate_gateway::service::ServiceParts;
use evergate_model::{GatewayId, prefix::PrefixMap, wire};
use evergate_sync::{Mutex, RwLock};
use futures::{
    StreamExt,
    future::{BoxFuture, join_all},
    stream::BoxStream,
};
use message::Header;
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use topic::Topic;
use worker::WorkerCommand;

evergate_catalog::limits! {
    /// Time for which changes of streamed state are collected before they are sent. A takeover may
    /// miss the changes of this time.
    const BATCH: Duration = Duration::from_millis(10);
    /// Time that a successor may take to put streamed state into its kernel. After that the gateway
    /// is served all the same.
    const READY_TIMEOUT: Duration = Duration::from_millis(500);
    /// Longest time after its start for which a member is not ready because it lacks streamed
    /// state. A rolling upgrade must go on even if that state never stops changing.
    const FIRST_COPY_TIMEOUT: Duration = Duration::from_secs(60);
    /// Time that a handover waits, while the gateway is still served, for the successor to catch up
    /// with streamed state. After that the handover goes on.
    pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
    /// Time that a handover waits, while packets are held, for the successor to confirm the last
    /// changes of streamed state. After that the handover goes on.
    pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_millis(250);
}

/// The time within which the owners open their streams to a member that has started.
const FIRST_STREAM: Duration = Duration::from_millis(1500);

/// The networks that this host routes into tunnel interfaces, each with the gateway of the
/// interface's SAs. Only gateways that this process owns are listed.
type RoutedNetworks = Arc<RwLock<PrefixMap<GatewayId>>>;

/// The streamed state of a member. The default streams nothing. The threads end when the last clone
/// is dropped.
#[derive(Clone, Default)]
pub struct Streams(Arc<[TopicHandle]>);

struct TopicHandle {
    kind: Kind,
    /// Commands come from changes of ownership, and from members that connect, which pause between
    /// attempts. None may be lost.
    commands: mpsc::UnboundedSender<WorkerCommand>,
    status: Arc<Mutex<StreamStatus>>,
    started: Instant,
}

/// The state of one kind of streamed state on this member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamStatus {
    /// The number of entries of the gateways that this member owns.
    pub owned: usize,
    /// The number of entries that this member has from other members.
    pub copies: usize,
    /// Why not everything is replicated.
    pub problems: Vec<String>,
    first_copy: FirstCopy,
}

/// How far a member is with the first stream since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum FirstCopy {
    #[default]
    Awaited,
    Arriving,
    Complete,
}

impl Streams {
    /// Starts the topics, and accepts the other members' streams. A topic that cannot start is
    /// reported as a problem.
    pub(crate) fn start(
        config: &ClusterConfig,
        replica: &Replica,
        parts: &Arc<ServiceParts>,
        edges: Option<Arc<RecentEdges>>,
    ) -> Self {
        let routed = RoutedNetworks::default();
        let routes = routes::Routes::open(
            Arc::clone(parts),
            Arc::clone(&routed),
            replica.cluster().name(),
        );
        let mut all = vec![TopicHandle::start(|_| routes, replica)];
        if config.conntrack_sync {
            let flows = flows::Flows::open(Arc::clone(parts), routed);
            all.push(TopicHandle::start(|_| flows, replica));
        }
        if let Some(recent) = edges {
            let topic = |commands: &_| Ok(edges::Edges::new(recent, commands));
            all.push(TopicHandle::start(topic, replica));
        }
        let streams = Self(all.into());
        // The cluster outlives the member, so the handler must not keep the threads alive.
        let topics = Arc::downgrade(&streams.0);
        let handler = move |from: String, first: Bytes, rest| {
            let topics = topics.upgrade().ok_or(CoordinationError::Stopping)?;
            Self(topics).accept(from, &first, rest)
        };
        replica.cluster().on_state_stream(Arc::new(handler));
        streams
    }

    /// Returns the status of each kind that is streamed.
    pub fn status(&self) -> Vec<(Kind, StreamStatus)> {
        let status = |topic: &TopicHandle| (topic.kind, topic.status.lock().clone());
        self.0.iter().map(status).collect()
    }

    /// Whether this member has just started, and does not have the owners' state yet.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.0
            .iter()
            .any(|topic| match topic.status.lock().first_copy {
                FirstCopy::Awaited => topic.started.elapsed() < FIRST_STREAM,
                FirstCopy::Arriving => topic.started.elapsed() < FIRST_COPY_TIMEOUT,
                FirstCopy::Complete => false,
            })
    }

    /// Makes this process the source of a gateway's state. The returned future completes when the
    /// kernel has the predecessor's state, or after a time limit.
    pub(crate) fn acquire(&self, gateway: GatewayId, epoch: u32) -> BoxFuture<'static, ()> {
        self.ask(READY_TIMEOUT, |done| {
            WorkerCommand::Acquire(gateway, epoch, done)
        })
    }

    /// Reports that a gateway has its addresses, and sends.
    pub(crate) fn serve(&self, gateway: GatewayId) {
        self.tell(|| WorkerCommand::Serve(gateway));
    }

    /// Sends all changes now. The returned future completes when a member has them in its kernel,
    /// when that member refuses them, or after the time limit.
    pub(crate) fn flush(&self, to: &str, limit: Duration) -> BoxFuture<'static, ()> {
        self.ask(limit, |done| WorkerCommand::Flush(to.to_owned(), done))
    }

    /// Stops being the source of a gateway's state.
    pub(crate) fn release(&self, gateway: GatewayId) {
        self.tell(|| WorkerCommand::Release(gateway));
    }

    fn tell(&self, mut command: impl FnMut() -> WorkerCommand) {
        for topic in self.0.iter() {
            // A topic without a thread has reported that.
            let _ = topic.commands.send(command());
        }
    }

    fn ask(
        &self,
        limit: Duration,
        command: impl Fn(oneshot::Sender<()>) -> WorkerCommand,
    ) -> BoxFuture<'static, ()> {
        let mut answers = Vec::new();
        self.tell(|| {
            let (done, answer) = oneshot::channel();
            answers.push(answer);
            command(done)
        });
        let all = timeout(limit, join_all(answers));
        Box::pin(async move { drop(all.await) })
    }

    /// Passes another member's stream to its topic, and returns the answers.
    fn accept(
        &self,
        from: String,
        first: &[u8],
        messages: BoxStream<'static, Bytes>,
    ) -> Result<BoxStream<'static, Bytes>, HandlerRefusal> {
        let Header { kind } = wire::decode(first)?;
        let topic = self.0.iter().find(|topic| topic.kind == kind);
        let topic = topic.ok_or("it has conntrack_sync = false")?;
        let (answers, mut receiver) = mpsc::channel(1);
        let command = WorkerCommand::Receive(from, messages, answers);
        topic
            .commands
            .send(command)
            .map_err(|_| "it cannot replicate them: see its log")?;
        Ok(futures::stream::poll_fn(move |context| receiver.poll_recv(context)).boxed())
    }
}

impl TopicHandle {
    fn start<T: Topic>(
        topic: impl FnOnce(&mpsc::UnboundedSender<WorkerCommand>) -> io::Result<T>,
        replica: &Replica,
    ) -> Self {
        let (commands, receiver) = mpsc::unbounded_channel();
        let status = Arc::<Mutex<StreamStatus>>::default();
        let spawn = |topic| worker::spawn(topic, replica.clone(), receiver, Arc::clone(&status));
        if let Err(error) = topic(&commands).and_then(spawn) {
            let kind = T::KIND.label();
            let text = format!("this member cannot replicate {kind}: {error}");
            log!(StreamIncomplete, kind, "{text}");
            status.lock().problems.push(text);
        }
        Self {
            kind: T::KIND,
            commands,
            status,
            started: Instant::now(),
        }
    }
}
