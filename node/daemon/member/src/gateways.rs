//! The virtual gateways that this process serves.

use crate::{
    balance::departure::Moves,
    capabilities,
    relay::{RelayCounts, Relays, Stage},
};
use evergate_dataplane::{HeldPacket, PlaneEvent};
use evergate_gateway::{
    initiator::acquire::TriggerPacket,
    service::{GatewayService, ServiceParts},
};
use evergate_ike::policy::Policy;
use evergate_model::GatewayId;
use evergate_sync::RwLock;
use std::{collections::BTreeMap, net::IpAddr, sync::Arc};
use tokio::sync::watch;

pub use evergate_handle::ServedGateway;

/// The virtual gateways that this process serves, each by a [`GatewayService`].
pub struct Gateways {
    /// Components shared by the services.
    pub parts: Arc<ServiceParts>,
    /// The queues of the gateways that are not served here.
    pub(crate) relays: Arc<Relays>,
    services: RwLock<BTreeMap<GatewayId, Arc<GatewayService>>>,
    served: watch::Sender<Vec<ServedGateway>>,
    changes: watch::Sender<()>,
    /// The moves of SAs to siblings.
    pub(crate) moves: Moves,
}

impl Gateways {
    /// Creates an empty set.
    pub(crate) fn new(parts: ServiceParts, relays: Arc<Relays>) -> Self {
        Self {
            parts: Arc::new(parts),
            relays,
            services: RwLock::default(),
            served: watch::Sender::default(),
            changes: watch::Sender::default(),
            moves: Moves::default(),
        }
    }

    /// Registers a service to receive its gateway's messages.
    pub(crate) fn register(&self, service: &Arc<GatewayService>) {
        let mut services = self.services.write();
        services.insert(service.gateway, Arc::clone(service));
        self.changes.send_replace(());
    }

    /// Unregisters a gateway's service.
    pub(crate) fn unregister(&self, gateway: GatewayId) {
        let mut services = self.services.write();
        services.remove(&gateway);
        drop(services);
        self.changes.send_replace(());
        self.parts.events.release(gateway);
    }

    /// Returns the local service of a gateway.
    pub fn get(&self, gateway: GatewayId) -> Option<Arc<GatewayService>> {
        let services = self.services.read();
        services.get(&gateway).cloned()
    }

    /// Returns all local services.
    pub fn all(&self) -> Vec<Arc<GatewayService>> {
        let services = self.services.read();
        services.values().cloned().collect()
    }

    /// Watches the gateways that have their addresses here, and may send.
    pub fn served(&self) -> watch::Receiver<Vec<ServedGateway>> {
        self.served.subscribe()
    }

    /// Watches for changes of the policy in force, the local services and this host's addresses.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Waits until the policy in force meets a condition.
    pub(crate) async fn until_policy(&self, is_met: impl Fn(&Policy) -> bool) {
        self.parts.until_policy(self.changes(), is_met).await;
    }

    /// Publishes this host's addresses.
    pub(crate) fn set_host_addresses(&self, addresses: Vec<IpAddr>) {
        self.parts.local.addresses.store(Arc::new(addresses));
        self.changes.send_replace(());
    }

    /// Whether a service has its SAs, its addresses and a lease.
    pub fn is_served(&self, service: &GatewayService) -> bool {
        let is_it =
            |served: &ServedGateway| (served.id, served.epoch) == (service.gateway, service.epoch);
        service.may_send() && self.served.borrow().iter().any(is_it)
    }

    /// Publishes the running services that have a lease.
    pub(crate) fn set_running<'a>(&self, running: impl Iterator<Item = &'a GatewayService>) {
        let policy = self.parts.policy.load();
        let describe = |service: &GatewayService| ServedGateway {
            id: service.gateway,
            epoch: service.epoch,
            config: policy.gateway(service.gateway).cloned(),
        };
        let now: Vec<ServedGateway> = running.filter(|s| s.may_send()).map(describe).collect();
        self.served
            .send_if_modified(|served| std::mem::replace(served, now) != *served);
    }

    /// The gateways that have an outer address of ours. Without configured gateways there is one,
    /// with all addresses.
    pub(crate) fn at(&self, local: IpAddr) -> Vec<GatewayId> {
        let policy = self.parts.policy.load();
        match policy.gateways.is_empty() {
            true => vec![GatewayId(0)],
            false => policy.gateways_at(local).map(|g| g.id).collect(),
        }
    }

    /// The local services of the gateways that have an outer address.
    pub(crate) fn services_at(&self, local: IpAddr) -> impl Iterator<Item = Arc<GatewayService>> {
        self.at(local).into_iter().filter_map(|id| self.get(id))
    }

    /// Requests the Child SA for the packet of a [`PlaneEvent::NoChild`]. Returns the gateway that
    /// must set it up, if that is not served here.
    pub(crate) fn acquire(&self, event: &PlaneEvent) -> Option<GatewayId> {
        let PlaneEvent::NoChild {
            src,
            dst,
            protocol,
            ports,
            interface,
        } = *event
        else {
            return None;
        };
        let packet = TriggerPacket {
            src,
            dst,
            protocol,
            ports,
            interface,
        };
        let policy = self.parts.policy.load();
        let (gateway, target) = self.parts.log.read(|state| packet.target(&policy, state))?;
        let Some(service) = self.get(gateway) else {
            return Some(gateway);
        };
        service.acquire(target, &packet);
        None
    }

    /// Passes an event to the owner of a gateway that is served elsewhere.
    pub(crate) fn relay_event(&self, gateway: GatewayId, event: PlaneEvent) {
        if self.parts.policy.load().gateway(gateway).is_some()
            && self.relays.stage(gateway) == Stage::Elsewhere
        {
            let event = HeldPacket::Event(Box::new(event));
            self.relays.queue(gateway).offer(event);
        }
    }

    /// The packets that this process has relayed, and that were relayed to it.
    pub fn relay_counts(&self) -> RelayCounts {
        self.relays.counts()
    }

    /// Why packets for other members are lost at the moment, as sentences.
    pub fn relay_problems(&self) -> Vec<String> {
        self.relays.problems()
    }

    /// Returns the local service that owns a Child SA.
    pub(crate) fn of_child(&self, spi_in: u32) -> Option<Arc<GatewayService>> {
        let log = &self.parts.log;
        let gateway = log.read(|state| Some(state.sa(state.spi_owner(spi_in)?)?.gateway))?;
        self.get(gateway)
    }

    /// Activates a policy, with its ACME certificates and restricted to the capabilities of all
    /// members, and updates routes and timers.
    pub(crate) async fn adopt_policy(&self, policy: &Arc<Policy>) {
        let parts = &self.parts;
        let (acme, can) = parts.log.read(|s| (Arc::clone(s.acme()), s.capabilities()));
        let policy = capabilities::narrowed(&acme.added_to(policy), can);
        let former = parts.policy.swap(Arc::clone(&policy));
        crate::marked::follow_policy(&policy);
        parts
            .protection
            .set_policy(&parts.plane, &policy, &parts.log);
        self.changes.send_replace(());
        let connections = former.has_other_tables_of(&policy).then(|| {
            let changed = former.connections.difference(&policy.connections);
            Arc::new(changed.entries().map(|c| c.name.clone()).collect())
        });
        for service in self.all() {
            service.policy_changed(connections.clone()).await;
        }
    }
}
