//! Spreads peers over the members: connects the [`Balancer`] to the replicated state.

pub(crate) mod departure;
pub(crate) mod moves;
pub(crate) mod report;
pub(crate) mod shed;

use evergate_gateway::{
    log::ReplicatedLog,
    redirect::destinations::{Destinations, RedirectCandidate},
};
use evergate_host::boot_time;
use evergate_ike::policy::{Policy, Pool, RedirectPolicy};
use evergate_model::GatewayId;
use evergate_ownership::balance::{Balancer, LoadedGateway, LoadedMember, Reachable};
use evergate_state::State;
use evergate_sync::{Mutex, MutexGuard};
use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

/// How long a reading of the state is cached, so that a flood of requests does not block the log.
const FRESH: Duration = Duration::from_millis(10);

/// Chooses among the gateways of this cluster.
pub(crate) struct ClusterDestinations {
    log: ReplicatedLog,
    view: Mutex<LoadView>,
}

/// A recent reading of the replicated state.
#[derive(Default)]
struct LoadView {
    balancer: Balancer,
    policy: Arc<Policy>,
    /// The names of the pools that have no address left.
    full_pools: Vec<String>,
    until: Duration,
}

impl ClusterDestinations {
    pub(crate) fn new(log: ReplicatedLog) -> Self {
        let view = Mutex::default();
        Self { log, view }
    }

    fn view(&self) -> MutexGuard<'_, LoadView> {
        let mut view = self.view.lock();
        let now = boot_time();
        if now >= view.until {
            let (members, policy) = self.log.read(|state| {
                let full = state
                    .policy()
                    .pools
                    .iter()
                    .filter(|pool| !state.has_room(pool));
                view.full_pools = full.map(|pool| pool.name.clone()).collect();
                (owners(state), Arc::clone(state.policy()))
            });
            view.balancer.update(members, now);
            (view.policy, view.until) = (policy, now.saturating_add(FRESH));
        }
        view
    }

    /// Returns the address at which the peer reaches the gateway that `pick` returns.
    fn choose(
        &self,
        peer: &RedirectCandidate<'_>,
        pick: impl FnOnce(&mut Balancer, Reachable<'_>) -> Option<GatewayId>,
    ) -> Option<IpAddr> {
        let LoadView {
            balancer,
            policy,
            full_pools,
            ..
        } = &mut *self.view();
        // A peer that is redirected to a gateway where all its pools are full would get no answer.
        let has_room = |gateway| {
            let names = peer.connection.pools.iter();
            let is_there = |pool: &&Pool| pool.gateway.is_none_or(|own| own == gateway);
            let mut pools = names
                .filter_map(|name| policy.pool(name))
                .filter(is_there)
                .peekable();
            pools.peek().is_none() || pools.any(|pool| !full_pools.contains(&pool.name))
        };
        let address = |gateway| policy.address_for(gateway, peer.connection, peer.address);
        // A redirect to a sibling would name the address that the peer uses already.
        let is_elsewhere = |gateway| !policy.are_siblings(gateway, peer.gateway);
        pick(balancer, &|gateway| {
            address(gateway).is_some()
                && (gateway == peer.gateway || (is_elsewhere(gateway) && has_room(gateway)))
        })
        .filter(|gateway| is_elsewhere(*gateway))
        .and_then(address)
    }
}

impl Destinations for ClusterDestinations {
    fn for_new_peer(&self, peer: &RedirectCandidate<'_>) -> Option<IpAddr> {
        self.choose(peer, |balancer, reachable| {
            balancer.place(peer.gateway, request_of(peer), reachable)
        })
    }

    fn address_of(&self, gateway: GatewayId, peer: &RedirectCandidate<'_>) -> Option<IpAddr> {
        self.choose(peer, |balancer, _| {
            balancer.is_open(gateway).then_some(gateway)
        })
    }

    fn for_evacuee(&self, peer: &RedirectCandidate<'_>) -> Option<IpAddr> {
        self.choose(peer, |balancer, reachable| {
            balancer.evacuate(peer.gateway, request_of(peer), reachable)
        })
    }
}

/// Whether any peers are spread by load.
fn is_in_use(policy: &Policy) -> bool {
    let mut connections = policy.connections.representatives();
    policy.has_distinct_gateways() && connections.any(|c| c.redirect == RedirectPolicy::Load)
}

/// A hash that is the same for a retransmitted request.
fn request_of(peer: &RedirectCandidate<'_>) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((peer.address, peer.spi))
}

/// The members that own gateways. Ownership is taken as proof of a lease, because the leader
/// reassigns a gateway as soon as its lease has expired.
fn owners(state: &State) -> Vec<LoadedMember> {
    let mut members = BTreeMap::new();
    for id in state.policy().gateway_ids() {
        let owner = state.gateway(id).and_then(|g| g.owner.as_ref());
        let Some(name) = owner.filter(|o| state.is_current(o)).map(|o| &o.member) else {
            continue;
        };
        let member = members.entry(name).or_insert_with(|| LoadedMember {
            weight: state.placement(name).weight,
            load: state.load(name),
            gateways: Vec::new(),
        });
        let is_draining = state.member(name).is_some_and(|m| m.draining);
        member.gateways.push(LoadedGateway {
            id,
            sas: state.established(id),
            is_open: !is_draining && state.evacuation(id).is_none(),
        });
    }
    members.into_values().collect()
}

#[cfg(test)]
mod tests;
