//! Pools of virtual addresses, and their leases.

use crate::sas::pattern;
use evergate_api::{AdminError, walk};
use evergate_handle::MemberHandle;
use evergate_ike::policy::Pool;
use evergate_proto::admin::{self, ListLeasesRequest};
use futures::{
    StreamExt, future,
    stream::{self, BoxStream},
};
use std::{net::IpAddr, sync::Arc};

/// The pools, with the number of their leases. An address that waits for its owner is of no use to
/// others, so it does not count for the size.
pub(crate) async fn list(node: &MemberHandle) -> Vec<admin::Pool> {
    let (policy, leased) = walk::piece(&node.replica, |state| {
        let pools = state.policy().pools.iter();
        let leased = pools.map(|pool| u64::from(state.leased_from(pool)));
        (Arc::clone(state.policy()), Vec::from_iter(leased))
    })
    .await;
    let withheld: Vec<IpAddr> = node.replica.read(|s| s.withheld_addresses().collect());
    let usable = |pool: &Pool| {
        let lacking = withheld.iter().filter(|address| pool.spans(**address));
        pool.size().saturating_sub(lacking.count() as u128)
    };
    let end = |pool: &Pool, address: IpAddr| match pool.dhcp {
        None => address.to_string(),
        Some(_) => String::new(),
    };
    let pools = policy.pools.iter().zip(leased);
    let pools = pools.map(|(pool, leased)| admin::Pool {
        name: pool.name.clone(),
        first: end(pool, pool.first),
        last: end(pool, pool.last),
        size: usable(pool).try_into().unwrap_or(u64::MAX),
        leased,
        dns: pool.dns.iter().map(ToString::to_string).collect(),
    });
    pools.collect()
}

/// The leases that a request asks for.
pub(crate) fn leases(
    node: &MemberHandle,
    request: ListLeasesRequest,
) -> Result<BoxStream<'static, admin::Lease>, AdminError> {
    let policy = node.replica.read(|state| Arc::clone(state.policy()));
    if let Some(name) = &request.pool
        && policy.pools.iter().all(|pool| pool.name != *name)
    {
        return Err(AdminError::NotFound(format!("there is no pool {name:?}")));
    }
    let identity = pattern(request.identity.as_deref())?;
    let after = request.after.as_deref().map(str::parse).transpose();
    let after = after.map_err(|error| AdminError::field("after", error))?;
    let page = walk::page(request.page_size);
    let all = walk::leases(node, after).flat_map(stream::iter);
    let replica = node.replica.clone();
    let wanted = all.filter_map(move |(address, lease)| {
        let from_dhcp = || replica.read(|state| policy.pool(&state.dhcp_lease(address)?.pool));
        let pool = policy
            .pool_of(address)
            .or_else(from_dhcp)
            .map(|pool| &pool.name);
        let is_wanted = request.pool.as_ref().is_none_or(|name| pool == Some(name))
            && identity
                .as_ref()
                .is_none_or(|id| id.matches(lease.identity()));
        future::ready(is_wanted.then(|| admin::Lease {
            address: address.to_string(),
            pool: pool.cloned().unwrap_or_default(),
            identity: lease.identity().to_string(),
            ikes: lease.holders().map(|sa| sa.0).collect(),
        }))
    });
    Ok(wanted.take(page).boxed())
}
