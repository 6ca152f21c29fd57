//! Gives up gateways gracefully: by handover, or by releasing them when the process stops.

use super::{AssignedGateway, GatewayStage, GatewaySupervisor, micros};
use crate::cluster::{
    TakeoverCause, TakeoverPhase, TimelineEntry,
    handover::{HandedOver, HeldGateway, spis},
    message::LeaderRequest,
};
use crate::streamed::{CATCH_UP_TIMEOUT, FLUSH_TIMEOUT};
use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_gateway::{
    accounting::supervision::last_report, lifetimes::terminations, service::GatewayService,
};
use evergate_model::GatewayId;
use evergate_ownership::leadership::HandOver;
use evergate_state::{Command, Outcome};
use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep_until, timeout};

evergate_catalog::limits! {
    /// Handover timeout for workers and the commit. Then others wait for the lease to expire.
    const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

    /// Handover timeout once the lease has expired. There is no majority to wait for.
    const NO_LEASE_TIMEOUT: Duration = Duration::from_millis(200);

    /// Time that a stopping member waits for others to take its gateways. After that the gateways
    /// are released.
    const LEAVING: Duration = Duration::from_secs(1);
}

/// Polling interval during that wait.
const ASK_AGAIN: Duration = Duration::from_millis(10);

/// The time by which an SA can outlast its deadline while workers wait for their last commits.
const DEADLINE_SLACK: Duration = Duration::from_millis(50);

impl GatewaySupervisor {
    fn serves_any(&self) -> bool {
        let served =
            |assignment: &AssignedGateway| matches!(assignment.stage, GatewayStage::Served);
        self.assigned.values().any(served)
    }

    /// Hands a gateway over to another process.
    pub(super) async fn hand_over(&mut self, wanted: HandOver) {
        let HandOver { gateway, epoch, to } = wanted;
        let assignment = self.assigned.get(&gateway).filter(|assignment| {
            assignment.service.epoch == epoch && matches!(assignment.stage, GatewayStage::Served)
        });
        if let Some(service) = assignment.map(|assignment| Arc::clone(&assignment.service)) {
            let name = service.name();
            // Nobody serves while an owner that has withdrawn waits.
            if service.may_send() {
                // The successor may have died together with the majority.
                let caught_up = self.streams.flush(&to.member, CATCH_UP_TIMEOUT);
                self.while_leased(&service, caught_up).await;
            }
            let command = Command::AssignGateway {
                gateway,
                member: to.member.clone(),
                incarnation: to.incarnation,
                expected_epoch: epoch,
            };
            log!(
                HandingOver,
                gateway = name,
                epoch,
                to = to.member,
                "handing gateway {name} over to {}",
                to.member
            );
            self.leave(gateway, command).await;
        }
    }

    /// Releases a gateway gracefully: commits its workers' pending changes, stops sending, and
    /// commits the replay edges in the same entry that ends the epoch. Later packets are held for
    /// the successor.
    async fn leave(&mut self, gateway: GatewayId, last: Command) {
        let began = Instant::now();
        let Some((service, mut held)) = self.drain(gateway).await else {
            return;
        };
        let drained = Instant::now();
        let name = service.name();
        held.packets(&service);
        service.stop_sending();
        let successor = match &last {
            Command::AssignGateway { member, .. } => Some(member.clone()),
            _ => None,
        };
        let flushed = successor
            .as_ref()
            .map(|to| self.streams.flush(to, FLUSH_TIMEOUT));
        self.publish();
        // Addresses that were not blocked could send until the lease expires, so they must be
        // removed.
        let silent = self.coordinator.leases.silenced().await;
        let lingers = silent && successor.is_some();
        if !lingers {
            self.remove_addresses(gateway);
        }
        let handed_over = HandedOver::new(Arc::clone(&service), held);
        if let Some(flushed) = flushed {
            flushed.await;
        }
        let is_committed = self.end_epoch(&service, last).await;
        if let Some(to) = successor.filter(|_| is_committed) {
            let timeline = &self.coordinator.timeline;
            let of = (gateway, service.epoch + 1);
            timeline.phase(of, TakeoverPhase::Drain, began..drained);
            timeline.phase(of, TakeoverPhase::Release, drained..Instant::now());
            let from = Some(self.coordinator.me.member.as_str());
            timeline.root(of, &name, "handover", (from, &to), began);
            let assigned = TimelineEntry::Assigned {
                from: self.coordinator.me.member.clone(),
                to,
                cause: TakeoverCause::Handover,
                carried_until: Some(drained),
            };
            timeline.note(of, assigned);
        }
        if !(lingers && is_committed) {
            self.remove_addresses(gateway);
            return handed_over.remove();
        }
        log!(
            HandedOver,
            gateway = name,
            epoch = service.epoch,
            took_us = micros(drained),
            "gateway {name} was handed over to another member"
        );
        self.lingering.insert(gateway, handed_over.linger());
    }

