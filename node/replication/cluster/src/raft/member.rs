//! The lifecycle of a Raft member.

use super::{
    Cluster, JoinError, Leader, RaftConfig,
    admission::JoinAdmission,
    arbiter,
    bootstrap::{StartPlan, ask_to_join, decide, ensure_no_cluster, random, start_when_safe},
    cluster::ClusterInner,
    config::InterconnectSource,
    copy_guard::CopyGuard,
    generation_guard::{self, GenerationGuard},
    leader_view::LeaderView,
    lease_heartbeat::LeaseHeartbeats,
    liveness,
    log::{LogStore, OpenedLog, StoredIdentity},
    machine::{LocalProposer, Raft, StateMachine},
    member_list::{KnownMembers, MemberList},
    migration,
    proposer::{Forwarder, gather},
    reconciler, reseal, rollback,
    transport::{MemberClients, RpcHandler, Services, serve},
    types::{NodeId, is_arbiter},
    window::ProposalWindow,
};
use crate::{context::ReplicaContext, queue::ProposeError};
use evergate_catalog::log;
use evergate_interconnect::{Interconnect, TcpInterconnect, tls::Tls};
use evergate_ownership::election::ElectionTiming;
use evergate_store::{Generation, KeyRing, SnapshotStore, seal::Sealer};
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::future::{select, try_join};
use openraft::async_runtime::WatchReceiver as _;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::{Notify, oneshot, watch},
    task::JoinSet,
    time,
};

/// A dedicated Raft thread, so that gateway work never delays Raft. See [`super::long_work`].
const THREADS: usize = 1;

/// Threads for the connections that carry relayed packets.
const RELAY_THREADS: usize = 2;

/// Time a stopping member waits for its proposals to commit. The second limit applies when there is
/// no progress, as happens without a majority.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
const NO_PROGRESS: Duration = Duration::from_millis(500);

/// Polling interval during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The signals that end a member's threads.
#[derive(Default)]
pub(crate) struct EndSignals {
    /// Ends the member at once, as if by `kill -9`.
    pub(crate) abort: Notify,
    /// Ends a member that has failed, and still makes promises.
    pub(crate) closed: Notify,
}

/// Starts a member.
pub(crate) async fn start(
    config: RaftConfig,
) -> Result<(Arc<ReplicaContext>, Cluster, Arc<EndSignals>), JoinError> {
    config.check()?;
    let runtime = new_runtime("raft", THREADS)?;
    let (ready, started) = oneshot::channel();
    let signals = Arc::<EndSignals>::default();
    let awaited = Arc::clone(&signals);
    // A runtime cannot be dropped inside another runtime, so it gets a thread of its own.
    Task::essential("raft-member")
        .spawn_thread(move || run_member(runtime, config, ready, &awaited))
        .map_err(|e| JoinError::System("cannot start the raft thread", e))?;
    let (shared, cluster) = started
        .await
        .map_err(|_| JoinError::Raft("raft stopped during startup".into()))??;
    Ok((shared, cluster, signals))
}

fn new_runtime(name: &str, threads: usize) -> Result<Runtime, JoinError> {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .enable_all()
        .build()
        .map_err(|e| JoinError::System("cannot create a runtime for raft", e))
}

type Ready = oneshot::Sender<Result<(Arc<ReplicaContext>, Cluster), JoinError>>;

/// Shuts runtimes down when it is dropped, with a time limit for their blocking tasks.
struct RuntimeGuard(Vec<Runtime>);

impl Drop for RuntimeGuard {
    fn drop(&mut self) {
        for runtime in self.0.drain(..) {
            runtime.shutdown_timeout(Duration::from_secs(1));
        }
    }
}

