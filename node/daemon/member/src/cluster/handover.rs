//! Holds a gateway's packets while this process takes the gateway or hands it over. The packets
//! wait in the gateway's [relay](crate::relay) queue, so they reach whichever member serves next.

use crate::relay::{Relays, Stage};
use evergate_catalog::log;
use evergate_dataplane::{Hold, HoldScope};
use evergate_gateway::{children::uninstall, service::GatewayService};
use evergate_ike::record::Record;
use evergate_state::State;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::task::block_in_place;

evergate_catalog::limits! {
    /// How long a former owner keeps a gateway's addresses and Child SAs, and a stopping process
    /// goes on relaying. This time covers the successor's first four announcements and the packets
    /// in flight.
    const LINGER: Duration = Duration::from_secs(1);
}

/// The hold of a gateway's packets.
pub(super) struct HeldGateway {
    relays: Arc<Relays>,
    queue: Arc<Hold>,
    scope: HoldScope,
}

impl HeldGateway {
    /// Starts holding IKE messages that the data plane has already received.
    pub(super) fn begin(service: &GatewayService, relays: &Arc<Relays>) -> Self {
        relays.enter(service.gateway, Stage::Held, || {});
        Self {
            relays: Arc::clone(relays),
            queue: relays.queue(service.gateway),
            scope: HoldScope::default(),
        }
    }

    /// Whether the gateway has outer addresses of its own, all of whose packets are held.
    pub(super) fn has_addresses(&self) -> bool {
        !self.scope.addresses.is_empty()
    }

    /// Starts holding all packets. No packet is being processed when this returns.
    pub(super) fn packets(&mut self, service: &GatewayService) {
        self.scope = match service.parts.policy.load().gateway(service.gateway) {
            Some(gateway) if gateway.shared => HoldScope::of_children(spis(service)),
            Some(gateway) => {
                let outer: Vec<_> = gateway.outer.iter().map(ipnet::IpNet::addr).collect();
                HoldScope::of_addresses(&outer)
            }
            None => HoldScope::default(),
        };
        block_in_place(|| service.parts.plane.hold(&self.scope, &self.queue));
    }

    /// Releases the held packets once the gateway is served.
    pub(super) fn resume(&mut self, service: &GatewayService) {
        let scope = std::mem::take(&mut self.scope);
        let resume = || service.parts.plane.resume(&scope, &self.queue);
        block_in_place(|| self.relays.enter(service.gateway, Stage::Served, resume));
    }

    /// Leaves the packets, also the held ones, to the gateway's next owner.
    pub(super) fn end(&self, service: &GatewayService) {
        self.relays.enter(service.gateway, Stage::Elsewhere, || {});
        block_in_place(|| service.parts.plane.unhold(&self.scope, &self.queue));
    }
}

/// A gateway that was handed over. Its addresses stay for a while, blocked from sending by the
/// dead-man switch, and its Child SAs are removed when the successor no longer needs the CPUs.
pub(super) struct HandedOver {
    service: Arc<GatewayService>,
    held: HeldGateway,
    /// The gateway's final SAs.
    records: Vec<Arc<Record>>,
    /// The packets that had been relayed for the gateway before the handover.
    relayed: usize,
    /// The time at which the addresses and Child SAs are removed.
    pub(super) until: Instant,
}

impl HandedOver {
    /// Notes a gateway whose packets are held, and whose epoch is about to end.
    pub(super) fn new(service: Arc<GatewayService>, held: HeldGateway) -> Self {
        let of_gateway = |state: &State| state.sas_of(service.gateway).cloned().collect();
        Self {
            records: service.parts.log.read(of_gateway),
            relayed: held.relays.sent_for(service.gateway),
            until: Instant::now(),
            service,
            held,
        }
    }

    /// Starts the time for which the gateway lingers.
    pub(super) fn linger(self) -> Self {
        Self {
            until: Instant::now() + LINGER,
            ..self
        }
    }

    /// Ends the lingering, and logs how many packets were relayed.
    pub(super) fn end(self) {
        let name = self.service.name();
        let epoch = self.service.epoch + 1;
        let packets = self.held.relays.sent_for(self.service.gateway) - self.relayed;
        log!(
            PacketsRelayed,
            gateway = name,
            epoch,
            packets,
            "relayed {packets} packets of gateway {name} to its successor"
        );
        self.remove();
    }

    /// Removes the Child SAs, and ends the hold. The directory relays from now on.
    pub(super) fn remove(self) {
        for record in &self.records {
            uninstall(&self.service, record);
        }
        self.held.end(&self.service);
    }
}

/// The inbound SPIs of a gateway's Child SAs.
pub(super) fn spis(service: &GatewayService) -> Vec<u32> {
    service.parts.log.read(|state| {
        let children = state.sas_of(service.gateway).flat_map(|sa| sa.children());
        children.map(|child| child.spi_in).collect()
    })
}