    /// Lets a gateway's workers finish. Later IKE messages wait in the returned queue.
    async fn drain(&mut self, gateway: GatewayId) -> Option<(Arc<GatewayService>, HeldGateway)> {
        let assignment = self.assigned.get(&gateway)?;
        let service = Arc::clone(&assignment.service);
        let tasks = assignment.tasks.clone();
        let held = HeldGateway::begin(&service, &self.gateways.relays);
        assignment.stop.cancel();
        tasks.close();
        let ended = async {
            tokio::select! {
                biased;
                () = tasks.wait() => {}
                () = terminations::enforce_deadlines(&service, DEADLINE_SLACK) => {}
            }
        };
        if self.while_leased(&service, ended).await.is_none() {
            log!(
                DrainIncomplete,
                gateway = service.name(),
                "the workers did not finish in time for the handover"
            );
        }
        Some((service, held))
    }

    /// Commits the end of a service's epoch, and forgets the gateway even if that fails. Returns
    /// whether it was committed.
    async fn end_epoch(&mut self, service: &GatewayService, last: Command) -> bool {
        let gateway = service.gateway;
        let replica = self.replica.clone();
        let ended = commit_end(&replica, service, last);
        let done = self.while_leased(service, ended).await;
        if done.is_none() {
            let name = service.name();
            log!(
                HandoverFailed,
                gateway = name,
                "the release of gateway {name} was not committed in time: no quorum"
            );
        }
        self.coordinator.leases.drop_gateway(gateway);
        self.gateways.unregister(gateway);
        self.streams.release(gateway);
        self.coordinator.leases.renew();
        self.assigned.remove(&gateway);
        done == Some(true)
    }

    fn remove_addresses(&mut self, gateway: GatewayId) {
        let policy = self.gateways.parts.policy.load();
        self.address_manager.leave(&policy, gateway);
    }

    /// Removes what is left of the gateways that have lingered for long enough.
    pub(super) fn end_lingering(&mut self) {
        let now = Instant::now();
        let over = self.lingering.extract_if(.., |_, left| left.until <= now);
        for (gateway, left) in over.collect::<Vec<_>>() {
            self.remove_addresses(gateway);
            left.end();
        }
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
            let gateway = service.gateway;
            let epoch = service.epoch;
            let leased = !self.coordinator.lease_left(gateway, epoch).is_zero();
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
    pub(super) async fn give_up(mut self) {
        self.leaving = true;
        self.share();
        let wanted = LeaderRequest::Leave(self.coordinator.me.clone());
        let until = Instant::now() + LEAVING;
        // Do this even without gateways, or the leader could assign a gateway to a process that has
        // ended.
        if !self.health.has_failed()
            && matches!(
                timeout(LEAVING, self.coordinator.ask(&wanted)).await,
                Ok(Ok(()))
            )
            && !self.coordinator.is_alone()
        {
            while self.serves_any() && Instant::now() < until {
                self.coordinator.leases.renew();
                let _ = timeout(ASK_AGAIN, self.coordinator.supervisor.arrival()).await;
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
                self.leave(gateway, last).await;
            }
        }
        self.withdraw().await;
        while let Some(until) = self.lingering.values().map(|l| l.until).max() {
            sleep_until(until.into()).await;
            self.end_lingering();
        }
        // Stop prepared but unserved gateways from sending too, so that the dead-man switch can be
        // removed. They may have their outer addresses already.
        for (gateway, assignment) in &self.assigned {
            assignment.service.stop_sending();
            self.address_manager
                .leave(&self.gateways.parts.policy.load(), *gateway);
        }
        self.publish();
    }
}

/// Commits the replay edges and the sessions' traffic together with the end of this epoch. Returns
/// whether it succeeded.
async fn commit_end(replica: &Replica, service: &GatewayService, last: Command) -> bool {
    let gateway = service.gateway;
    let edges = service.parts.plane.replay_edges(&spis(service));
    let report = Command::ReportReplayEdges {
        gateway,
        epoch: service.epoch,
        edges,
    };
    let commands = [Some(report), last_report(service), Some(last)];
    let commands = commands.into_iter().flatten().collect();
    let done = timeout(RELEASE_TIMEOUT, replica.propose(commands)).await;
    let failed = |why: &dyn std::fmt::Display| {
        let name = service.name();
        log!(
            HandoverFailed,
            gateway = name,
            "the release of gateway {name} was not committed: {why}"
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
