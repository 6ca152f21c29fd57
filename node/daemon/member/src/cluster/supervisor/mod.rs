//! Serves virtual gateways according to the replicated state and the leases.
//!
//! A gateway assigned to this process is first *prepared*: its SAs are installed in the data plane,
//! but nothing is sent yet. Once the lease is granted it is *served*: its addresses are added and
//! announced, and its workers run. When the assignment ends, everything stops at once. If only the
//! lease expires, the gateway goes on in holdover or its gate closes, and nothing else changes.
//!
//! After a handover the gateway *lingers* for a moment, with its addresses blocked.

mod acquire;
mod release;
mod shared;

use super::{
    Coordinator, MemberContext,
    handover::{HandedOver, HeldGateway},
    lease::at,
};
use crate::{
    gateways::Gateways,
    health::Health,
    machine::{AddressManager, TranslationInputs},
    streamed::Streams,
};
use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_gateway::{
    serve::PreparedGateway, service::GatewayService, takeover::standby::WarmStandby,
};
use evergate_host::drift::{DriftPart, DriftTracker};
use evergate_model::GatewayId;
use evergate_ownership::leadership::HandOver;
use evergate_state::{Command, MemberCapabilities, Tenure, Topic};
use evergate_tasks::Task;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::Notify,
    time::{MissedTickBehavior, interval},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Interval between checks while the supervisor [is busy](GatewaySupervisor::is_busy). Otherwise
/// only changes and deadlines trigger a check.
const PERIOD: Duration = Duration::from_millis(50);

/// A message to the supervisor. Each is followed by a reconciliation.
pub(super) enum SupervisorMessage {
    /// A gateway may send, or may send no more.
    LeasesChanged,
    /// This member's fitness to [attract packets](Coordinator::volunteers) may have changed.
    FitnessChanged,
    /// Another program has changed this host's addresses, possibly those of gateways.
    AddressesChanged,
    /// Another program may have removed a table for translation or pools.
    TablesChanged,
    /// Neighbours may take another member for the owner of this gateway.
    Announce(GatewayId),
    /// The leader asks for these handovers.
    HandOver(Vec<HandOver>),
}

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
    /// Packets that arrived before the gateway is served.
    held: HeldGateway,
    /// The time when the gateway's SAs were installed.
    installed: Instant,
}

/// Starts and stops gateway services.
struct GatewaySupervisor {
    coordinator: Arc<Coordinator>,
    gateways: Arc<Gateways>,
    replica: Replica,
    drift: Arc<DriftTracker>,
    health: Health,
    address_manager: Box<dyn AddressManager>,
    standby: WarmStandby,
    streams: Streams,
    assigned: BTreeMap<GatewayId, AssignedGateway>,
    /// Gateways that were handed over, and still have their addresses here.
    lingering: BTreeMap<GatewayId, HandedOver>,
    /// The last epoch this process started, by gateway.
    begun: BTreeMap<GatewayId, u32>,
    /// The last epoch this process released, by gateway.
    given_back: BTreeMap<GatewayId, u32>,
    /// The last epoch that this process lost to a takeover and has reported as ended, by gateway.
    conceded: BTreeMap<GatewayId, u32>,
    /// Notified when a gateway has stopped sending, and when its tasks have ended.
    ended: Arc<Notify>,
    /// Whether the process is stopping and accepts no new gateways.
    leaving: bool,
    /// The last time a lease was valid while releasing a gateway.
    leased: Option<Instant>,
    /// The active policy version, the capabilities common to all members, and the number of ACME
    /// certificates issued.
    policy: Option<(u64, MemberCapabilities, u64)>,
}

