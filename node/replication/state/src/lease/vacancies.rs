//! The addresses that are not leased: their last holders, and which of them are reserved for a
//! peer.
//!
//! A pool first assigns addresses that were never used, and then the address that has been vacant
//! for longest, so users get their address back for as long as the pool's size allows. No step
//! depends on that size, and each is a few lookups in ordered sets.

use super::{DeviceId, MAX_LOOKED_AT};
use crate::{
    index::digest,
    intervals::Intervals,
    limits::{MAX_FORMER, MAX_FORMER_IDENTITY},
};
use evergate_ike::{
    identity::Identity,
    policy::{ChunkedMap, Pool},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The last holder of an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FormerHolder {
    identity: Identity,
    device: DeviceId,
    /// The time when the holder released the address, as a count of ended leases.
    stamp: u64,
}

/// The state kept on vacant addresses.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Vacancies {
    /// None of these addresses is leased or fixed.
    former: ChunkedMap<IpAddr, FormerHolder>,
    stamps: u64,
    #[serde(skip)]
    index: VacancyIndex,
}

/// Derived from the former holders, the leases, the policy and the users.
#[derive(Clone, Default, PartialEq, Eq)]
struct VacancyIndex {
    /// The addresses that are leased, fixed or remembered, for IPv4 and for IPv6.
    spoken_for: [Intervals; 2],
    /// The addresses that pools must not assign, each with the number of settings that reserve it.
    fixed: BTreeMap<IpAddr, usize>,
    /// The sum of the digests of the fixed addresses.
    fixed_digest: u64,
    /// The first and last address of each pool.
    pools: BTreeMap<IpAddr, IpAddr>,
    by_stamp: BTreeMap<u64, IpAddr>,
    /// Stamps by the first address of the pool.
    by_pool: BTreeSet<(IpAddr, u64)>,
    /// Stamps by a digest of the identity.
    by_identity: BTreeSet<(u64, u64)>,
}

impl Vacancies {
    /// The addresses of a pool for a peer that has no former address, the best first.
    pub(super) fn spare(&self, pool: &Pool) -> impl Iterator<Item = IpAddr> {
        let v4 = pool.first.is_ipv4();
        let last = number(pool.last);
        let spoken_for = &self.index.spoken_for[usize::from(!v4)];
        let mut from = Some(number(pool.first));
        let unused = std::iter::from_fn(move || {
            let found = spoken_for.lowest_absent(from?, last)?;
            from = found.checked_add(1);
            Some(address(found, v4))
        });
        let stamps = self
            .index
            .by_pool
            .range((pool.first, 0)..=(pool.first, u64::MAX));
        unused.chain(stamps.filter_map(|(_, stamp)| self.index.by_stamp.get(stamp).copied()))
    }

    /// Whether an address is neither leased, fixed nor remembered.
    pub(super) fn is_unused(&self, address: IpAddr) -> bool {
        let spoken_for = &self.index.spoken_for[usize::from(address.is_ipv6())];
        let n = number(address);
        spoken_for.lowest_absent(n, n).is_some()
    }

    /// The vacant addresses that an identity had, each with the device, the latest first.
    pub(super) fn left_by(&self, identity: &Identity) -> Vec<(IpAddr, DeviceId)> {
        let key = digest(identity);
        let stamps = self.index.by_identity.range((key, 0)..=(key, u64::MAX));
        let own = stamps.rev().filter_map(|(_, stamp)| {
            let address = self.index.by_stamp.get(stamp)?;
            let holder = self.former.get(address)?;
            (holder.identity == *identity).then_some((*address, holder.device))
        });
        own.take(MAX_LOOKED_AT).collect()
    }

    /// Notes that an address is leased or fixed.
    pub(super) fn occupy(&mut self, address: IpAddr) {
        self.forget(address);
        self.index.spoken_for(address).insert(number(address));
    }

    /// Notes that a lease has ended.
    pub(super) fn vacate(&mut self, address: IpAddr, identity: Identity, device: DeviceId) {
        if self.is_fixed(address) {
            return;
        }
        if length(&identity) > MAX_FORMER_IDENTITY {
            return self.free(address);
        }
        self.stamps += 1;
        let holder = FormerHolder {
            identity,
            device,
            stamp: self.stamps,
        };
        self.index.add(address, &holder);
        self.former.insert(address, holder);
        if self.former.len() > MAX_FORMER
            && let Some(&oldest) = self.index.by_stamp.values().next()
        {
            self.free(oldest);
        }
    }

