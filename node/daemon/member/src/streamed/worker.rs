//! The thread of a topic: runs the topic, and its streams to and from the other members.

use super::{
    BATCH, FirstCopy, StreamStatus,
    message::{Header, Message},
    store::{Store, encode},
    topic::Topic,
};
use bytes::Bytes;
use evergate_catalog::log;
use evergate_cluster::{Replica, raft::StreamError};
use evergate_model::{GatewayId, wire};
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::pending,
    io,
    os::fd::OwnedFd,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    io::Interest,
    net::UdpSocket,
    runtime,
    sync::{Notify, broadcast, mpsc, oneshot, watch},
    task::{LocalSet, yield_now},
    time::{sleep, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;

evergate_catalog::limits! {
    /// Batches of streamed state that wait for a slow member. A member that is further behind gets
    /// the whole state again.
    const BACKLOG: usize = 512;
    /// Longest pause between attempts to open a stream to another member. The pause doubles from
    /// 50 ms.
    const LAST_RETRY: Duration = Duration::from_secs(1);
}

const FIRST_RETRY: Duration = Duration::from_millis(50);
/// Timeout for opening a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The least time between two looks at the replicated state, which changes with every commit.
const PAUSE: Duration = Duration::from_millis(200);
/// The most calls of [`Topic::catch_up`] before a flush. Notifications may never stop coming.
const LAST_READS: usize = 64;

/// A command to a topic's thread. The senders of a reply are dropped when the command is done.
pub(super) enum WorkerCommand {
    /// This process owns a gateway in an epoch.
    Acquire(GatewayId, u32, oneshot::Sender<()>),
    Serve(GatewayId),
    Release(GatewayId),
    /// This member should have all changes.
    Flush(String, oneshot::Sender<()>),
    /// All members should have all changes. The reply is sent only if they confirm that.
    Confirm(oneshot::Sender<()>),
    /// A member has opened a stream, and waits for answers.
    Receive(String, BoxStream<'static, Bytes>, mpsc::Sender<Bytes>),
}

/// What is known of the stream to another member.
#[derive(Clone, Debug, Default)]
struct Progress {
    /// The last flush that the member has confirmed.
    confirmed: u64,
    /// Why the member does not take the stream.
    refusal: Option<String>,
}

/// The stream to another member.
struct Follower {
    progress: watch::Receiver<Progress>,
    /// Whether there was state that the member has refused.
    has_missed: bool,
    _task: AbortOnDropHandle<()>,
}

/// What the tasks of the thread share.
struct Worker<T: Topic> {
    store: RefCell<Store<T>>,
    replica: Replica,
    batches: broadcast::Sender<Arc<[Bytes]>>,
    /// The number of the last flush.
    flushes: Cell<u64>,
    followers: RefCell<BTreeMap<String, Follower>>,
    /// Notified when the topic has work.
    wake: Notify,
    /// Ends the pauses between attempts to open streams.
    retry: Notify,
    status: Arc<Mutex<StreamStatus>>,
}

/// Starts the thread of a topic, which ends when `commands` is closed.
pub(super) fn spawn<T: Topic>(
    topic: T,
    replica: Replica,
    commands: mpsc::UnboundedReceiver<WorkerCommand>,
    status: Arc<Mutex<StreamStatus>>,
) -> io::Result<()> {
    let notifications = topic.notifications().map(|fd| fd.try_clone_to_owned());
    let notifications = notifications.transpose()?;
    let runtime = runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let run = move || {
        let worker = Rc::new(Worker {
            store: RefCell::new(Store::new(topic)),
            replica,
            batches: broadcast::Sender::new(BACKLOG),
            flushes: Cell::new(0),
            followers: RefCell::default(),
            wake: Notify::new(),
            retry: Notify::new(),
            status,
        });
        LocalSet::new().block_on(&runtime, async {
            Task::essential("streamed-state").spawn_local(Rc::clone(&worker).work(notifications));
            Task::essential("streamed-state").spawn_local(Rc::clone(&worker).follow_state());
            worker.obey(commands).await;
        });
    };
    let name = format!("evergate-{}", T::KIND.label());
    Task::essential("streamed-state")
        .thread_name(name)
        .spawn_thread(run)
        .map(drop)
}

impl<T: Topic> Worker<T> {
    async fn obey(self: Rc<Self>, mut commands: mpsc::UnboundedReceiver<WorkerCommand>) {
        // A member's new stream ends its old one, whose messages are older.
        let mut receivers = BTreeMap::new();
        while let Some(command) = commands.recv().await {
            match command {
                WorkerCommand::Acquire(gateway, epoch, done) => self.acquire(gateway, epoch, done),
                WorkerCommand::Serve(gateway) => self.store.borrow_mut().serve(gateway),
                WorkerCommand::Release(gateway) => self.store.borrow_mut().release(gateway),
                WorkerCommand::Flush(member, done) => self.flush(&member, done),
                WorkerCommand::Confirm(done) => self.confirm(done),
                WorkerCommand::Receive(from, messages, answers) => {
                    let task = Task::contained("streamed-state")
                        .spawn_local(Rc::clone(&self).receive(messages, answers));
                    receivers.insert(from, AbortOnDropHandle::new(task));
                }
            }
            self.wake.notify_one();
        }
    }

    /// Calls the topic whenever it has work, and sends the changes.
    async fn work(self: Rc<Self>, notifications: Option<OwnedFd>) {
        let mut batch_ends = None;
        loop {
            let due = {
                let Store { topic, tables, .. } = &mut *self.store.borrow_mut();
                topic.work(tables)
            };
            self.publish();
            self.report();
            let now = Instant::now();
            if due.is_some_and(|due| due <= now) {
                yield_now().await;
                continue;
            }
            batch_ends = batch_ends.filter(|end| *end > now);
            let batch = async {
                if batch_ends.is_none() {
                    readable(notifications.as_ref()).await;
                    batch_ends = Some(Instant::now() + BATCH);
                }
                at(batch_ends).await;
            };
            tokio::select! {
                () = batch => {}
                () = at(due) => {}
                () = self.wake.notified() => {}
            }
        }
    }

    /// Keeps up with the members and the gateways.
    async fn follow_state(self: Rc<Self>) {
        let mut applied = self.replica.follow(evergate_state::Topic::Sas);
        while applied.changed().await.is_ok() {
            let gateways = self.replica.read(|state| state.policy().gateway_ids());
            self.store.borrow_mut().keep_only(&gateways);
            self.connect();
            self.wake.notify_one();
            sleep(PAUSE).await;
        }
    }

    /// Keeps a stream to each other member, while there is a gateway to tell of.
    fn connect(self: &Rc<Self>) {
        let cluster = self.replica.cluster();
        let has_news = self.store.borrow().has_news();
        let mut others = Vec::from_iter(cluster.serving_members().into_iter().map(|m| m.name));
        others.retain(|name| has_news && name != cluster.name());
        let mut followers = self.followers.borrow_mut();
        followers.retain(|name, _| others.contains(name));
        for name in others {
            followers.entry(name).or_insert_with_key(|name| {
                let (sender, progress) = watch::channel(Progress::default());
                let task = Task::contained("streamed-state")
                    .spawn_local(Rc::clone(self).keep_stream(name.clone(), sender));
                Follower {
                    progress,
                    has_missed: false,
                    _task: AbortOnDropHandle::new(task),
                }
            });
        }
    }

    fn acquire(self: &Rc<Self>, gateway: GatewayId, epoch: u32, done: oneshot::Sender<()>) {
        let mut store = self.store.borrow_mut();
        while !store.catch_up() && !done.is_closed() {}
        store.acquire(gateway, epoch);
        drop((done, store));
        self.publish();
        if self.batches.receiver_count() > 0 {
            self.send(self.store.borrow().snapshot(|of| of == gateway));
        }
        self.connect();
    }

    /// Sends all changes, and asks the members to confirm the returned number.
    fn request_flush(&self) -> u64 {
        let _ = (0..LAST_READS).any(|_| self.store.borrow_mut().catch_up());
        self.publish();
        let number = self.flushes.get() + 1;
        self.flushes.set(number);
        self.send(Vec::from_iter(self.flush_message()));
        number
    }

    fn confirm(self: &Rc<Self>, mut done: oneshot::Sender<()>) {
        self.connect();
        let number = self.request_flush();
        let mut all = Vec::from_iter(self.followers.borrow().values().map(|f| f.progress.clone()));
        // A member that is several numbers behind is probably down.
        let is_hopeless = all.iter().any(|progress| {
            let progress = progress.borrow();
            progress.refusal.is_some() || progress.confirmed + 2 < number
        });
        if is_hopeless {
            return;
        }
        Task::contained("streamed-state").spawn_local(async move {
            for progress in &mut all {
                tokio::select! {
                    got = progress.wait_for(|p| p.confirmed >= number) => if got.is_err() { return },
                    () = done.closed() => return,
                }
            }
            let _ = done.send(());
        });
    }

    fn flush(&self, member: &str, mut done: oneshot::Sender<()>) {
        let number = self.request_flush();
        self.store.borrow_mut().flushed = Some(Instant::now());
        self.retry.notify_waiters();
        let followers = self.followers.borrow();
        let Some(mut progress) = followers.get(member).map(|f| f.progress.clone()) else {
            return;
        };
        let kind = T::KIND.label();
        let member = member.to_owned();
        let has_entries = T::KIND.loss().is_some() && self.store.borrow().count(true) > 0;
        Task::contained("streamed-state").spawn_local(async move {
            tokio::select! {
                _ = progress.wait_for(|p| p.confirmed >= number || p.refusal.is_some()) => {}
                () = done.closed() => if has_entries {
                    log!(StreamBehind, kind, "the handover goes on, although member {member} has not confirmed all {kind}");
                }
            }
        });
    }

    fn flush_message(&self) -> Option<Bytes> {
        encode(&Message::<(), ()>::Flush(self.flushes.get()))
    }

    /// Sends the changes of the owned tables.
    fn publish(&self) {
        self.send(self.store.borrow_mut().changes());
    }

    fn send(&self, messages: Vec<Bytes>) {
        if !messages.is_empty() {
            // A stream that opens later begins with a snapshot.
            let _ = self.batches.send(messages.into());
        }
    }

    async fn keep_stream(self: Rc<Self>, member: String, progress: watch::Sender<Progress>) {
        let mut pause = FIRST_RETRY;
        loop {
            let began = Instant::now();
            let refusal = match self.stream(&member, &progress).await {
                Err(error @ StreamError::Refused(_)) => Some(error.to_string()),
                // Other parts report a member that is down.
                Ok(()) | Err(StreamError::Unreachable(_)) => None,
            };
            progress.send_modify(|progress| progress.refusal = refusal);
            pause = match began.elapsed() > OPEN_TIMEOUT {
                true => FIRST_RETRY,
                false => LAST_RETRY.min(pause * 2),
            };
            let _ = timeout(pause, self.retry.notified()).await;
        }
    }

    /// Sends all owned tables and then their changes, until the stream breaks or falls behind.
    async fn stream(
        &self,
        to: &str,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), StreamError> {
        let (sender, receiver) = mpsc::channel(1);
        let header = encode(&Header { kind: T::KIND }).unwrap_or_default();
        let cluster = self.replica.cluster();
        let mut answers = cluster
            .state_stream(to, header, receiver, OPEN_TIMEOUT)
            .await?;
        progress.send_modify(|progress| progress.refusal = None);
        self.publish();
        let mut snapshot = self.store.borrow().snapshot(|_| true);
        snapshot.extend(self.flush_message());
        let batches = stream::unfold(self.batches.subscribe(), async |mut batches| {
            Some((batches.recv().await.ok()?, batches))
        });
        let sending = async {
            let mut all = std::pin::pin!(stream::iter([snapshot.into()]).chain(batches));
            while let Some(batch) = all.next().await {
                for message in batch.iter() {
                    sender.send(message.clone()).await.ok()?;
                }
            }
            Some(())
        };
        let confirming = async {
            while let Some(Ok(number)) = answers.next().await.map(|a| wire::decode(&a)) {
                progress.send_modify(|progress| progress.confirmed = number);
            }
        };
        tokio::select! {
            _ = sending => {}
            () = confirming => {}
        }
        Ok(())
    }

    /// Applies the messages of another member, until its stream ends or is malformed.
    async fn receive(
        self: Rc<Self>,
        mut from: BoxStream<'static, Bytes>,
        answers: mpsc::Sender<Bytes>,
    ) {
        self.reach(FirstCopy::Arriving);
        while let Some(Ok(message)) = from.next().await.map(|m| wire::decode(&m)) {
            match message {
                Message::Update(gateway, epoch, update) => {
                    self.store.borrow_mut().apply(gateway, epoch, update);
                    self.wake.notify_one();
                }
                Message::Flush(number) => {
                    while !self.store.borrow_mut().catch_up() {
                        yield_now().await;
                    }
                    self.reach(FirstCopy::Complete);
                    // If the stream has broken, no further message comes.
                    let _ = answers.send(encode(&number).unwrap_or_default()).await;
                }
            }
        }
        // A stream that has broken is not waited for.
        self.reach(FirstCopy::Complete);
    }

    /// Updates the status, and logs each problem once.
    fn report(&self) {
        let store = self.store.borrow();
        let kind = T::KIND.label();
        let owned = store.count(true);
        let copies = store.count(false);
        let mut problems = store.topic.problems();
        for (name, follower) in self.followers.borrow_mut().iter_mut() {
            let refusal = &follower.progress.borrow().refusal;
            follower.has_missed = refusal.is_some() && (follower.has_missed || owned > 0);
            let why = refusal.as_ref().filter(|_| follower.has_missed);
            if let Some((why, loss)) = why.zip(T::KIND.loss()) {
                problems.push(format!(
                    "member {name} takes no {kind}, because {why}: if it took over, {loss}"
                ));
            }
        }
        let mut status = self.status.lock();
        for text in problems.iter().filter(|p| !status.problems.contains(p)) {
            log!(StreamIncomplete, kind, "{text}");
        }
        if problems.is_empty() && !status.problems.is_empty() {
            log!(
                StreamComplete,
                kind,
                "the problems with replicating {kind} are over"
            );
        }
        (status.owned, status.copies, status.problems) = (owned, copies, problems);
    }

    fn reach(&self, step: FirstCopy) {
        let mut status = self.status.lock();
        status.first_copy = status.first_copy.max(step);
    }
}

/// Waits until a descriptor is readable. It is watched only during the wait, so that further
/// notifications within a batch do not wake the thread.
async fn readable(descriptor: Option<&OwnedFd>) {
    let Some(descriptor) = descriptor else {
        return pending().await;
    };
    // After a failure, the caller reads once for each batch.
    if let Ok(watched) = descriptor
        .try_clone()
        .and_then(|d| UdpSocket::from_std(d.into()))
    {
        let _ = watched.ready(Interest::READABLE | Interest::ERROR).await;
    }
}

async fn at(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time.into()).await,
        None => pending().await,
    }
}
