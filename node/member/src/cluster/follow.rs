//! Serves virtual gateways according to the replicated state and the leases.
//!
//! A gateway assigned to this process is first *prepared*: its SAs are installed in the data plane,
//! but nothing is sent yet. Once the lease is granted it is *served*: its addresses are added and
//! announced, and its workers run. When the assignment ends, everything stops at once. If only the
//! lease expires, the gate closes and nothing else changes.
//!
//! After a handover, packets that still arrive for the gateway are *relayed* to its successor.

use super::{
    Coordinator, MemberContext, TakeoverPhase,
    handover_relay::{HandoverQueue, HandoverRelay, records},
    message::{HandOver, LeaderRequest},
    now,
    relay::Relay,
};
use crate::{gateways::Gateways, health::Health, machine::AddressManager, pools::OutsiderTracker};
use evergate_cluster::Replica;
use evergate_dataplane::Gate;
use evergate_gateway::{
    children::uninstall,
    serve::{PreparedGateway, prepare},
    service::GatewayService,
    sessions::last_report,
};
use evergate_host::upkeep::{Upkeep, UpkeepPart};
use evergate_model::GatewayId;
use evergate_state::{Command, MemberCapabilities, Outcome};
use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, PoisonError, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::{
    sync::Notify,
    task::JoinHandle,
    time::{MissedTickBehavior, interval, sleep_until, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{info, warn};

/// Interval between checks, in addition to those triggered by changes.
const PERIOD: Duration = Duration::from_millis(50);

/// Timeout for gracefully releasing a gateway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Time without a lease after which waiting for a majority is pointless.
const NO_LEASE_TIMEOUT: Duration = Duration::from_millis(200);

/// Time a stopping process waits for others to take its gateways.
const LEAVING: Duration = Duration::from_secs(1);

/// Polling interval during that wait.
const ASK_AGAIN: Duration = Duration::from_millis(10);

/// The lifecycle stage of a gateway.
enum GatewayStage {
    Prepared(PreparedGateway),
    Served,
    /// Stopping; its SAs are being removed from the data plane.
    Ending,
}

/// A gateway that is or was assigned to this process.
struct AssignedGateway {
    service: Arc<GatewayService>,
    stage: GatewayStage,
    stop: CancellationToken,
    tasks: TaskTracker,
    /// Packets that arrived before it is served.
    held: HandoverQueue,
    /// When its SAs were installed.
    installed: Instant,
}

/// Starts and stops gateway services.
struct GatewaySupervisor {
    coordinator: Arc<Coordinator>,
    gateways: Arc<Gateways>,
    replica: Replica,
    upkeep: Arc<Upkeep>,
    health: Health,
    address_manager: Box<dyn AddressManager>,
    outsiders: OutsiderTracker,
    assigned: BTreeMap<GatewayId, AssignedGateway>,
    /// Gateways that were handed over, but whose packets still arrive here.
    relays: BTreeMap<GatewayId, HandoverRelay>,
    /// The last epoch this process started, by gateway.
    begun: BTreeMap<GatewayId, u32>,
    /// The last epoch this process released, by gateway.
    given_back: BTreeMap<GatewayId, u32>,
    /// Notified when a gateway's tasks have ended.
    ended: Arc<Notify>,
    /// Whether the process is stopping and accepts no new gateways.
    leaving: bool,
    /// The last time a lease was valid while releasing a gateway.
    leased: Option<Instant>,
    /// The active policy version and the capabilities common to all members.
    policy: (u64, MemberCapabilities),
}

/// Serves the gateways assigned to this process until cancelled, then releases them all.
pub(super) async fn run(
    context: MemberContext,
    address_manager: Box<dyn AddressManager>,
    stop: CancellationToken,
) {
    let MemberContext {
        coordinator,
        gateways,
        replica,
        upkeep,
        health,
    } = context;
    let mut applied = replica.applied();
    let mut period = interval(PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let policy = replica.read(|s| (s.policy_version(), s.capabilities()));
    let mut supervisor = GatewaySupervisor {
        coordinator: Arc::clone(&coordinator),
        gateways,
        replica,
        upkeep,
        health,
        address_manager,
        outsiders: OutsiderTracker::default(),
        assigned: BTreeMap::new(),
        relays: BTreeMap::new(),
        begun: BTreeMap::new(),
        given_back: BTreeMap::new(),
        ended: Arc::new(Notify::new()),
        leaving: false,
        leased: None,
        policy,
    };
    let ended = Arc::clone(&supervisor.ended);
    loop {
        tokio::select! {
            () = stop.cancelled() => return supervisor.give_up().await,
            _ = period.tick() => {}
            changed = applied.changed() => if changed.is_err() { return supervisor.give_up().await },
            () = coordinator.changed.notified() => {}
            () = ended.notified() => {}
        }
        supervisor.reconcile().await;
    }
}

impl GatewaySupervisor {
    fn serves_any(&self) -> bool {
        let served =
            |assignment: &AssignedGateway| matches!(assignment.stage, GatewayStage::Served);
        self.assigned.values().any(served)
    }

    async fn reconcile(&mut self) {
        self.adopt().await;
        let id = self.coordinator.cluster.id();
        if self.replica.read(|state| state.dismissed(id).is_some()) {
            self.health
                .fail(&"this member was removed from the cluster by an operator");
        }
        let own: BTreeMap<GatewayId, u32> = self
            .replica
            .read(|state| self.coordinator.own(state))
            .into_iter()
            .collect();
        self.lose(&own);
        self.restore_addresses();
        self.clear();
        drop(self.end_expired_relays());
        let failed = self.health.has_failed();
        for (gateway, epoch) in own {
            if failed || self.leaving || self.assigned.contains_key(&gateway) {
                continue;
            }
            // Never start an epoch twice: IV counters and reservations would restart.
            if self.begun.get(&gateway).is_some_and(|e| epoch <= *e) {
                self.ask_for_another(gateway, epoch);
            } else {
                self.prepare(gateway, epoch);
            }
        }
        self.translate();
        self.serve();
        self.publish();
        let wanted = std::mem::take(
            &mut *self
                .coordinator
                .hand_over
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        );
        for wanted in wanted {
            self.hand_over(wanted).await;
        }
    }

    /// Adopts changes to the replicated policy and cookie secrets.
    async fn adopt(&mut self) {
        let (known, policy, cookies) = self.replica.read(|state| {
            let known = (state.policy_version(), state.capabilities());
            let news = known != self.policy;
            let policy = news.then(|| Arc::clone(state.policy()));
            (known, policy, state.secrets().cookies())
        });
        if let Some(policy) = policy {
            self.policy = known;
            self.gateways.adopt_policy(&policy).await;
            // The addresses may have changed.
            for (gateway, assignment) in &self.assigned {
                if matches!(assignment.stage, GatewayStage::Served) {
                    self.address_manager
                        .take(&policy, *gateway, &assignment.service.passive);
                }
            }
        }
        let in_use = &self.gateways.parts.admission.cookies;
        if let Some(cookies) = cookies.filter(|c| *c != **in_use.load()) {
            in_use.store(Arc::new(cookies));
        }
    }

    /// Restores gateway addresses that other programs removed.
    fn restore_addresses(&mut self) {
        let changed = &self.coordinator.addresses_changed;
        if changed.swap(false, Ordering::Acquire) {
            let back = self
                .address_manager
                .restore(&self.gateways.parts.policy.load());
            let failed: &[String] = &[];
            self.upkeep.note(UpkeepPart::Addresses, &back, failed);
        }
    }

    /// Keeps address translation in line with the policy and this process's epochs.
    fn translate(&mut self) {
        let policy = self.gateways.parts.policy.load();
        let changes = self.replica.read(|state| state.changes());
        let outsiders = self.outsiders.follow(&policy, &self.gateways.parts.log);
        let done = (self.address_manager).translate(&policy, &self.begun, outsiders);
        // Also after a failure, which is reported: no login waits for rules that may never come.
        self.coordinator.ruled.send_replace(changes);
        let back = matches!(done, Ok(true)).then(|| "a table for translation or pools".to_owned());
        let failed = done.err();
        self.upkeep
            .note(UpkeepPart::Nat, back.as_slice(), failed.as_slice());
    }

    /// Tells watchers which gateways are served.
    fn publish(&self) {
        let all = self.assigned.values();
        let served = all.filter(|assignment| matches!(assignment.stage, GatewayStage::Served));
        self.gateways
            .set_running(served.map(|assignment| &*assignment.service));
    }

    /// Stops gateways that were lost or reassigned.
    fn lose(&mut self, own: &BTreeMap<GatewayId, u32>) {
        let lost: Vec<GatewayId> = self
            .assigned
            .iter()
            .filter(|(gateway, assignment)| {
                let stays = own.get(gateway) == Some(&assignment.service.epoch)
                    && !assignment.service.passive.is_cancelled();
                !stays && !matches!(assignment.stage, GatewayStage::Ending)
            })
            .map(|(gateway, _)| *gateway)
            .collect();
        for gateway in lost {
            if let Some(assignment) = self.assigned.get(&gateway) {
                info!(
                    event = "gateway-lost",
                    gateway = gateway.0,
                    epoch = assignment.service.epoch,
                    "no longer serving gateway {} in epoch {}",
                    gateway.0,
                    assignment.service.epoch
                );
            }
            self.end(gateway);
        }
    }

    /// Stops at once: first sending, then the addresses, then the rest.
    fn end(&mut self, gateway: GatewayId) {
        let Some(assignment) = self.assigned.get_mut(&gateway) else {
            return;
        };
        assignment.service.stop_sending();
        assignment.held.give_up(&assignment.service);
        self.coordinator.holder().drop_gateway(gateway);
        self.address_manager
            .leave(&self.gateways.parts.policy.load(), gateway);
        self.gateways.unregister(gateway);
        // The lease keeper silences the addresses of gateways that are not served.
        self.coordinator.renew.notify_one();
        if let GatewayStage::Prepared(prepared) =
            std::mem::replace(&mut assignment.stage, GatewayStage::Ending)
        {
            // The workers remove their SAs from the data plane.
            prepared.run(&assignment.stop, &assignment.tasks);
        }
        assignment.tasks.close();
        let (tasks, ended) = (assignment.tasks.clone(), Arc::clone(&self.ended));
        tokio::spawn(async move {
            tasks.wait().await;
            ended.notify_one();
        });
    }

    /// Forgets gateways that have fully stopped.
    fn clear(&mut self) {
        self.assigned.retain(|_, assignment| {
            !matches!(assignment.stage, GatewayStage::Ending) || !assignment.tasks.is_empty()
        });
    }

    /// Releases a gateway that is still assigned to us but whose epoch has ended locally, so that
    /// it is reassigned in a new epoch.
    fn ask_for_another(&mut self, gateway: GatewayId, epoch: u32) {
        if self.given_back.insert(gateway, epoch) == Some(epoch) {
            return;
        }
        let release = Command::ReleaseGateway { gateway, epoch };
        let done = self.gateways.parts.log.propose(release);
        tokio::spawn(async move {
            if let Err(e) = done.await {
                warn!(
                    event = "handover-failed",
                    gateway = gateway.0,
                    "gateway {} was not released: {e}",
                    gateway.0
                );
            }
        });
    }

    fn prepare(&mut self, gateway: GatewayId, epoch: u32) {
        self.begun.insert(gateway, epoch);
        // The lease is requested while the SAs are installed.
        self.coordinator.renew.notify_one();
        let started = Instant::now();
        let service = self.gateways.service(gateway, epoch, Gate::closed());
        // Hold packets that arrive before the lease.
        let held = HandoverQueue::new(&service, &self.gateways.handovers);
        held.ike(&service);
        held.packets(&service);
        if let Some(handover) = self.relays.remove(&gateway) {
            handover.turn_back(&held);
        }
        let prepared = prepare(&service);
        self.gateways.register(&service);
        self.gateways
            .parts
            .events
            .prepared(gateway, epoch, started.elapsed());
        info!(
            event = "gateway-prepared",
            gateway = gateway.0,
            epoch,
            took_us = micros(started),
            "acquired gateway {} in epoch {epoch}",
            gateway.0
        );
        let installed = Instant::now();
        let timeline = &self.coordinator.timeline;
        timeline.phase((gateway, epoch), TakeoverPhase::Install, started..installed);
        let assignment = AssignedGateway {
            installed,
            service,
            stage: GatewayStage::Prepared(prepared),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            held,
        };
        self.assigned.insert(gateway, assignment);
        self.coordinator.renew.notify_one();
    }

    /// Starts serving prepared gateways that have a lease.
    fn serve(&mut self) {
        let policy = self.gateways.parts.policy.load_full();
        for (gateway, assignment) in &mut self.assigned {
            let ready =
                matches!(&assignment.stage, GatewayStage::Prepared(p) if p.service().may_send());
            if !ready {
                continue;
            }
            let GatewayStage::Prepared(prepared) =
                std::mem::replace(&mut assignment.stage, GatewayStage::Served)
            else {
                continue;
            };
            let started = Instant::now();
            self.address_manager
                .take(&policy, *gateway, &assignment.service.passive);
            prepared.run(&assignment.stop, &assignment.tasks);
            assignment.held.resume(&assignment.service);
            let epoch = assignment.service.epoch;
            let (timeline, of) = (&self.coordinator.timeline, (*gateway, epoch));
            timeline.phase(of, TakeoverPhase::Announce, started..Instant::now());
            timeline.phase(of, TakeoverPhase::Lease, assignment.installed..started);
            info!(
                event = "gateway-taken",
                gateway = gateway.0,
                epoch,
                took_us = micros(started),
                "serving gateway {} in epoch {epoch}",
                gateway.0
            );
        }
    }

    /// Hands a gateway over to another process.
    async fn hand_over(&mut self, wanted: HandOver) {
        let HandOver { gateway, epoch, to } = wanted;
        let serves = self.assigned.get(&gateway).is_some_and(|assignment| {
            assignment.service.epoch == epoch && matches!(assignment.stage, GatewayStage::Served)
        });
        if serves {
            let relay = Relay::open(&self.coordinator, &to.member, gateway, epoch + 1).await;
            let relay = relay.inspect_err(|e| {
                warn!(
                    event = "relay-failed",
                    gateway = gateway.0,
                    epoch,
                    "packets for gateway {} are lost during the handover: {e}",
                    gateway.0
                );
            });
            let command = Command::AssignGateway {
                gateway,
                member: to.member.clone(),
                incarnation: to.incarnation,
                expected_epoch: epoch,
            };
            info!(
                event = "handing-over",
                gateway = gateway.0,
                epoch,
                to = to.member,
                "handing gateway {} over to {}",
                gateway.0,
                to.member
            );
            self.leave(gateway, command, relay.ok()).await;
        }
    }

    /// Releases a gateway gracefully: commits its workers' pending changes, stops sending, and
    /// commits the replay edges in the same entry that ends the epoch. Later packets are held for
    /// the successor.
    async fn leave(&mut self, gateway: GatewayId, last: Command, relay: Option<Relay>) {
        let Some(assignment) = self.assigned.get_mut(&gateway) else {
            return;
        };
        let began = Instant::now();
        let successor = match &last {
            Command::AssignGateway { member, .. } => Some(member.clone()),
            _ => None,
        };
        let service = Arc::clone(&assignment.service);
        let held = HandoverQueue::new(&service, &self.gateways.handovers);
        held.ike(&service);
        assignment.stop.cancel();
        assignment.tasks.close();
        let tasks = assignment.tasks.clone();
        if self.while_leased(&service, tasks.wait()).await.is_none() {
            warn!(
                event = "drain-incomplete",
                gateway = gateway.0,
                "the workers did not end in time"
            );
        }
        let started = Instant::now();
        held.packets(&service);
        service.stop_sending();
        self.publish();
        // Addresses that were not silenced could send until the lease expires, so they must be
        // removed.
        let silent = self.coordinator.silenced().await;
        let relay = relay.filter(|_| silent);
        if relay.is_none() {
            held.hold.close();
            self.address_manager
                .leave(&self.gateways.parts.policy.load(), gateway);
        }
        let records = records(&service);
        let replica = self.replica.clone();
        let ended = commit_end(&replica, &service, last);
        let done = self.while_leased(&service, ended).await;
        if done.is_none() {
            warn!(
                event = "handover-failed",
                gateway = gateway.0,
                "the release of gateway {} was not committed in time: no quorum",
                gateway.0
            );
        }
        self.coordinator.holder().drop_gateway(gateway);
        self.gateways.unregister(gateway);
        self.coordinator.renew.notify_one();
        self.assigned.remove(&gateway);
        if let (Some(to), Some(true)) = (successor, done) {
            let (timeline, of) = (&self.coordinator.timeline, (gateway, service.epoch + 1));
            timeline.phase(of, TakeoverPhase::Drain, began..started);
            timeline.phase(of, TakeoverPhase::Release, started..Instant::now());
            timeline.root(
                of,
                "handover",
                (Some(&self.coordinator.me.member), &to),
                began,
            );
        }
        match relay.filter(|_| done == Some(true)) {
            Some(relay) => {
                info!(
                    event = "handed-over",
                    gateway = gateway.0,
                    epoch = service.epoch,
                    took_us = micros(started),
                    "gateway {} belongs to another member",
                    gateway.0
                );
                let handover = HandoverRelay::start(service, held, records, relay);
                self.relays.insert(gateway, handover);
            }
            None => {
                held.give_up(&service);
                self.address_manager
                    .leave(&self.gateways.parts.policy.load(), gateway);
                records
                    .iter()
                    .for_each(|record| uninstall(&service, record));
            }
        }
    }

    /// Ends expired handover relays. The returned tasks finish once the successors have received
    /// all packets.
    fn end_expired_relays(&mut self) -> Vec<JoinHandle<()>> {
        let now = Instant::now();
        let over = self
            .relays
            .extract_if(.., |_, handover| handover.until <= now);
        let over: Vec<(GatewayId, HandoverRelay)> = over.collect();
        let policy = self.gateways.parts.policy.load();
        let end = |(gateway, handover): (GatewayId, HandoverRelay)| {
            self.address_manager.leave(&policy, gateway);
            handover.end()
        };
        over.into_iter().map(end).collect()
    }

    /// Waits for an operation that needs a majority, giving up on timeout or soon after the lease
    /// expires.
    async fn while_leased<T>(
        &mut self,
        service: &GatewayService,
        done: impl Future<Output = T>,
    ) -> Option<T> {
        let mut done = pin!(done);
        let until = Instant::now() + RELEASE_TIMEOUT;
        loop {
            if let Ok(done) = timeout(ASK_AGAIN, &mut done).await {
                return Some(done);
            }
            // A worker may be waiting for the rules.
            self.translate();
            let (gateway, epoch) = (service.gateway, service.epoch);
            let leased = self.coordinator.holder().may_act(gateway, epoch, now());
            if leased || self.leased.is_none() {
                self.leased = Some(Instant::now());
            }
            let hopeless = self
                .leased
                .is_some_and(|at| at.elapsed() > NO_LEASE_TIMEOUT);
            if hopeless || Instant::now() >= until {
                return None;
            }
        }
    }

    /// Gives up all gateways so that others need not wait for the leases to expire: by handover if
    /// there are other members, or else by releasing them.
    async fn give_up(mut self) {
        self.leaving = true;
        let wanted = LeaderRequest::Leave(self.coordinator.me.clone());
        let until = Instant::now() + LEAVING;
        if self.serves_any()
            && !self.health.has_failed()
            && matches!(
                timeout(LEAVING, self.coordinator.ask(&wanted)).await,
                Ok(Ok(()))
            )
            && !self.coordinator.is_alone()
        {
            while self.serves_any() && Instant::now() < until {
                self.coordinator.renew.notify_one();
                let _ = timeout(ASK_AGAIN, self.coordinator.changed.notified()).await;
                self.reconcile().await;
            }
        }
        let all: Vec<(GatewayId, u32)> = self
            .assigned
            .iter()
            .filter(|(_, assignment)| matches!(assignment.stage, GatewayStage::Served))
            .map(|(gateway, assignment)| (*gateway, assignment.service.epoch))
            .collect();
        for (gateway, epoch) in all {
            let last = Command::ReleaseGateway { gateway, epoch };
            if self.health.has_failed() {
                self.end(gateway);
            } else {
                self.leave(gateway, last, None).await;
            }
        }
        while let Some(until) = self.relays.values().map(|l| l.until).max() {
            sleep_until(until.into()).await;
            for relayed in self.end_expired_relays() {
                let _ = relayed.await;
            }
        }
        // Stop prepared but unserved gateways from sending too, so that the dead-man switch can be
        // removed.
        for assignment in self.assigned.values() {
            assignment.service.stop_sending();
        }
        self.publish();
    }
}

/// Commits the replay edges and the sessions' traffic together with the end of this epoch. Returns
/// whether it succeeded.
async fn commit_end(replica: &Replica, service: &GatewayService, last: Command) -> bool {
    let gateway = service.gateway;
    let spis: Vec<u32> = service.log.read(|state| {
        let children = state.sas_of(gateway).flat_map(|sa| sa.children());
        children.map(|child| child.spi_in).collect()
    });
    let edges = service.plane.replay_edges(&spis);
    let report = Command::ReportReplayEdges {
        gateway,
        epoch: service.epoch,
        edges,
    };
    let commands = [Some(report), last_report(service), Some(last)];
    let commands = commands.into_iter().flatten().collect();
    let done = timeout(RELEASE_TIMEOUT, replica.propose(commands)).await;
    let failed = |why: &dyn std::fmt::Display| {
        warn!(
            event = "handover-failed",
            gateway = gateway.0,
            "the release of gateway {} was not committed: {why}",
            gateway.0
        );
        false
    };
    match done {
        Ok(Ok(outcomes)) => match outcomes.last() {
            Some(Outcome::Refused(refusal)) => failed(refusal),
            _ => true,
        },
        Ok(Err(e)) => failed(&e),
        Err(e) => failed(&e),
    }
}

fn micros(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX)
}