/// Serves the gateways assigned to this process until cancelled, then releases them all.
pub(super) async fn run(
    context: MemberContext,
    address_manager: Box<dyn AddressManager>,
    standby: WarmStandby,
    streams: Streams,
    stop: CancellationToken,
) {
    let MemberContext {
        coordinator,
        gateways,
        handle,
        drift,
        health,
    } = context;
    let replica = handle.replica.clone();
    let mut applied = replica.follow(Topic::Entries);
    let mut period = interval(PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut supervisor = GatewaySupervisor {
        coordinator: Arc::clone(&coordinator),
        gateways,
        replica,
        drift,
        health,
        address_manager,
        standby,
        streams,
        assigned: BTreeMap::new(),
        lingering: BTreeMap::new(),
        begun: BTreeMap::new(),
        given_back: BTreeMap::new(),
        conceded: BTreeMap::new(),
        ended: Arc::new(Notify::new()),
        leaving: false,
        leased: None,
        // The state may have changed since the member read its policy during the start.
        policy: None,
    };
    let ended = Arc::clone(&supervisor.ended);
    let health = supervisor.health.clone();
    let mut is_busy = true;
    let mut has_failed = false;
    loop {
        let deadline = supervisor.deadline().map(Into::into);
        tokio::select! {
            () = stop.cancelled() => return supervisor.give_up().await,
            _ = period.tick(), if is_busy => {}
            () = at(deadline) => {}
            () = health.failed(), if !has_failed => has_failed = true,
            changed = applied.changed() => if changed.is_err() { return supervisor.give_up().await },
            () = coordinator.supervisor.arrival() => {}
            () = ended.notified() => {}
        }
        // The quorum is read first: if it returns during the check, another check must follow.
        is_busy = coordinator.quorum.is_in_doubt();
        supervisor.reconcile().await;
        supervisor.stand_by();
        is_busy |= supervisor.is_busy();
    }
}

impl GatewaySupervisor {
    /// Whether there is work that no event announces: a gateway waits for its lease or is ending,
    /// Child SAs wait to be preinstalled, or the kernel has refused the rules for translation.
    fn is_busy(&self) -> bool {
        self.gateways.served().borrow().len() != self.assigned.len()
            || self.standby.has_work()
            || self.drift.is_broken(DriftPart::Nat)
    }

    /// The time of the next check that is due without any change.
    fn deadline(&self) -> Option<Instant> {
        self.lingering.values().map(|left| left.until).min()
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
        crate::balance::moves::complete(&self.gateways);
        self.lose(&own);
        self.clear();
        self.concede();
        self.end_lingering();
        let failed = self.health.has_failed();
        for (gateway, epoch) in own {
            if failed || self.leaving || self.assigned.contains_key(&gateway) {
                continue;
            }
            // Never start an epoch twice: IV counters and reservations would restart.
            if self.begun.get(&gateway).is_some_and(|e| epoch <= *e) {
                self.ask_for_another(gateway, epoch);
            } else {
                self.prepare(gateway, epoch).await;
            }
        }
        self.translate();
        self.share();
        self.serve();
        self.publish();
        for message in self.coordinator.supervisor.take() {
            self.handle(message).await;
        }
    }

    async fn handle(&mut self, message: SupervisorMessage) {
        match message {
            SupervisorMessage::LeasesChanged | SupervisorMessage::FitnessChanged => {}
            SupervisorMessage::AddressesChanged => self.restore_addresses(),
            SupervisorMessage::TablesChanged => {
                self.address_manager.check_tables();
                self.translate();
            }
            SupervisorMessage::Announce(gateway) => self.announce(gateway),
            SupervisorMessage::HandOver(all) => {
                for wanted in all {
                    self.hand_over(wanted).await;
                }
            }
        }
    }

    /// Adopts changes to the replicated policy and cookie secrets.
    async fn adopt(&mut self) {
        let (known, policy, cookies) = self.replica.read(|state| {
            let known = (
                state.policy_version(),
                state.capabilities(),
                state.acme().issued(),
            );
            let news = Some(known) != self.policy;
            let policy = news.then(|| Arc::clone(state.policy()));
            (known, policy, state.secrets().cookies())
        });
        if let Some(policy) = policy {
            self.policy = Some(known);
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

    fn announce(&mut self, gateway: GatewayId) {
        if let Some(AssignedGateway {
            service,
            stage: GatewayStage::Served,
            ..
        }) = self.assigned.get(&gateway)
            && service.may_send()
        {
            let policy = self.gateways.parts.policy.load();
            self.address_manager
                .take(&policy, gateway, &service.passive);
        }
    }

    /// Restores gateway addresses that other programs removed.
    fn restore_addresses(&mut self) {
        let back = self
            .address_manager
            .restore(&self.gateways.parts.policy.load());
        let failed: &[String] = &[];
        self.drift.note(DriftPart::Addresses, &back, failed);
    }

    /// Keeps address translation in line with the policy, the SAs and this process's gateways.
    fn translate(&mut self) {
        let policy = self.gateways.parts.policy.load();
        let changes = self.replica.read(|state| state.changes());
        let done = self.address_manager.translate(TranslationInputs {
            policy: &policy,
            epochs: &self.begun,
            served: self.assigned.keys().copied().collect(),
            log: &self.gateways.parts.log,
        });
        // Publish this even after a failure, which is reported, so that no login waits for rules
        // that may never be installed.
        self.coordinator.ruled.send_replace(changes);
        let back = matches!(done, Ok(true)).then(|| "a table for translation or pools".to_owned());
        let failed = done.err();
        self.drift
            .note(DriftPart::Nat, back.as_slice(), failed.as_slice());
    }

    /// Notifies watchers of which gateways are served.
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
                let name = assignment.service.name();
                log!(
                    GatewayLost,
                    gateway = name,
                    epoch = assignment.service.epoch,
                    "no longer serving gateway {name} in epoch {}",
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
        assignment.held.end(&assignment.service);
        self.coordinator.leases.drop_gateway(gateway);
        self.address_manager
            .leave(&self.gateways.parts.policy.load(), gateway);
        self.gateways.unregister(gateway);
        self.streams.release(gateway);
        // The lease keeper blocks the addresses of gateways that are not served.
        self.coordinator.leases.renew();
        if let GatewayStage::Prepared(prepared) =
            std::mem::replace(&mut assignment.stage, GatewayStage::Ending)
        {
            // The workers remove their SAs from the data plane.
            prepared.run(&assignment.stop, &assignment.tasks);
        }
        assignment.tasks.close();
        let tasks = assignment.tasks.clone();
        let ended = Arc::clone(&self.ended);
        Task::essential("supervisor-step").spawn(async move {
            tasks.wait().await;
            ended.notify_one();
        });
    }

    /// Tells the cluster that this process no longer forwards for the gateways that were taken from
    /// it.
    fn concede(&mut self) {
        let tenures: Vec<Tenure> = self.replica.read(|state| {
            let all = state.former_owners(state.clock()).map(|(tenure, _)| tenure);
            all.filter(|tenure| tenure.owner == self.coordinator.me)
                .cloned()
                .collect()
        });
        for tenure in tenures {
            let assignment = self.assigned.get(&tenure.gateway);
            let has_ended = assignment.is_none_or(|a| a.service.epoch != tenure.epoch);
            if has_ended && self.conceded.get(&tenure.gateway) < Some(&tenure.epoch) {
                self.conceded.insert(tenure.gateway, tenure.epoch);
                let stopped = Command::NoteFormerOwner(tenure, Duration::ZERO);
                Task::essential("supervisor-step").spawn(self.gateways.parts.log.propose(stopped));
            }
        }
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
        let name = self.gateways.parts.gateway_name(gateway);
        Task::essential("supervisor-step").spawn(async move {
            if let Err(e) = done.await {
                log!(
                    HandoverFailed,
                    gateway = name,
                    "gateway {name} was not released: {e}"
                );
            }
        });
    }
}

fn micros(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX)
}
