//! The addresses that no pool may assign: those of virtual gateways, and those that the policy or a
//! user's entry keeps for one peer.

use super::AddressLeases;
use crate::{command::Refusal, state::State};
use evergate_ike::policy::{Policy, Pool, User};
use std::{collections::BTreeSet, net::IpAddr};

/// The fixed addresses of a policy, without those of the users that are the same in `other`.
fn fixed_by(policy: &Policy, other: &Policy) -> Vec<IpAddr> {
    let of_pools = policy.pools.iter().flat_map(|pool| pool.fixed.keys());
    let users = policy.users.difference(&other.users);
    let of_users = users.flat_map(|(_, user)| &user.addresses);
    let of_peers = of_pools.chain(of_users).copied();
    of_peers.chain(policy.gateway_addresses()).collect()
}

impl AddressLeases {
    /// Follows a change of the policy.
    pub(crate) fn change_policy(&mut self, before: &Policy, after: &Policy) {
        self.vacancies.set_pools(&after.pools);
        self.count_pools(&after.pools);
        let old = fixed_by(before, after).into_iter();
        self.refix(old, fixed_by(after, before).into_iter());
    }

    /// Follows a change of a user, unless the user takes an address that is reserved for another
    /// peer.
    pub(crate) fn change_user(
        &mut self,
        before: Option<&User>,
        after: Option<&User>,
    ) -> Result<(), Refusal> {
        let [before, after] = [before, after].map(|user| user.map_or(&[][..], |u| &u.addresses));
        let is_taken = |a: &&IpAddr| self.vacancies.is_fixed(**a) && !before.contains(a);
        if let Some(taken) = after.iter().find(is_taken) {
            return Err(Refusal::AddressFixed(*taken));
        }
        self.refix(before.iter().copied(), after.iter().copied());
        Ok(())
    }

    /// Rebuilds all indexes, which snapshots omit.
    pub(crate) fn restore<'a>(&mut self, policy: &Policy, users: impl Iterator<Item = &'a User>) {
        self.reindex();
        self.change_policy(&Policy::default(), policy);
        let of_users = users.flat_map(|user| &user.addresses).copied();
        self.refix(std::iter::empty(), of_users);
    }

    fn refix(&mut self, before: impl Iterator<Item = IpAddr>, after: impl Iterator<Item = IpAddr>) {
        for address in after {
            self.vacancies.fix(address);
        }
        for address in before {
            let is_leased = self.by_address.contains_key(&address);
            self.vacancies.unfix(address, is_leased);
        }
    }
}

impl State {
    /// Whether an address is leased, kept for a peer, or a virtual gateway's.
    pub fn is_assigned(&self, address: IpAddr) -> bool {
        self.lease_of(address).is_some() || self.body.leases.vacancies.is_fixed(address)
    }

    /// Whether a pool may have an address for a new peer.
    pub fn has_room(&self, pool: &Pool) -> bool {
        pool.dhcp.is_some() || self.body.leases.vacancies.spare(pool).next().is_some()
    }

    /// The addresses that are kept for certain peers, connected or not, in order.
    pub fn fixed_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let gateways: BTreeSet<IpAddr> = self.policy().gateway_addresses().collect();
        let all = self.body.leases.vacancies.fixed();
        all.filter(move |address| !gateways.contains(address))
    }

    /// A number that changes when an address becomes fixed or ceases to be. The number is
    /// meaningful only within this process.
    pub fn fixed_digest(&self) -> u64 {
        self.body.leases.vacancies.fixed_digest()
    }

    /// The addresses that are not leased, but that a pool still must not assign.
    pub fn withheld_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let all = self.body.leases.vacancies.fixed();
        all.filter(|address| self.lease_of(*address).is_none())
    }
}