/// Runs a member from start to shutdown.
fn run_member(runtime: Runtime, mut config: RaftConfig, ready: Ready, signals: &EndSignals) {
    let for_members = config.interconnect.is_some().then(|| {
        Ok([
            new_runtime("heartbeats", 1)?,
            new_runtime("relay", RELAY_THREADS)?,
        ])
    });
    let for_members = match for_members.transpose() {
        Ok(made) => made,
        Err(e) => return drop(ready.send(Err(e))),
    };
    let shared = Arc::new(ReplicaContext::new(&config.replica));
    let opened = runtime.block_on(migration::open(&mut config));
    let opened = opened.and_then(|store| {
        LogStore::open(&config.storage, store, shared.failed.clone()).map_err(JoinError::from)
    });
    let OpenedLog {
        log,
        identity,
        end,
        snapshots,
    } = match opened {
        Ok(opened) => opened,
        Err(e) => return drop(ready.send(Err(e))),
    };
    let window = Arc::new(ProposalWindow::default());
    let [handle, relays] = for_members
        .as_ref()
        .map_or([&runtime; 2], <[Runtime; 2]>::each_ref)
        .map(|runtime| runtime.handle().clone());
    let lease_heartbeats = LeaseHeartbeats::new(
        handle,
        config.timing,
        log.term(),
        log.measurements().clone(),
    );
    let mut listener = None;
    let refused = runtime.block_on(async {
        let member = async {
            let mut ready = ready;
            let begun = tokio::select! {
                begun = initialize(config, log, identity, snapshots, (lease_heartbeats, relays), &shared, &window) => begun,
                // The caller has stopped waiting.
                () = ready.closed() => return None,
            };
            match begun {
                Ok((member, cluster)) => {
                    if ready.send(Ok((Arc::clone(&shared), cluster))).is_ok() {
                        listener = member.run().await;
                    }
                }
                Err(e) => return Some((ready, e)),
            }
            None
        };
        tokio::select! {
            refused = member => refused,
            () = signals.abort.notified() => None,
        }
    });
    // Whatever happened, no proposer is left waiting.
    let why = shared
        .failed
        .get()
        .map_or(ProposeError::Closed, ProposeError::Failed);
    shared.queue.fail(&why);
    window.end(&why);
    let handle = runtime.handle().clone();
    let runtimes = RuntimeGuard(for_members.into_iter().flatten().chain([runtime]).collect());
    // A failed member keeps its runtimes for the listener, to go on making promises. Otherwise the
    // runtimes end here, so that no task finds the log closed.
    let promising = listener.map(move |listener| (listener, runtimes));
    end.close();
    if let Some((_listener, _runtimes)) = promising {
        let [abort, closed] = [&signals.abort, &signals.closed].map(|s| Box::pin(s.notified()));
        handle.block_on(select(abort, closed));
    }
    shared.ended.send_replace(true);
    if let Some((ready, why)) = refused {
        // Report the error last, so that the caller can reopen the log.
        drop(ready.send(Err(why)));
    }
}

/// A running member.
struct RaftMember {
    raft: Raft,
    shared: Arc<ReplicaContext>,
    own: LocalProposer,
    cluster: Cluster,
    tasks: JoinSet<()>,
    listener: JoinSet<()>,
    gathered: oneshot::Receiver<()>,
}

async fn initialize(
    mut config: RaftConfig,
    log: LogStore,
    identity: StoredIdentity,
    snapshots: Arc<dyn SnapshotStore>,
    (lease_heartbeats, relays): (LeaseHeartbeats, Handle),
    shared: &Arc<ReplicaContext>,
    window: &Arc<ProposalWindow>,
) -> Result<(RaftMember, Cluster), JoinError> {
    let ring = shared.ring.clone();
    let sealer = || Sealer::new(ring.clone());
    let mut tasks = JoinSet::new();
    let mut listener = JoinSet::new();
    let Transport {
        peers,
        services,
        known,
        generation_guard,
        copy_guard,
        running,
    } = start_transport(
        &mut config,
        &log,
        &identity,
        (&lease_heartbeats, &relays),
        shared,
        &mut listener,
    )
    .await?;
    let stores = (&log, &*snapshots);
    let plan = decide(&config, identity, peers.as_ref(), &ring, stores, &known).await?;
    persist_identity(&plan, &log, &generation_guard).await?;
    let own = local_proposer(plan.node, identity, window)?;
    let (machine, full) = StateMachine::open(
        snapshots,
        Arc::clone(shared),
        (sealer()?, sealer()?),
        own.clone(),
        identity.purged,
        config.replica.snapshot_bytes,
    )?;
    if config.is_arbiter() {
        services.snapshots.set(machine.snapshots());
    }
    let members = log.membership().unwrap_or(machine.membership().clone());
    let member_list = MemberList::of(&members);
    known.update(member_list.clone());
    if let Some(peers) = peers.as_ref().filter(|_| !identity.pristine) {
        let others = generation_guard::others(&config.members, &member_list, &config.name);
        let asked = generation_guard.ask(others, plan.node, &ring, peers);
        try_join(asked, copy_guard.check_start(&own, &members, peers)).await?;
    }
    let stored = (&log, &identity);
    let raft = start_when_safe(&config, &plan, stored, machine, peers.clone(), shared).await?;
    running.send_replace(Some(raft.clone()));
    // Kept alive as long as the tasks are.
    Task::essential("raft-end").spawn_in(&mut tasks, async move { running.closed().await });
    ask_to_join(
        &mut tasks,
        &config,
        (&plan, &members),
        &ring,
        peers.clone(),
        &known,
    );

    let leader = spawn_log_tasks(&mut tasks, &raft, full, shared);
    let forwarder = forwarder(&raft, &own, peers.as_ref(), &leader, config.timing);
    Task::essential("proposal-forwarder").spawn_in(
        &mut tasks,
        forward_once_reached(forwarder, Arc::clone(&copy_guard)),
    );
    let gathered = start_gathering(shared, &own, sealer()?, config.replica.clock)?;
    let cluster = Cluster(Arc::new(ClusterInner {
        raft: raft.clone(),
        leader_view: LeaderView::watch(&raft, &mut tasks, lease_heartbeats.runtime()),
        id: plan.node,
        name: config.name,
        leader,
        peers,
        services,
        key_reports: watch::Sender::default(),
        timing: config.timing,
        generation: plan.generation,
        log,
        runtime: Handle::current(),
    }));
    let guards = (generation_guard, copy_guard);
    spawn_membership_tasks(&mut tasks, &cluster, ring, known, shared, guards);
    let member = RaftMember {
        raft,
        shared: Arc::clone(shared),
        own,
        cluster: cluster.clone(),
        tasks,
        listener,
        gathered,
    };
    Ok((member, cluster))
}

