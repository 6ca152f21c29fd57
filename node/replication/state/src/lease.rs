//! Allocation of peers' virtual addresses, which happens only here.

mod choice;
mod contest;
mod dhcp;
mod fixed;
mod occupancy;
mod vacancies;

use crate::{
    command::Refusal,
    index::digest,
    limits::{MAX_EXPIRED_PER_ENTRY, MAX_PENDING_LEASES},
};
use evergate_ike::{
    identity::Identity,
    policy::{AddressTerms, ChunkedMap, DhcpLease, Pool},
    record::SavedSession,
};
use evergate_model::{SaId, UnixMillis};
use occupancy::Occupancy;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::Bound,
    time::Duration,
};
use vacancies::Vacancies;

pub use contest::CONTEST_WAIT;

evergate_catalog::limits! {
    /// Addresses of one identity and family that are considered for a lease, held or former. People
    /// have a few devices, but thousands of peers may share an identity.
    const MAX_LOOKED_AT: usize = 32;

    /// How long an address lease waits for the record of its SA. IKE_AUTH ends well within this
    /// time.
    pub const PENDING_LEASE: Duration = Duration::from_secs(60);
}

/// A leased address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressLease {
    identity: Identity,
    /// The device of the address's latest holder.
    device: DeviceId,
    holders: BTreeSet<SaId>,
    pending: Option<PendingLease>,
}

/// Distinguishes the devices of one user, in less memory than the identity that each device claims.
/// The ID is replicated, so it is a hash that no release changes (FNV-1a).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeviceId(u64);

impl DeviceId {
    /// The device that claims this identity. Peers without a login claim no identity, and all count
    /// as the same device.
    pub(crate) fn of(claimed: Option<&Identity>) -> Self {
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        let hash = |id: &Identity| {
            id.to_wire()
                .data
                .into_iter()
                .fold(0xcbf2_9ce4_8422_2325, mix)
        };
        Self(claimed.map_or(0, hash))
    }
}

/// A lease that waits for its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PendingLease {
    sa: SaId,
    until: UnixMillis,
}

impl AddressLease {
    /// The identity that the address is leased to.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The SAs whose records have the address: two while an IKE SA is being rekeyed, none while the
    /// lease is pending.
    pub fn holders(&self) -> impl Iterator<Item = SaId> {
        self.holders.iter().copied()
    }

    /// The SA that the lease waits for, and until when.
    pub fn pending(&self) -> Option<(SaId, UnixMillis)> {
        self.pending.map(|p| (p.sa, p.until))
    }

    fn is_free(&self) -> bool {
        self.holders.is_empty() && self.pending.is_none()
    }
}

/// An address held by a record.
#[derive(Clone, Copy)]
pub(crate) struct AddressClaim<'a> {
    pub(crate) sa: SaId,
    pub(crate) identity: &'a Identity,
    pub(crate) device: DeviceId,
    pub(crate) address: IpAddr,
}

/// A peer's request for addresses.
pub(crate) struct LeaseRequest<'a> {
    pub(crate) sa: SaId,
    pub(crate) identity: &'a Identity,
    /// The permitted pools that exist.
    pub(crate) pools: Vec<&'a Pool>,
    /// Names of the permitted pools.
    pub(crate) names: &'a [String],
    pub(crate) v4: Option<IpAddr>,
    pub(crate) v6: Option<IpAddr>,
    /// Whether the SA may get an address that other SAs of the identity hold.
    pub(crate) takes_over: bool,
    pub(crate) terms: &'a AddressTerms,
    /// The session that the SA resumes.
    pub(crate) resumes: Option<&'a SavedSession>,
    /// The SAs of the identity that hold an address and belong to the requesting device.
    pub(crate) same_device: Vec<SaId>,
    /// The SAs of the identity that hold an address at another gateway, and that the requesting SA
    /// will not displace.
    pub(crate) beyond_reach: Vec<SaId>,
}

