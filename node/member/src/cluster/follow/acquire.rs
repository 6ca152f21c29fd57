//! Starts to serve a gateway: installs its SAs, and takes its addresses once the lease is there.

use super::{AssignedGateway, GatewayStage, GatewaySupervisor, micros};
use crate::cluster::{TakeoverPhase, handover_relay::HandoverQueue};
use evergate_dataplane::Gate;
use evergate_gateway::serve::prepare;
use evergate_model::GatewayId;
use std::time::Instant;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::info;

impl GatewaySupervisor {
    /// Installs the SAs of a gateway that was assigned to this process.
    pub(super) fn prepare(&mut self, gateway: GatewayId, epoch: u32) {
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
    pub(super) fn serve(&mut self) {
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
}