/// The parts of a member that talk to the others before Raft runs.
struct Transport {
    peers: Option<MemberClients>,
    services: Services,
    known: KnownMembers,
    generation_guard: GenerationGuard,
    copy_guard: Arc<CopyGuard>,
    /// Gives Raft to the listener, once it runs.
    running: watch::Sender<Option<Raft>>,
}

/// Starts answering other members. A sole founder also makes sure that no cluster expects it.
async fn start_transport(
    config: &mut RaftConfig,
    log: &LogStore,
    identity: &StoredIdentity,
    (lease_heartbeats, relays): (&LeaseHeartbeats, &Handle),
    shared: &Arc<ReplicaContext>,
    tasks: &mut JoinSet<()>,
) -> Result<Transport, JoinError> {
    let secured = open_transport(config)?;
    let generation_guard = GenerationGuard::new(identity, log.clone(), shared.failed.clone())?;
    let (running, is_running) = watch::channel(None);
    let known = KnownMembers::new(config.members.clone(), is_running);
    let clients = |(tls, interconnect)| {
        MemberClients::new(
            (tls, known.clone()),
            interconnect,
            &generation_guard.own,
            lease_heartbeats,
            relays,
        )
    };
    let peers = secured.clone().map(clients);
    let copy_guard = CopyGuard::new(log, shared, &generation_guard.own, peers.as_ref())?;
    let services = Services::default();
    let greeted = watch::Sender::new(false);
    if let Some((tls, interconnect)) = secured {
        let handler = RpcHandler {
            known: known.clone(),
            own: (config.name.clone(), tls.clone()),
            admission: JoinAdmission::new(known.clone(), Arc::clone(shared), config.name.clone()),
            opener: Arc::new(Mutex::new(Sealer::new(shared.ring.clone())?)),
            shared: Arc::clone(shared),
            services: services.clone(),
            generation_guard: generation_guard.clone(),
            copy_guard: Arc::clone(&copy_guard),
            founders: config.founders()?,
            ring: (!config.is_arbiter()).then(|| shared.ring.clone()),
            pristine: identity.pristine,
            greeted: greeted.clone(),
            lease_heartbeats: lease_heartbeats.clone(),
            relay_runtime: relays.clone(),
            log: log.clone(),
        };
        listen(tasks, interconnect, tls, handler);
    }

    if config.bootstraps_alone() && identity.pristine {
        ensure_no_cluster(config, &greeted).await?;
    }
    Ok(Transport {
        peers,
        services,
        known,
        generation_guard,
        copy_guard,
        running,
    })
}

pub(super) type SecuredInterconnect = (Tls, Arc<dyn Interconnect>);

/// Opens the listener and prepares TLS. A member without a cluster has neither.
pub(super) fn open_transport(
    config: &mut RaftConfig,
) -> Result<Option<SecuredInterconnect>, JoinError> {
    let credentials = config.credentials.as_ref();
    let tls = credentials.map(|c| c.tls(&config.name)).transpose()?;
    if let Some(tls) = &tls {
        tls.configs().check_role(config.is_arbiter())?;
    }
    let interconnect = config
        .interconnect
        .take()
        .map(open_interconnect)
        .transpose()?;
    Ok(tls.zip(interconnect))
}

