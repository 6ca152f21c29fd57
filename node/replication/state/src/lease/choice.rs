//! Selection of a peer's address.

use super::{AddressLease, AddressLeases, DeviceId, LeaseRequest};
use std::net::IpAddr;

impl LeaseRequest<'_> {
    pub(super) fn device(&self) -> DeviceId {
        DeviceId::of(self.terms.device.as_ref())
    }

    /// Whether the SA may share an address with its present holders. An SA that displaces the
    /// holders may, since to the peer it is the same tunnel. So may an SA that requests this
    /// address: it is reauthenticating, and will delete the old SA. Another device of the user
    /// counts as another tunnel.
    fn may_share(&self, lease: &AddressLease, is_named: bool) -> bool {
        let displaces_all = self.takes_over && self.terms.across_devices;
        let succeeds = self.takes_over || (is_named && self.resumes.is_none());
        let is_own = match lease.holders.is_empty() {
            true => lease.device == self.device(),
            false => lease.holders().any(|sa| self.same_device.contains(&sa)),
        };
        let stays = lease.holders().any(|sa| self.beyond_reach.contains(&sa));
        lease.identity == *self.identity && !stays && (displaces_all || (succeeds && is_own))
    }

    /// Whether the SA that the requesting SA resumes holds a lease.
    fn resumes_holder_of(&self, lease: &AddressLease) -> bool {
        self.resumes.is_some_and(|s| lease.holders.contains(&s.sa))
    }
}

impl AddressLeases {
    /// The address of `wanted`'s family for an SA: the address that the SA has, the peer's fixed
    /// address, or an address from its pools.
    pub(super) fn choose(&self, request: &LeaseRequest<'_>, wanted: IpAddr) -> Option<IpAddr> {
        let mut has = self.index.addresses_of(request.sa);
        let has = has.find(|a| a.is_ipv4() == wanted.is_ipv4());
        has.or_else(|| self.own_address(request, wanted))
            .or_else(|| self.familiar_address(request, wanted))
            .or_else(|| {
                let pools = request.pools.iter();
                let pools = pools.filter(|p| p.first.is_ipv4() == wanted.is_ipv4());
                let mut spare = pools.flat_map(|pool| self.vacancies.spare(pool));
                spare.find(|a| !request.terms.excluded.contains(a))
            })
            .or_else(|| self.granted_by_dhcp(request).filter(|_| wanted.is_ipv4()))
    }

    /// Whether one of a request's pools may give an address, once it is free.
    pub(super) fn is_in_pools(&self, request: &LeaseRequest<'_>, address: IpAddr) -> bool {
        request
            .pools
            .iter()
            .any(|pool| pool.spans(address) || self.is_from_dhcp(pool, address))
            && !self.vacancies.is_fixed(address)
            && !request.terms.excluded.contains(&address)
    }

    /// An address that is assigned to the peer, unless another tunnel has it.
    fn own_address(&self, request: &LeaseRequest<'_>, wanted: IpAddr) -> Option<IpAddr> {
        let granted = request.terms.granted.iter();
        let granted = granted.filter(|a| !self.vacancies.is_fixed(**a));
        let is_available = |a: &IpAddr| {
            let lease = self.of(*a);
            lease.is_none_or(|l| request.may_share(l, *a == wanted) || request.resumes_holder_of(l))
        };
        let own = granted.chain(&request.terms.fixed).copied();
        own.filter(|a| a.is_ipv4() == wanted.is_ipv4())
            .find(is_available)
    }

    /// An address from the request's pools that the peer already knows: the address of the resumed
    /// session or of the replaced SA, an address that the peer had before, or the address that it
    /// requests.
    fn familiar_address(&self, request: &LeaseRequest<'_>, wanted: IpAddr) -> Option<IpAddr> {
        let v4 = wanted.is_ipv4();
        let identity = request.identity;
        let in_pools = |a: &IpAddr| a.is_ipv4() == v4 && self.is_in_pools(request, *a);
        let resumed = request.resumes.into_iter().flat_map(|s| &s.addresses);
        let is_left = |a: &IpAddr| self.of(*a).is_none_or(|l| request.resumes_holder_of(l));
        let resumed = resumed.copied().filter(is_left);
        let held = request.takes_over.then(|| self.held_by(identity, v4));
        let is_shared = |a: &IpAddr| {
            self.of(*a)
                .is_some_and(|l| request.may_share(l, *a == wanted))
        };
        let inherited = std::iter::once(wanted).chain(held.into_iter().flatten());
        let mut former = self.vacancies.left_by(identity);
        // The sort is stable, so among equals the latest stays first.
        let device = request.device();
        former.sort_by_key(|(address, by)| (*address != wanted, *by != device));
        let former = former.into_iter().map(|(address, _)| address);
        let wished = Some(wanted).filter(|a| self.vacancies.is_unused(*a));
        let all = resumed.chain(inherited.filter(is_shared)).chain(former);
        all.chain(wished).find(in_pools)
    }
}
