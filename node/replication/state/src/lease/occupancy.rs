//! The number of leases of each pool, which follows every lease that begins or ends.

use super::AddressLeases;
use crate::{
    census::{step, update},
    state::State,
};
use evergate_ike::policy::{DhcpLease, Pool};
use std::{collections::BTreeMap, net::IpAddr};

/// Derived from the leases and the policy.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Occupancy {
    /// By the first and last address of each pool.
    ranges: BTreeMap<(IpAddr, IpAddr), u32>,
    /// The leases from DHCP servers, by the name of their pool.
    dhcp: BTreeMap<String, u32>,
}

impl Occupancy {
    /// Counts a lease that begins (`by` 1) or ends (`by` -1).
    pub(super) fn count(&mut self, address: IpAddr, by: i32) {
        for ((first, last), leased) in &mut self.ranges {
            if (*first..=*last).contains(&address) {
                step(leased, by);
            }
        }
    }

    /// Counts a lease from a DHCP server likewise.
    pub(super) fn count_dhcp(&mut self, lease: &DhcpLease, by: i32) {
        update(&mut self.dhcp, lease.pool.as_str(), |n| step(n, by));
    }
}

impl AddressLeases {
    /// Follows a change of the pools. Only new ranges are counted.
    pub(super) fn count_pools(&mut self, pools: &[Pool]) {
        let known = std::mem::take(&mut self.occupancy.ranges);
        for pool in pools {
            let range = (pool.first, pool.last);
            let leased = known.get(&range).copied().unwrap_or_else(|| {
                let later = self.by_address.range(pool.first..);
                let inside = later.take_while(|(address, _)| **address <= pool.last);
                u32::try_from(inside.count()).unwrap_or(u32::MAX)
            });
            self.occupancy.ranges.insert(range, leased);
        }
    }

    /// Sets or removes the DHCP lease of an address.
    pub(super) fn set_dhcp(&mut self, address: IpAddr, lease: Option<&DhcpLease>) {
        if let Some(before) = self.dhcp.remove(&address) {
            self.occupancy.count_dhcp(&before, -1);
        }
        if let Some(lease) = lease {
            self.occupancy.count_dhcp(lease, 1);
            self.dhcp.insert(address, lease.clone());
        }
    }
}

impl State {
    /// The number of leases of one of the current policy's pools.
    pub fn leased_from(&self, pool: &Pool) -> u32 {
        let occupancy = &self.body.leases.occupancy;
        let leased = match pool.dhcp {
            Some(_) => occupancy.dhcp.get(pool.name.as_str()),
            None => occupancy.ranges.get(&(pool.first, pool.last)),
        };
        leased.copied().unwrap_or(0)
    }
}
