//! Finds the sibling that can take an IKE SA without disturbing the SA's traffic.

use evergate_ike::{
    policy::{Policy, Pool, PoolClient},
    record::{AnyPhase, ChildRecord, Record},
};
use evergate_model::GatewayId;
use evergate_state::{SessionStage, State};
use ipnet::IpNet;
use std::collections::BTreeSet;

/// Returns the sibling with the most SAs among those at a member, and its epoch. `masquerades` is
/// `masquerade` of `[dataplane]`. A move would break masqueraded connections, so it is allowed only
/// while the SA `is_unused`.
pub(super) fn target(
    state: &State,
    record: &Record,
    member: &str,
    (masquerades, is_unused): (bool, bool),
) -> Option<(GatewayId, u32)> {
    let policy = state.policy();
    let is_ready = state.can_move(record) && !owes_accounting(state, record);
    let has_nat = masquerades || pools(policy, record).any(|pool| pool.masquerade);
    if (has_nat && !is_unused)
        || !is_ready
        || state.member(member)?.draining
        || is_bound(policy, record)
    {
        return None;
    }
    let has_dhcp_lease = record.phase.established()?.has_dhcp_lease;
    let is_open = |id: &GatewayId| {
        *id != record.gateway
            && policy.are_siblings(record.gateway, *id)
            && state.evacuation(*id).is_none()
            // DHCP servers choose the network by the inner address that relays a renewal.
            && (!has_dhcp_lease || networks(policy, *id) == networks(policy, record.gateway))
    };
    let siblings = policy.gateways.iter().map(|g| g.id).filter(is_open);
    let there = siblings.filter_map(|id| {
        let owner = state.gateway(id)?.owner.as_ref();
        let owner = owner.filter(|owner| owner.member == member)?;
        Some((id, state.epoch_of(id, owner)?))
    });
    // A member with several siblings gives the emptiest away.
    there.max_by_key(|(id, _)| state.established(*id))
}

/// Whether the SA's session is ending, or its Start is in flight. The sibling would repeat it.
fn owes_accounting(state: &State, record: &Record) -> bool {
    let session = state.session_of(record.id);
    let session = session.and_then(|id| state.session((record.gateway, id)));
    session.is_some_and(|s| {
        s.stage != SessionStage::Live || (s.accounted_by.is_some() && s.accounted_at.is_none())
    })
}

/// The pools of the peer's addresses.
fn pools<'p>(policy: &'p Policy, record: &'p Record) -> impl Iterator<Item = &'p Pool> {
    record.peer_vips().iter().filter_map(move |address| {
        let home = || PoolClient::of(policy, record)?.home_of(*address);
        policy.pool_of(*address).or_else(home)
    })
}

/// Whether the SA's traffic depends on its gateway, or on the host that serves it.
fn is_bound(policy: &Policy, record: &Record) -> bool {
    let connection = policy.connection(&record.connection);
    let own = IpNet::from(record.path.local.ip());
    let child_is_bound = |child: &ChildRecord| {
        let config = connection.and_then(|c| c.child(&child.name));
        let mut local = child.local_ts.iter().flat_map(|ts| ts.networks());
        // Routes and routing sessions on a tunnel interface, like sockets on the outer address,
        // exist only on this host.
        child.interface.is_some()
            || local.any(|network| network == own)
            || config.is_some_and(|c| !c.nat.snat.is_empty())
    };
    !record.our_vips().is_empty()
        || pools(policy, record).any(|pool| pool.gateway.is_some())
        || record.children().iter().any(child_is_bound)
}

/// The networks of a gateway's inner addresses.
fn networks(policy: &Policy, gateway: GatewayId) -> BTreeSet<IpNet> {
    let inner = policy.gateway(gateway).into_iter().flat_map(|g| &g.inner);
    inner.map(IpNet::trunc).collect()
}