fn forwarder(
    raft: &Raft,
    own: &LocalProposer,
    peers: Option<&MemberClients>,
    leader: &watch::Receiver<Option<Leader>>,
    timing: ElectionTiming,
) -> Forwarder {
    Forwarder {
        raft: raft.clone(),
        own: own.clone(),
        peers: peers.cloned(),
        leader: leader.clone(),
        resend_after: timing.election_max * 4,
    }
}

/// Holds proposals back until this process is the leader or has been called by another member. A
/// clone knows the leader from its disk, and its first batch would make the original member
/// conclude that its own disk was rolled back.
async fn forward_once_reached(mut forwarder: Forwarder, guard: Arc<CopyGuard>) {
    let own = forwarder.own.member;
    tokio::select! {
        () = guard.reached.notified() => {}
        _ = forwarder.leader.wait_for(|l| l.as_ref().is_some_and(|l| l.id == own)) => {}
    }
    forwarder.run().await;
}

/// Persists the node ID and generation.
async fn persist_identity(
    plan: &StartPlan,
    log: &LogStore,
    generation_guard: &GenerationGuard,
) -> Result<(), JoinError> {
    let named = async {
        log.set_node_id(plan.node).await?;
        log.set_generation(plan.generation).await
    };
    named.await.map_err(|e| JoinError::System("log", e))?;
    generation_guard.own.set(plan.generation);
    if plan.generation != Generation::FIRST {
        log!(
            Generation,
            generation = plan.generation.number,
            "this is generation {} of the cluster",
            plan.generation.number
        );
    }
    Ok(())
}

/// Creates this process's proposer identity.
fn local_proposer(
    member: NodeId,
    identity: StoredIdentity,
    window: &Arc<ProposalWindow>,
) -> Result<LocalProposer, JoinError> {
    Ok(LocalProposer {
        member,
        incarnation: u128::from(identity.starts) << 64 | u128::from(random()?),
        window: Arc::clone(window),
    })
}

/// Spawns the tasks that observe Raft and shorten its log. Returns the leader that they observe.
fn spawn_log_tasks(
    tasks: &mut JoinSet<()>,
    raft: &Raft,
    full: Arc<Notify>,
    shared: &Arc<ReplicaContext>,
) -> watch::Receiver<Option<Leader>> {
    let (leader_sender, leader) = watch::channel(None);
    Task::essential("raft-metrics").spawn_in(
        tasks,
        observe(raft.clone(), leader_sender, Arc::clone(shared)),
    );
    Task::essential("snapshots").spawn_in(tasks, make_snapshots(raft.clone(), full));
    Task::essential("resealing").spawn_in(tasks, reseal::reseal(raft.clone(), Arc::clone(shared)));
    leader
}

/// Spawns the membership and liveness tasks.
fn spawn_membership_tasks(
    tasks: &mut JoinSet<()>,
    cluster: &Cluster,
    ring: KeyRing,
    known: KnownMembers,
    shared: &Arc<ReplicaContext>,
    guards: (GenerationGuard, Arc<CopyGuard>),
) {
    if is_arbiter(cluster.id()) {
        Task::essential("arbiter-handover").spawn_in(tasks, arbiter::hand_over(cluster.clone()));
    } else if cluster.has_interconnect() {
        Task::essential("arbiter-snapshots")
            .spawn_in(tasks, arbiter::supply_snapshots(cluster.clone()));
        Task::essential("membership")
            .spawn_in(tasks, reconciler::run(cluster.clone(), Arc::clone(shared)));
    }
    Task::essential("member-list").spawn_in(tasks, known.clone().follow(cluster.0.raft.clone()));
    let shared = Arc::clone(shared);
    liveness::spawn(tasks, cluster, ring, known, shared, guards);
}

fn open_interconnect(source: InterconnectSource) -> Result<Arc<dyn Interconnect>, JoinError> {
    match source {
        InterconnectSource::Tcp(listeners, members_only) => {
            let tcp = TcpInterconnect::new(listeners)
                .map_err(|e| JoinError::System("member listener", e))?;
            Ok(Arc::new(tcp.with_members_only(members_only)))
        }
        InterconnectSource::Other(interconnect) => Ok(interconnect),
    }
}

/// Answers other members.
fn listen(
    tasks: &mut JoinSet<()>,
    interconnect: Arc<dyn Interconnect>,
    tls: Tls,
    handler: RpcHandler,
) {
    Task::essential("member-server").spawn_in(tasks, async move {
        if let Err(error) = serve(interconnect, tls, handler).await {
            log!(ClusterPortFailed, %error, "no longer accepting requests from members");
        }
    });
}

type Clock = Box<dyn Fn() -> evergate_model::UnixMillis + Send>;

