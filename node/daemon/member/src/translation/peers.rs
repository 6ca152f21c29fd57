//! The peers' addresses that the rules cannot take from the policy: those outside every pool, which
//! come from a user's entry, RADIUS or DHCP, and the gateway of each masqueraded address.

use evergate_gateway::log::ReplicatedLog;
use evergate_host::masquerade::Masquerade;
use evergate_ike::{
    policy::{Policy, PoolClient},
    record::Record,
};
use evergate_model::{GatewayId, SaId};
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// A peer's address outside every pool, with the name of the pool whose settings apply to it.
pub(super) type Outsider = (IpAddr, Option<String>);

/// Follows the SAs of the whole cluster, so that the rules are in place before a takeover.
#[derive(Default)]
pub(super) struct PeerTracker {
    /// The number of changes of IKE SAs that were processed; `None` if all SAs must be read.
    seen: Option<u64>,
    /// The SAs whose connections have changed since then.
    reconfigured: BTreeSet<SaId>,
    outsiders: BTreeMap<SaId, Vec<Outsider>>,
    masqueraded: BTreeMap<SaId, Vec<(GatewayId, IpNet)>>,
}

impl PeerTracker {
    /// Has the next [`Self::follow`] read these SAs again; with `None`, all SAs.
    pub(super) fn read_again(&mut self, sas: Option<BTreeSet<SaId>>) {
        match sas {
            Some(sas) => self.reconfigured = sas,
            None => self.seen = None,
        }
    }

    /// The addresses outside every pool. There are none unless a pool has a rule for them.
    pub(super) fn outsiders(&self) -> BTreeSet<&Outsider> {
        self.outsiders.values().flatten().collect()
    }

    /// Catches up with the state, tells `masquerade` of the peers that came and went, and returns
    /// whether the outsiders have changed. `all` is `masquerade` of `[dataplane]`.
    pub(super) fn follow(
        &mut self,
        (policy, all): (&Policy, bool),
        log: &ReplicatedLog,
        masquerade: &mut Masquerade,
    ) -> bool {
        let reconfigured = std::mem::take(&mut self.reconfigured);
        let is_needed = policy.has_pool_rules() || (all && policy.masquerades_by_gateway());
        if !is_needed && self.seen.is_some() {
            return false;
        }
        let (seen, records) = log.read(|state| {
            let ids: BTreeSet<SaId> = match self.seen.and_then(|seen| state.changed_since(seen)) {
                Some(changed) => changed.chain(reconfigured).collect(),
                None => state
                    .sas()
                    .filter(|_| is_needed)
                    .map(|record| record.id)
                    .chain(self.outsiders.keys().copied())
                    .chain(self.masqueraded.keys().copied())
                    .collect(),
            };
            let records = ids.into_iter().map(|id| (id, state.sa(id).cloned()));
            (state.changes(), records.collect::<Vec<_>>())
        });
        self.seen = Some(seen);
        let mut has_changed = false;
        for (id, record) in records {
            let record = record.as_deref();
            let now = record.map(|r| outside(policy, r)).unwrap_or_default();
            has_changed |= self.outsiders.remove(&id).unwrap_or_default() != now;
            if !now.is_empty() {
                self.outsiders.insert(id, now);
            }
            let now = record
                .map(|r| masqueraded(policy, all, r))
                .unwrap_or_default();
            // Additions come first, so that a network that stays is no change for the kernel.
            for (gateway, network) in &now {
                masquerade.note_peer(*gateway, *network, true);
            }
            for (gateway, network) in self.masqueraded.remove(&id).unwrap_or_default() {
                masquerade.note_peer(gateway, network, false);
            }
            if !now.is_empty() {
                self.masqueraded.insert(id, now);
            }
        }
        has_changed
    }
}

fn outside(policy: &Policy, record: &Record) -> Vec<Outsider> {
    let client = PoolClient::of(policy, record);
    let all = record.peer_vips().iter().copied();
    all.filter(|address| policy.has_pool_rules() && policy.pool_of(*address).is_none())
        .map(|address| {
            let home = client.and_then(|client| client.home_of(address));
            (address, home.map(|pool| pool.name.clone()))
        })
        .collect()
}

/// The masqueraded networks of an SA's peer, if the rules need them to find the SA's gateway.
fn masqueraded(policy: &Policy, all: bool, record: &Record) -> Vec<(GatewayId, IpNet)> {
    if !policy.masquerades_by_gateway() {
        return Vec::new();
    }
    let client = PoolClient::of(policy, record);
    let is_masqueraded = |address: &IpAddr| {
        let home = policy
            .pool_of(*address)
            .or_else(|| client?.home_of(*address));
        all || home.is_some_and(|pool| pool.masquerade)
    };
    let addresses = record.peer_vips().iter().copied().filter(is_masqueraded);
    let mut networks: BTreeSet<IpNet> = addresses.map(IpNet::from).collect();
    if all {
        for selector in record.children().iter().flat_map(|child| &child.remote_ts) {
            networks.extend(selector.networks());
        }
    }
    networks
        .into_iter()
        .map(|net| (record.gateway, net))
        .collect()
}
