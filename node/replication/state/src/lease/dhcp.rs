//! Addresses from DHCP servers. The owner of a gateway asks the servers, but the state still
//! decides who gets an address (invariant 6), and keeps what a successor needs to extend the lease.

use super::{AddressLeases, LeaseRequest};
use crate::{command::Outcome, state::State};
use evergate_ike::{
    identity::Identity,
    policy::{DhcpLease, Pool},
};
use std::net::IpAddr;

impl AddressLeases {
    /// The first pool with DHCP servers and the identity's first unused slot, if the request can
    /// get an IPv4 address in no other way.
    pub(crate) fn needs_dhcp(&self, request: &LeaseRequest<'_>) -> Option<Outcome> {
        let pool = request.pools.iter().find(|pool| pool.dhcp.is_some())?;
        if self.choose(request, request.v4?).is_some() {
            return None;
        }
        let held = self.held_by(request.identity, true);
        let used: Vec<u8> = held.filter_map(|a| Some(self.dhcp.get(&a)?.slot)).collect();
        let slot = (0..super::MAX_LOOKED_AT)
            .filter_map(|n| u8::try_from(n).ok())
            .find(|n| !used.contains(n))?;
        let pool = pool.name.clone();
        Some(Outcome::NeedsDhcp { pool, slot })
    }

    /// The address that the request brings from a server, unless the state has assigned it to
    /// another peer.
    pub(super) fn granted_by_dhcp(&self, request: &LeaseRequest<'_>) -> Option<IpAddr> {
        let address = request.terms.dhcp.as_ref()?.address.into();
        (self.of(address).is_none() && !self.vacancies.is_fixed(address)).then_some(address)
    }

    /// Whether the servers of a pool have leased an address, and the lease is not lost.
    pub(super) fn is_from_dhcp(&self, pool: &Pool, address: IpAddr) -> bool {
        let lease = self.dhcp.get(&address);
        lease.is_some_and(|lease| lease.pool == pool.name && lease.renew_at.is_some())
    }
}

impl State {
    /// The leases from DHCP servers, in the order of their addresses.
    pub fn dhcp_leases(&self) -> impl Iterator<Item = &DhcpLease> {
        self.body.leases.dhcp.values()
    }

    /// The lease of an address from a DHCP server.
    pub fn dhcp_lease(&self, address: IpAddr) -> Option<&DhcpLease> {
        self.body.leases.dhcp.get(&address)
    }

    /// The DNS servers that came with one of these addresses, if that is from a DHCP server.
    pub fn dns_from_dhcp(&self, addresses: &[IpAddr]) -> Option<Vec<IpAddr>> {
        let lease = addresses.iter().find_map(|a| self.dhcp_lease(*a))?;
        Some(lease.dns.iter().copied().map(IpAddr::V4).collect())
    }

    /// Applies [`Command::UpdateDhcpLease`](crate::Command::UpdateDhcpLease).
    pub(crate) fn update_dhcp_lease(&mut self, identity: &Identity, new: &DhcpLease) -> Outcome {
        let leases = &mut self.body.leases;
        let address = new.address.into();
        let is_same = leases.of(address).is_some_and(|l| l.identity == *identity);
        let is_renewed = |old: &DhcpLease| old.slot == new.slot && old.renew_at.is_some();
        if is_same && leases.dhcp.get(&address).is_some_and(is_renewed) {
            leases.set_dhcp(address, Some(new));
        }
        Outcome::Applied
    }
}
