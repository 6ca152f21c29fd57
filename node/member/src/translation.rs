//! Derives this host's address translation from the policy, and keeps it in place.

use evergate_config::{DataplaneTable, MemberTable};
use evergate_gateway::local::IkePorts;
use evergate_host::{
    HostError, forward_in_container,
    nat::{Forwarding, Nat},
};
use evergate_ike::policy::Policy;
use evergate_model::GatewayId;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Interval between checks for a table that another program removed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The translation for forwarded gateways and for `masquerade`.
pub(crate) struct Translation {
    nat: Nat,
    /// The ports at which the data plane receives.
    ports: IkePorts,
    checked: Instant,
}

impl Translation {
    /// Sets up the translation, in place of that of an earlier process.
    ///
    /// # Errors
    /// If some is needed, and the kernel refuses.
    pub(crate) fn open(
        member: &MemberTable,
        dataplane: &DataplaneTable,
        policy: &Policy,
    ) -> Result<Self, HostError> {
        let mut translation = Self {
            nat: Nat::new(&dataplane.tun, dataplane.masquerade),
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
    ) -> Result<bool, HostError> {
        self.nat.set(&self.forwardings(policy, epochs))?;
        if self.checked.elapsed() < CHECK_INTERVAL {
            return Ok(false);
        }
        self.checked = Instant::now();
        self.nat.restore()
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