/// All leases.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressLeases {
    by_address: ChunkedMap<IpAddr, AddressLease>,
    vacancies: Vacancies,
    /// The SAs that must pass a liveness check, each with the time until which a new SA waits.
    contested: BTreeMap<SaId, UnixMillis>,
    /// The DHCP leases of the leased addresses that come from DHCP servers.
    dhcp: ChunkedMap<IpAddr, DhcpLease>,
    #[serde(skip)]
    index: LeaseIndex,
    #[serde(skip)]
    occupancy: Occupancy,
}

/// Derived indexes for fast lookups.
#[derive(Clone, Default, PartialEq, Eq)]
struct LeaseIndex {
    by_sa: BTreeSet<(SaId, IpAddr)>,
    expiries: BTreeSet<(UnixMillis, IpAddr)>,
    /// By a digest of the identity.
    by_identity: BTreeSet<(u64, IpAddr)>,
}

impl AddressLeases {
    /// The SAs of this identity that hold one of these addresses, or one that it could inherit.
    pub(crate) fn holders_of<'a>(
        &'a self,
        identity: &'a Identity,
        named: &'a [IpAddr],
    ) -> impl Iterator<Item = SaId> + 'a {
        let held = [true, false].map(|v4| self.held_by(identity, v4));
        let all = named.iter().copied().chain(held.into_iter().flatten());
        let leases = all.filter_map(|address| self.by_address.get(&address));
        let own = leases.filter(move |lease| lease.identity == *identity);
        own.flat_map(AddressLease::holders)
    }

    /// The first addresses of one family that are leased to an identity.
    fn held_by<'a>(&'a self, identity: &'a Identity, v4: bool) -> impl Iterator<Item = IpAddr> {
        let key = digest(identity);
        let (first, last) = family(v4);
        let found = self.index.by_identity.range((key, first)..=(key, last));
        let is_own = move |a: &IpAddr| self.of(*a).is_some_and(|l| l.identity == *identity);
        found.map(|(_, a)| *a).filter(is_own).take(MAX_LOOKED_AT)
    }

    /// All leased addresses, in order.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (IpAddr, &AddressLease)> {
        self.by_address.iter().map(|(a, l)| (*a, l))
    }

    /// The leased addresses after this one, or all, in order.
    pub(crate) fn after(
        &self,
        address: Option<IpAddr>,
    ) -> impl Iterator<Item = (IpAddr, &AddressLease)> {
        let start = address.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.by_address.range((start, Bound::Unbounded));
        rest.map(|(a, l)| (*a, l))
    }

    /// The lease of an address.
    pub(crate) fn of(&self, address: IpAddr) -> Option<&AddressLease> {
        self.by_address.get(&address)
    }

    /// Leases one address per family to an SA.
    ///
    /// # Errors
    /// If no address is available, or too many leases are pending.
    pub(crate) fn lease(
        &mut self,
        request: &LeaseRequest<'_>,
        now: UnixMillis,
    ) -> Result<Vec<IpAddr>, Refusal> {
        if self.index.expiries.len() >= MAX_PENDING_LEASES {
            return Err(Refusal::Limit("leases that wait for their IKE SA"));
        }
        let chosen: Vec<IpAddr> = [request.v4, request.v6]
            .into_iter()
            .flatten()
            .filter_map(|wanted| self.choose(request, wanted))
            .collect();
        if chosen.is_empty() {
            return Err(Refusal::NoAddress(request.names.to_vec()));
        }
        for &address in &chosen {
            debug_assert!(
                !self.is_of_another_peer(request, address),
                "{address} is leased twice (invariant 6)"
            );
            self.make_pending(request, address, now + PENDING_LEASE);
            if let Some(granted) = request.terms.dhcp.iter().find(|l| l.address == address) {
                self.set_dhcp(address, Some(granted));
            }
        }
        Ok(chosen)
    }

    /// Whether an address is leased, but neither to the identity of the request, nor to its SA, nor
    /// to the SA that it resumes.
    fn is_of_another_peer(&self, request: &LeaseRequest<'_>, address: IpAddr) -> bool {
        self.of(address).is_some_and(|lease| {
            let mut sas = lease.holders().chain(lease.pending.map(|p| p.sa));
            let is_own = |sa| sa == request.sa || request.resumes.is_some_and(|s| s.sa == sa);
            lease.identity != *request.identity && !sas.any(is_own)
        })
    }

    /// Asserts in debug builds that the sizes of the indexes fit the number of leases.
    pub(crate) fn assert_indexed(&self) {
        let leases = self.by_address.len();
        debug_assert_eq!(
            self.index.by_identity.len(),
            leases,
            "a lease is not indexed"
        );
        debug_assert!(
            self.index.expiries.len() <= leases,
            "an expiry has outlived its lease"
        );
    }

    /// Whether these records may have these addresses, given that `batch` are the SAs that are
    /// written together: an address comes from a lease of the same SA, or from an SA of the same
    /// peer in the batch (an IKE rekey hands it on).
    pub(crate) fn check(
        &self,
        claims: &[AddressClaim<'_>],
        batch: &BTreeSet<SaId>,
    ) -> Result<(), Refusal> {
        let mut claimed: BTreeMap<IpAddr, &Identity> = BTreeMap::new();
        for claim in claims {
            let among_themselves = claimed
                .insert(claim.address, claim.identity)
                .is_none_or(|i| i == claim.identity);
            if !among_themselves || !self.may_hold(claim, batch) {
                return Err(Refusal::AddressInUse(claim.address));
            }
        }
        Ok(())
    }

    fn may_hold(&self, claim: &AddressClaim<'_>, batch: &BTreeSet<SaId>) -> bool {
        let Some(lease) = self.by_address.get(&claim.address) else {
            return true;
        };
        let own =
            lease.holders.contains(&claim.sa) || lease.pending.is_some_and(|p| p.sa == claim.sa);
        own || (lease.identity == *claim.identity
            && lease.holders.iter().any(|h| batch.contains(h)))
    }

    /// Marks an address as held by a record.
    pub(crate) fn hold(&mut self, claim: &AddressClaim<'_>) {
        let lease = self.open(claim.address, claim.identity, claim.device);
        if lease.holders.insert(claim.sa) {
            lease.device = claim.device;
        }
        if let Some(p) = lease.pending.take_if(|p| p.sa == claim.sa) {
            self.index.expiries.remove(&(p.until, claim.address));
        }
        self.index.mark(claim.sa, claim.address);
    }

    /// The lease of an address, which is made for this peer if there is none.
    fn open(
        &mut self,
        address: IpAddr,
        identity: &Identity,
        device: DeviceId,
    ) -> &mut AddressLease {
        self.by_address.get_or_insert_with(address, || {
            self.vacancies.occupy(address);
            self.occupancy.count(address, 1);
            self.index.by_identity.insert((digest(identity), address));
            AddressLease {
                identity: identity.clone(),
                device,
                holders: BTreeSet::new(),
                pending: None,
            }
        })
    }

    /// Ends a lease, and remembers its last holder.
    fn close(&mut self, address: IpAddr) {
        if let Some(lease) = self.by_address.remove(&address) {
            let key = digest(&lease.identity);
            self.set_dhcp(address, None);
            self.occupancy.count(address, -1);
            self.index.by_identity.remove(&(key, address));
            self.vacancies.vacate(address, lease.identity, lease.device);
        }
    }

    /// Releases a record's address.
    pub(crate) fn release(&mut self, sa: SaId, address: IpAddr) {
        let Some(lease) = self.by_address.get_mut(&address) else {
            return;
        };
        lease.holders.remove(&sa);
        if let Some(p) = lease.pending.take_if(|p| p.sa == sa) {
            self.index.expiries.remove(&(p.until, address));
        }
        self.index.unmark_sa(sa, address);
        if lease.is_free() {
            self.close(address);
        }
    }

    /// Releases all held and pending addresses of an SA.
    pub(crate) fn release_all(&mut self, sa: SaId) {
        for address in Vec::from_iter(self.index.addresses_of(sa)) {
            self.release(sa, address);
        }
        debug_assert!(
            self.index.addresses_of(sa).next().is_none(),
            "IKE SA {sa} keeps an address"
        );
    }

    /// Releases all addresses, but remembers each identity's last ones.
    pub(crate) fn vacate(&mut self) {
        for address in Vec::from_iter(self.by_address.keys().copied()) {
            self.close(address);
        }
        self.index = LeaseIndex::default();
    }

    /// Frees expired pending leases, at most [`MAX_EXPIRED_PER_ENTRY`] at once; later entries free
    /// the rest.
    pub(crate) fn expire(&mut self, now: UnixMillis) {
        self.contested.retain(|_, until| *until > now);
        for _ in 0..MAX_EXPIRED_PER_ENTRY {
            let Some(&(until, address)) = self
                .index
                .expiries
                .first()
                .filter(|(until, _)| *until <= now)
            else {
                return;
            };
            self.index.expiries.remove(&(until, address));
            let pending = self
                .by_address
                .get(&address)
                .and_then(AddressLease::pending);
            if let Some((sa, _)) = pending {
                self.release(sa, address);
            }
        }
    }

    /// Rebuilds the indexes, which snapshots omit.
    fn reindex(&mut self) {
        self.index = LeaseIndex::default();
        self.vacancies.reindex();
        self.occupancy = Occupancy::default();
        for lease in self.dhcp.values() {
            self.occupancy.count_dhcp(lease, 1);
        }
        for (&address, lease) in self.by_address.iter() {
            self.vacancies.occupy(address);
            let key = digest(&lease.identity);
            self.index.by_identity.insert((key, address));
            for sa in lease.holders().chain(lease.pending.map(|p| p.sa)) {
                self.index.mark(sa, address);
            }
            if let Some(p) = lease.pending {
                self.index.expiries.insert((p.until, address));
            }
        }
    }

    /// Returns the number of former addresses that are remembered.
    #[cfg(test)]
    pub(crate) fn remembered(&self) -> usize {
        self.vacancies.remembered()
    }

    /// Reserves the address temporarily for the requesting SA, unless its record already holds it.
    fn make_pending(&mut self, request: &LeaseRequest<'_>, address: IpAddr, until: UnixMillis) {
        let lease = self.open(address, request.identity, request.device());
        if lease.holders.contains(&request.sa) {
            return;
        }
        if let Some(before) = lease.pending.replace(PendingLease {
            sa: request.sa,
            until,
        }) {
            self.index.expiries.remove(&(before.until, address));
            self.index.unmark_sa(before.sa, address);
        }
        self.index.expiries.insert((until, address));
        self.index.mark(request.sa, address);
    }
}

impl LeaseIndex {
    fn mark(&mut self, sa: SaId, address: IpAddr) {
        self.by_sa.insert((sa, address));
    }

    fn unmark_sa(&mut self, sa: SaId, address: IpAddr) {
        self.by_sa.remove(&(sa, address));
    }

    /// The held and pending addresses of an SA.
    fn addresses_of(&self, sa: SaId) -> impl Iterator<Item = IpAddr> {
        let all = (sa, family(true).0)..=(sa, family(false).1);
        self.by_sa.range(all).map(|(_, address)| *address)
    }
}

/// The first and the last address of a family.
fn family(v4: bool) -> (IpAddr, IpAddr) {
    match v4 {
        true => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::BROADCAST.into()),
        false => (
            Ipv6Addr::UNSPECIFIED.into(),
            Ipv6Addr::from_bits(u128::MAX).into(),
        ),
    }
}