fn start_gathering(
    shared: &Arc<ReplicaContext>,
    own: &LocalProposer,
    sealer: Sealer,
    clock: Clock,
) -> Result<oneshot::Receiver<()>, JoinError> {
    let (done, gathered) = oneshot::channel();
    let shared = Arc::clone(shared);
    let own = own.clone();
    Task::essential("propose")
        .spawn_thread(move || {
            if let Err(error) = gather(&shared, &own, sealer, &*clock) {
                shared.failed.set(&error.to_string());
            }
            // The member may be gone already.
            let _ = done.send(());
        })
        .map_err(|e| JoinError::System("cannot start the proposal thread", e))?;
    Ok(gathered)
}

impl RaftMember {
    /// Runs until the last handle is dropped or Raft fails, then shuts down gracefully. After a
    /// failure it returns the listener, because owners may need this member's promises.
    async fn run(mut self) -> Option<JoinSet<()>> {
        let mut failed = self.shared.failed.subscribe();
        tokio::select! {
            _ = &mut self.gathered => {}
            () = self.own.window.outdated.notified() => {
                rollback::give_up(&self.cluster.0.log, &self.shared.failed).await;
            }
            _ = failed.wait_for(Option::is_some) => {}
        }
        if self.shared.failed.get().is_none() {
            self.wait_for_commits().await;
            self.hand_over().await;
        }
        // Stop the observers first, so that they do not report Raft's shutdown as a failure.
        self.tasks.shutdown().await;
        if let Err(error) = self.raft.shutdown().await {
            log!(RaftStopFailed, %error, "raft did not shut down cleanly");
        }
        let failed = &self.shared.failed;
        let promises =
            failed.get().is_some() && !failed.is_excluded() && self.cluster.has_interconnect();
        promises.then_some(self.listener)
    }

    /// Waits until all proposals are applied, as long as there is progress.
    async fn wait_for_commits(&self) {
        let begun = Instant::now();
        let mut first = None;
        let mut progress = Instant::now();
        while let Some(next) = self.own.window.first() {
            if first.replace(next) != Some(next) {
                progress = Instant::now();
            }
            let patience = NO_PROGRESS + self.cluster.measured().commit() * 2;
            if progress.elapsed() > patience || begun.elapsed() > SHUTDOWN_TIMEOUT {
                let (batches, commands) = self.own.window.waiting();
                log!(
                    CommitsAbandoned,
                    batches,
                    commands,
                    "{commands} commands were proposed and not committed before shutdown: no quorum"
                );
                return;
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Transfers leadership on graceful shutdown, to avoid a gap.
    async fn hand_over(&self) {
        let limit = self.cluster.timing().election_max * 2;
        let acked = self.cluster.last_quorum_acked();
        if !self.cluster.is_leader() || acked.is_none_or(|at| at.elapsed() > limit) {
            return;
        }
        let Some(next) = self.cluster.next_leader() else {
            return;
        };
        if let Err(error) = self.cluster.transfer_leader(&next.name).await {
            tracing::debug!(%error, "leadership transfer failed");
        }
    }
}

/// Publishes the current leader and any Raft failure.
async fn observe(raft: Raft, leader: watch::Sender<Option<Leader>>, shared: Arc<ReplicaContext>) {
    let mut metrics = raft.metrics();
    loop {
        let (now, failed) = {
            let m = metrics.borrow_watched();
            let now = m.current_leader.and_then(|id| {
                let node = m.membership_config.get_node(&id)?;
                Some(Leader {
                    id,
                    name: node.name.clone(),
                    address: node.address.clone(),
                    term: m.current_term,
                })
            });
            (now, m.running_state.as_ref().err().map(ToString::to_string))
        };
        leader.send_if_modified(|current| {
            let changed = *current != now;
            *current = now;
            changed
        });
        if let Some(reason) = failed {
            // openraft puts a log ID in debug format and the name of a type before our own error.
            let cause = reason.rsplit("std::io::error::Error: ").next();
            let reason = cause.unwrap_or(&reason).to_owned();
            log!(RaftFailed, %reason, "raft failed: this member must stop serving");
            shared.failed.set(&reason);
            return;
        }
        if metrics.changed().await.is_err() {
            // A graceful shutdown would have stopped this task first.
            log!(
                RaftFailed,
                "raft stopped unexpectedly: this member must stop serving"
            );
            return shared
                .failed
                .set("raft stopped unexpectedly; this is a bug");
        }
    }
}

/// Triggers a snapshot when the log reaches its size threshold.
async fn make_snapshots(raft: Raft, full: Arc<Notify>) {
    loop {
        full.notified().await;
        if raft.trigger().snapshot().await.is_err() {
            return;
        }
    }
}
