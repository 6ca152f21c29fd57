//! Derives this host's address translation and the rules for pools from the policy, and keeps them
//! in place.

use crate::machine::Outsiders;
use evergate_config::{DataplaneTable, MemberTable};
use evergate_gateway::service::local::IkePorts;
use evergate_host::{
    HostError, forward_in_container,
    nat::{Forwarding, Nat},
    pool_rules::{PoolRules, PoolTreatment},
};
use evergate_ike::policy::{Policy, Pool, TunnelInterface};
use evergate_model::GatewayId;
use ipnet::IpNet;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Interval between checks for a table that another program removed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The translation for forwarded gateways and for `masquerade`.
pub(crate) struct Translation {
    nat: Nat,
    pool_rules: PoolRules,
    /// The inputs from which the rules for pools were built; `None` if the rules have yet to be
    /// built.
    treated: Option<(Vec<Pool>, Vec<TunnelInterface>, Outsiders)>,
    /// The ports at which the data plane receives.
    ports: IkePorts,
    checked: Instant,
}

impl Translation {
    /// Sets up the translation, replacing the rules of an earlier process.
    ///
    /// # Errors
    /// If translation is needed, and the kernel refuses.
    pub(crate) fn open(
        member: &MemberTable,
        dataplane: &DataplaneTable,
        policy: &Policy,
    ) -> Result<Self, HostError> {
        let mut translation = Self {
            nat: Nat::new(&dataplane.tun, dataplane.masquerade),
            pool_rules: PoolRules::new(&dataplane.tun),
            treated: None,
            ports: IkePorts {
                ike: member.ike_port,
                nat: member.nat_port,
            },
            checked: Instant::now(),
        };
        let forwardings = translation.forwardings(policy, &BTreeMap::new());
        if translation.nat.is_idle(&forwardings) {
            translation.nat.remove_leftover();
        }
        translation.nat.set(&forwardings)?;
        translation.treat(policy, &Outsiders::new())?;
        if dataplane.masquerade {
            forward_in_container()?;
        }
        Ok(translation)
    }

    /// See [`AddressManager::translate`](crate::machine::AddressManager::translate).
    pub(crate) fn update(
        &mut self,
        policy: &Policy,
        epochs: &BTreeMap<GatewayId, u32>,
        outsiders: &Outsiders,
    ) -> Result<bool, HostError> {
        self.nat.set(&self.forwardings(policy, epochs))?;
        self.treat(policy, outsiders)?;
        if self.checked.elapsed() < CHECK_INTERVAL {
            return Ok(false);
        }
        self.checked = Instant::now();
        let was_gone = self.pool_rules.is_gone();
        if was_gone {
            self.treated = None;
            self.treat(policy, outsiders)?;
        }
        Ok(self.nat.restore()? || was_gone)
    }

    /// Builds the rules for the pools, unless they are in place.
    fn treat(&mut self, policy: &Policy, outsiders: &Outsiders) -> Result<(), HostError> {
        let (pools, interfaces) = (&policy.pools, &policy.interfaces);
        let treated = self.treated.as_ref();
        if treated.is_some_and(|(p, i, o)| p == pools && i == interfaces && o == outsiders) {
            return Ok(());
        }
        self.treated = None;
        let networks = |so: fn(&Pool) -> bool| {
            let such = pools.iter().filter(|pool| so(pool));
            let mut all: Vec<IpNet> = such.flat_map(Pool::networks).collect();
            for (address, home) in outsiders {
                if home.as_ref().and_then(|n| policy.pool(n)).is_some_and(so) {
                    all.push(IpNet::from(*address));
                }
            }
            all
        };
        // A peer with an address outside every pool counts as a client even if no pool's settings
        // apply to it.
        let mut clients: Vec<IpNet> = pools.iter().flat_map(Pool::networks).collect();
        clients.extend(outsiders.iter().map(|(address, _)| IpNet::from(*address)));
        self.pool_rules.set(PoolTreatment {
            pools: clients,
            isolated: networks(|pool| pool.isolated),
            masqueraded: networks(|pool| pool.masquerade),
            interfaces: interfaces.iter().map(|i| i.name.clone()).collect(),
            dhcp: pools.iter().any(|pool| pool.dhcp_inform),
        })?;
        if pools.iter().any(|pool| pool.masquerade) {
            forward_in_container()?;
        }
        self.treated = Some((pools.clone(), interfaces.clone(), outsiders.clone()));
        Ok(())
    }

    fn forwardings(&self, policy: &Policy, epochs: &BTreeMap<GatewayId, u32>) -> Vec<Forwarding> {
        let mut all = Vec::new();
        for gateway in &policy.gateways {
            let Some(from) = gateway.forwarded else {
                continue;
            };
            let epoch = epochs.get(&gateway.id).copied().unwrap_or(0);
            for (port, own) in [
                (from.ike_port, self.ports.ike),
                (from.nat_port, self.ports.nat),
            ] {
                let to = gateway.outer.iter().map(|net| (net.addr(), own).into());
                all.extend(to.map(|to| Forwarding { port, to, epoch }));
            }
        }
        all
    }
}
