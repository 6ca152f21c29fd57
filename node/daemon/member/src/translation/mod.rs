//! Derives this host's address translation and the rules for pools from the policy and the SAs, and
//! keeps them in place.

mod peers;
mod wanted;

use crate::machine::TranslationInputs;
use evergate_config::{DataplaneTable, MemberTable};
use evergate_gateway::service::local::IkePorts;
use evergate_host::{
    HostError, forward_in_container,
    masquerade::{Masquerade, MasqueradeSettings, free_ports},
    nat::{Forwarding, Nat},
    pool_rules::{PoolRules, PoolTreatment},
    tunnel_nat::{TunnelNat, TunnelTranslation},
};
use evergate_ike::policy::Policy;
use evergate_model::GatewayId;
use peers::PeerTracker;
use std::{collections::BTreeMap, sync::Arc};
use wanted::DeviceOf;

/// The tables for forwarded gateways, masquerading, NAT in tunnels and pools.
pub(crate) struct Translation {
    nat: Nat,
    masquerade: Masquerade,
    tunnel_nat: TunnelNat,
    pool_rules: PoolRules,
    translations: Vec<TunnelTranslation>,
    treatment: PoolTreatment,
    peers: PeerTracker,
    /// The policy from which the rules were derived, once the gateways' devices are known.
    policy: Option<Arc<Policy>>,
    /// Whether the kernel has all of `translations` and `treatment`, and forwards if it must.
    is_current: bool,
    tun: String,
    /// `masquerade` of `[dataplane]`.
    masquerades_all: bool,
    /// The ports at which the data plane receives.
    ports: IkePorts,
    tcp_port: u16,
    /// Whether another program has removed a table that is not back yet.
    was_gone: bool,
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
        let tun = &dataplane.tun;
        let mut translation = Self {
            nat: Nat::new(tun),
            masquerade: Masquerade::new(tun),
            tunnel_nat: TunnelNat::new(tun),
            pool_rules: PoolRules::new(tun),
            translations: Vec::new(),
            treatment: PoolTreatment::default(),
            peers: PeerTracker::default(),
            policy: None,
            is_current: false,
            tun: tun.clone(),
            masquerades_all: dataplane.masquerade,
            ports: IkePorts {
                ike: member.ike_port,
                nat: member.nat_port,
            },
            tcp_port: member.tcp_port,
            was_gone: false,
        };
        // No gateway is served yet, so none of their addresses is needed.
        translation.derive_from_policy(policy, &mut |_, _| None);
        translation.derive_from_pools(policy);
        translation.apply(policy, &BTreeMap::new())?;
        Ok(translation)
    }

    /// See [`AddressManager::translate`](crate::machine::AddressManager::translate).
    pub(crate) fn update(
        &mut self,
        inputs: TranslationInputs<'_>,
        device_of: DeviceOf<'_>,
    ) -> Result<bool, HostError> {
        let TranslationInputs {
            policy,
            epochs,
            served,
            log,
        } = inputs;
        let is_new = !self.policy.as_ref().is_some_and(|p| Arc::ptr_eq(p, policy));
        if is_new {
            let before = self.policy.replace(Arc::clone(policy));
            let sas = log.read(|state| state.sas_reconfigured(before.as_ref()?, policy));
            self.peers.read_again(sas);
            self.derive_from_policy(policy, device_of);
        }
        let settings = (&**policy, self.masquerades_all);
        if self.peers.follow(settings, log, &mut self.masquerade) || is_new {
            self.derive_from_pools(policy);
        }
        self.masquerade.set_served(served);
        self.apply(policy, epochs)?;
        Ok(std::mem::take(&mut self.was_gone))
    }

    /// See [`AddressManager::check_tables`](crate::machine::AddressManager::check_tables).
    pub(crate) fn check_tables(&mut self) {
        self.was_gone |= self.nat.notice_loss()
            | self.masquerade.notice_loss()
            | self.tunnel_nat.notice_loss()
            | self.pool_rules.notice_loss();
        self.is_current &= !self.was_gone;
    }

    fn derive_from_policy(&mut self, policy: &Policy, device_of: DeviceOf<'_>) {
        let forwarded = policy.gateways.iter().filter_map(|g| g.forwarded);
        let forwarded = forwarded.flat_map(|from| [from.ike_port, from.nat_port]);
        let ports = free_ports(forwarded.chain([self.ports.ike, self.ports.nat, self.tcp_port]));
        self.translations = wanted::translations(policy, &self.tun, ports);
        let settings = self.masquerades(policy).then(|| MasqueradeSettings {
            all: self.masquerades_all,
            interfaces: policy.interfaces.iter().map(|i| i.name.clone()).collect(),
            protected: wanted::protected(policy),
            gateways: wanted::gateway_sources(policy, device_of),
            ports,
        });
        self.masquerade.set_settings(settings);
        self.is_current = false;
    }

    fn derive_from_pools(&mut self, policy: &Policy) {
        let outsiders = self.peers.outsiders();
        let sources = wanted::addresses_of_pools(policy, &outsiders, |pool| pool.masquerade);
        self.masquerade.set_sources(sources);
        self.treatment = wanted::treatment(policy, &outsiders);
        self.is_current = false;
    }

    fn masquerades(&self, policy: &Policy) -> bool {
        self.masquerades_all || policy.pools.iter().any(|pool| pool.masquerade)
    }

    /// Brings all tables up to date, even if one of them fails.
    fn apply(
        &mut self,
        policy: &Policy,
        epochs: &BTreeMap<GatewayId, u32>,
    ) -> Result<(), HostError> {
        let forwardings = self.forwardings(policy, epochs);
        let done = self.nat.set(&forwardings).and(self.masquerade.apply());
        if self.is_current {
            return done;
        }
        let mut rest = self.pool_rules.set(&self.treatment);
        rest = rest.and(self.tunnel_nat.set(&self.translations));
        if self.masquerades(policy) {
            rest = rest.and(forward_in_container());
        }
        self.is_current = rest.is_ok();
        done.and(rest)
    }

    fn forwardings(&self, policy: &Policy, epochs: &BTreeMap<GatewayId, u32>) -> Vec<Forwarding> {
        let mut all = Vec::new();
        for gateway in &policy.gateways {
            let Some(from) = gateway.forwarded else {
                continue;
            };
            let epoch = epochs.get(&gateway.id).filter(|_| !gateway.shared);
            let epoch = epoch.copied().unwrap_or(0);
            for (port, own) in [
                (from.ike_port, self.ports.ike),
                (from.nat_port, self.ports.nat),
            ] {
                let to = gateway.outer.iter().map(|net| (net.addr(), own).into());
                for forwarding in to.map(|to| Forwarding { port, to, epoch }) {
                    // Siblings have the same forwardings.
                    if !all.contains(&forwarding) {
                        all.push(forwarding);
                    }
                }
            }
        }
        all
    }
}
