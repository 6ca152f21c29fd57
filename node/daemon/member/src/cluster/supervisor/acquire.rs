//! Starts to serve a gateway: installs its SAs, and takes its addresses once the lease is granted.

use super::{AssignedGateway, GatewayStage, GatewaySupervisor, micros};
use crate::cluster::{TakeoverPhase, TimelineEntry, handover::HeldGateway};
use evergate_catalog::log;
use evergate_gateway::{
    serve::{PreparedGateway, prepare},
    service::GatewayService,
    takeover::standby::Preinstalled,
};
use evergate_model::GatewayId;
use evergate_tasks::Task;
use futures::FutureExt;
use std::{future::pending, panic::resume_unwind, sync::Arc, time::Instant};
use tokio::task::JoinError;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

impl GatewaySupervisor {
    /// Preinstalls the Child SAs of the gateways whose SAs are not installed on this member.
    pub(super) fn stand_by(&mut self) {
        // A gateway that waits for its lease must not be delayed by preinstallation.
        let is_waiting = |a: &AssignedGateway| matches!(a.stage, GatewayStage::Prepared(_));
        if self.assigned.values().any(is_waiting) {
            return;
        }
        let is_elsewhere =
            |id: &GatewayId| !self.assigned.contains_key(id) && !self.lingering.contains_key(id);
        let all = self.gateways.parts.policy.load().gateway_ids();
        let others = all.into_iter().filter(is_elsewhere).collect();
        self.standby.follow(&others);
    }

    /// Installs the SAs of a gateway that was assigned to this process.
    pub(super) async fn prepare(&mut self, gateway: GatewayId, epoch: u32) {
        self.begun.insert(gateway, epoch);
        let started = Instant::now();
        let ike_sas = self.replica.read(|state| state.established(gateway));
        let acquired = TimelineEntry::Acquired { ike_sas };
        self.coordinator.timeline.note((gateway, epoch), acquired);
        // A packet that came before its flow's entry would be refused, or translated anew.
        let streamed = self.streams.acquire(gateway, epoch).shared();
        let preinstalled = self.standby.take(gateway);
        let service = preinstalled.new_service(&self.gateways.parts, gateway, epoch);
        let passive = service.passive.clone();
        let ended = Arc::clone(&self.ended);
        Task::essential("takeover").spawn(async move {
            passive.cancelled().await;
            ended.notify_one();
        });
        if let Some(former) = self.lingering.remove(&gateway) {
            former.end();
        }
        // Hold packets that arrive before the lease.
        let mut held = HeldGateway::begin(&service, &self.gateways.relays);
        held.packets(&service);
        let prepared = match self.may_announce_early(&service, &held) {
            true => {
                self.install_and_announce(&service, preinstalled, streamed.clone())
                    .await
            }
            false => self.install(&service, preinstalled),
        };
        streamed.await;
        self.gateways
            .parts
            .events
            .prepared(gateway, epoch, started.elapsed());
        let name = service.name();
        log!(
            GatewayPrepared,
            gateway = name,
            epoch,
            took_us = micros(started),
            "acquired gateway {name} in epoch {epoch}"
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
    }

    /// Installs the SAs while the lease is requested.
    fn install(
        &self,
        service: &Arc<GatewayService>,
        preinstalled: Preinstalled,
    ) -> PreparedGateway {
        self.coordinator.leases.renew();
        let prepared = prepare(service, preinstalled);
        self.register(service);
        prepared
    }

    /// Registers a service, and asks the lease keeper to open its gate and the dead-man switch as
    /// soon as possible.
    fn register(&self, service: &Arc<GatewayService>) {
        self.gateways.register(service);
        self.coordinator.leases.renew();
    }

    /// Whether the peers' packets should come here while the SAs are still being installed. The
    /// packets must all wait in the queue: with only some of the policies installed, a packet could
    /// take a wrong tunnel (invariant 9). In a handover the packets wait at the former owner, which
    /// keeps them in order, and a load balancer ignores announcements.
    fn may_announce_early(&self, service: &GatewayService, held: &HeldGateway) -> bool {
        let policy = service.parts.policy.load();
        // Without inner addresses, the outer addresses attract cleartext too. If a packet's own SA
        // is not installed yet, a wider SA of another gateway would carry the packet.
        let has_inner = policy
            .gateway(service.gateway)
            .is_some_and(|g| !g.inner.is_empty());
        service.parts.plane.capabilities().holds_esp
            && (has_inner || self.assigned.is_empty())
            && held.has_addresses()
            && !policy.is_forwarded(service.gateway)
            && service.began_by_takeover()
    }

    /// Installs the SAs on another thread, and takes the outer addresses as soon as the lease
    /// allows. Packets that peers send meanwhile are then delayed instead of lost.
    async fn install_and_announce(
        &mut self,
        service: &Arc<GatewayService>,
        preinstalled: Preinstalled,
        streamed: impl Future<Output = ()>,
    ) -> PreparedGateway {
        self.register(service);
        let own = Arc::clone(service);
        let mut installing =
            Task::essential("takeover").spawn_blocking(move || prepare(&own, preinstalled));
        let leased = async {
            streamed.await;
            while !service.may_send() || self.coordinator.is_in_holdover(service) {
                self.coordinator.supervisor.arrival().await;
            }
        };
        let installed = tokio::select! {
            biased;
            installed = &mut installing => installed,
            () = leased => {
                self.address_manager.take_outer(&service.parts.policy.load(), service.gateway);
                installing.await
            }
        };
        match installed.map_err(JoinError::try_into_panic) {
            Ok(prepared) => prepared,
            Err(Ok(panic)) => resume_unwind(panic),
            // The runtime is shutting down, and drops this task too.
            Err(Err(_)) => pending().await,
        }
    }

    /// Starts serving prepared gateways that have a lease.
    pub(super) fn serve(&mut self) {
        let policy = self.gateways.parts.policy.load_full();
        for (gateway, assignment) in &mut self.assigned {
            let ready =
                matches!(&assignment.stage, GatewayStage::Prepared(p) if p.service().may_send());
            // Holdover only continues a service: an announcement needs a lease.
            if !ready || self.coordinator.is_in_holdover(&assignment.service) {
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
            self.streams.serve(*gateway);
            let epoch = assignment.service.epoch;
            let timeline = &self.coordinator.timeline;
            let of = (*gateway, epoch);
            timeline.phase(of, TakeoverPhase::Announce, started..Instant::now());
            timeline.phase(of, TakeoverPhase::Lease, assignment.installed..started);
            let name = policy.gateway_name(*gateway);
            log!(
                GatewayTaken,
                gateway = name,
                epoch,
                took_us = micros(started),
                "serving gateway {name} in epoch {epoch}"
            );
        }
    }
}
