//! The virtual gateways that this process serves.

use crate::{capabilities, handovers::Handovers};
use evergate_gateway::service::{GatewayService, ServiceParts};
use evergate_ike::policy::{GatewayConfig, Policy};
use evergate_model::GatewayId;
use evergate_sync::RwLock;
use std::{collections::BTreeMap, net::IpAddr, sync::Arc};
use tokio::sync::watch;

/// A virtual gateway that this process serves with a valid lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedGateway {
    /// The gateway's ID.
    pub id: GatewayId,
    /// The epoch that the gateway is served in.
    pub epoch: u32,
    /// The gateway's name and addresses; `None` for the one gateway of a standalone member.
    pub config: Option<GatewayConfig>,
}

/// The virtual gateways that this process serves, each by a [`GatewayService`].
pub struct Gateways {
    /// Components shared by the services.
    pub parts: Arc<ServiceParts>,
    /// Packets held for gateways that are being taken or handed over.
    pub(crate) handovers: Arc<Handovers>,
    services: RwLock<BTreeMap<GatewayId, Arc<GatewayService>>>,
    served: watch::Sender<Vec<ServedGateway>>,
}

impl Gateways {
    /// Creates an empty set.
    pub(crate) fn new(parts: ServiceParts, handovers: Arc<Handovers>) -> Self {
        Self {
            parts: Arc::new(parts),
            handovers,
            services: RwLock::default(),
            served: watch::Sender::default(),
        }
    }

    /// Registers a service to receive its gateway's messages.
    pub(crate) fn register(&self, service: &Arc<GatewayService>) {
        let mut services = self.services.write();
        services.insert(service.gateway, Arc::clone(service));
    }

    /// Unregisters a gateway's service.
    pub(crate) fn unregister(&self, gateway: GatewayId) {
        let mut services = self.services.write();
        services.remove(&gateway);
        drop(services);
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

    /// The gateway that has an outer address of ours. Without configured gateways there is one,
    /// with all addresses.
    pub(crate) fn at(&self, local: IpAddr) -> Option<GatewayId> {
        let policy = self.parts.policy.load();
        match policy.gateways.as_slice() {
            [] => Some(GatewayId(0)),
            all => {
                let has = |nets: &[ipnet::IpNet]| nets.iter().any(|n| n.addr() == local);
                Some(all.iter().find(|g| has(&g.outer))?.id)
            }
        }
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
        parts.policy.store(Arc::clone(&policy));
        crate::marked::follow_policy(&policy);
        (parts.protection).set_policy(&parts.plane, &policy, &parts.log);
        for service in self.all() {
            service.policy_changed().await;
        }
    }
}