    /// Whether pools must not assign an address.
    pub(super) fn is_fixed(&self, address: IpAddr) -> bool {
        self.index.fixed.contains_key(&address)
    }

    /// All fixed addresses, in order.
    pub(super) fn fixed(&self) -> impl Iterator<Item = IpAddr> {
        self.index.fixed.keys().copied()
    }

    /// A number that changes with the set of fixed addresses.
    pub(super) fn fixed_digest(&self) -> u64 {
        self.index.fixed_digest
    }

    /// Withholds an address from the pools, until each of these calls has been undone.
    pub(super) fn fix(&mut self, address: IpAddr) {
        let places = self.index.fixed.entry(address).or_default();
        *places += 1;
        if *places == 1 {
            self.index.fixed_digest = self.index.fixed_digest.wrapping_add(digest(&address));
            self.occupy(address);
        }
    }

    /// Undoes one [`Self::fix`].
    pub(super) fn unfix(&mut self, address: IpAddr, is_leased: bool) {
        let Entry::Occupied(mut places) = self.index.fixed.entry(address) else {
            return;
        };
        *places.get_mut() -= 1;
        if *places.get() == 0 {
            places.remove();
            self.index.fixed_digest = self.index.fixed_digest.wrapping_sub(digest(&address));
            if !is_leased {
                self.free(address);
            }
        }
    }

    /// Sorts the remembered addresses into these pools.
    pub(super) fn set_pools(&mut self, pools: &[Pool]) {
        let pools = pools.iter().map(|pool| (pool.first, pool.last)).collect();
        if self.index.pools != pools {
            self.index.pools = pools;
            let place =
                |(stamp, address): (&u64, &IpAddr)| Some((self.index.pool(*address)?, *stamp));
            self.index.by_pool = self.index.by_stamp.iter().filter_map(place).collect();
        }
    }

    /// Rebuilds the index as if nothing were leased or fixed, and there were no pools.
    pub(super) fn reindex(&mut self) {
        self.index = VacancyIndex::default();
        for (&address, holder) in self.former.iter() {
            self.index.add(address, holder);
            self.index.spoken_for(address).insert(number(address));
        }
    }

    /// The number of former holders.
    #[cfg(test)]
    pub(super) fn remembered(&self) -> usize {
        self.former.len()
    }

    fn free(&mut self, address: IpAddr) {
        self.forget(address);
        self.index.spoken_for(address).remove(number(address));
    }

    fn forget(&mut self, address: IpAddr) {
        if let Some(FormerHolder {
            identity, stamp, ..
        }) = self.former.remove(&address)
        {
            self.index.by_stamp.remove(&stamp);
            self.index.by_identity.remove(&(digest(&identity), stamp));
            if let Some(pool) = self.index.pool(address) {
                self.index.by_pool.remove(&(pool, stamp));
            }
        }
    }
}

impl VacancyIndex {
    fn spoken_for(&mut self, address: IpAddr) -> &mut Intervals {
        &mut self.spoken_for[usize::from(address.is_ipv6())]
    }

    /// The first address of the pool that spans this address.
    fn pool(&self, address: IpAddr) -> Option<IpAddr> {
        let (first, last) = self.pools.range(..=address).next_back()?;
        (address <= *last).then_some(*first)
    }

    fn add(&mut self, address: IpAddr, holder: &FormerHolder) {
        let stamp = holder.stamp;
        self.by_stamp.insert(stamp, address);
        self.by_identity.insert((digest(&holder.identity), stamp));
        if let Some(pool) = self.pool(address) {
            self.by_pool.insert((pool, stamp));
        }
    }
}

/// An address as a number, to count with.
fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(a) => u128::from(u32::from(a)),
        IpAddr::V6(a) => u128::from(a),
    }
}

/// The address of a number that came from one of the same family.
fn address(number: u128, v4: bool) -> IpAddr {
    match u32::try_from(number) {
        Ok(n) if v4 => Ipv4Addr::from(n).into(),
        _ => Ipv6Addr::from(number).into(),
    }
}

/// Length of an identity's data, in bytes.
fn length(identity: &Identity) -> usize {
    match identity {
        Identity::Address(_) => 16,
        Identity::Fqdn(s) | Identity::Email(s) => s.len(),
        Identity::Dn(d) | Identity::KeyId(d) | Identity::Other { data: d, .. } => d.len(),
    }
}
