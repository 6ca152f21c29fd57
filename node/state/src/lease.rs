//! Allocation of peers' virtual addresses, which happens only here.

use crate::{
    command::Refusal,
    intervals::Intervals,
    limits::{MAX_EXPIRED_PER_ENTRY, MAX_FORMER, MAX_FORMER_IDENTITY, MAX_PENDING_LEASES},
};
use evergate_ike::{identity::Identity, policy::Pool, record::SavedSession};
use evergate_model::{SaId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::Bound,
    time::Duration,
};

/// How long an SA keeps an address that its record does not have yet: IKE_AUTH ends well within.
pub const PENDING_LEASE: Duration = Duration::from_secs(60);

/// A leased address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    identity: Identity,
    holders: BTreeSet<SaId>,
    pending: Option<PendingLease>,
}

/// A lease that waits for its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PendingLease {
    sa: SaId,
    until: UnixMillis,
}

impl Lease {
    /// The identity it is leased to.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The SAs whose records have it: two while an IKE SA is being rekeyed, none while it is
    /// pending.
    pub fn holders(&self) -> impl Iterator<Item = SaId> {
        self.holders.iter().copied()
    }

    /// The SA that it waits for, and until when.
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
    /// It may have an address that other SAs of the identity hold.
    pub(crate) takes_over: bool,
    /// The session that the SA resumes.
    pub(crate) resumes: Option<&'a SavedSession>,
}

/// The addresses an identity last had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FormerAddresses {
    /// Recency, as a count of leases.
    stamp: u64,
    v4: Option<Ipv4Addr>,
    v6: Option<Ipv6Addr>,
}

/// All leases.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leases {
    by_address: BTreeMap<IpAddr, Lease>,
    former: BTreeMap<Identity, FormerAddresses>,
    stamps: u64,
    #[serde(skip)]
    index: LeaseIndex,
}

/// Derived indexes for fast lookups.
#[derive(Clone, Default, PartialEq, Eq)]
struct LeaseIndex {
    by_sa: BTreeMap<SaId, BTreeSet<IpAddr>>,
    expiries: BTreeSet<(UnixMillis, IpAddr)>,
    by_stamp: BTreeMap<u64, Identity>,
    used_v4: Intervals,
    used_v6: Intervals,
}

impl Leases {
    /// The SAs of this identity that hold one of these addresses, or its most recent one.
    pub(crate) fn holders_of<'a>(
        &'a self,
        identity: &'a Identity,
        named: &'a [IpAddr],
    ) -> impl Iterator<Item = SaId> + 'a {
        let former = self.former.get(identity);
        let v4 = former.and_then(|f| f.v4).map(IpAddr::V4);
        let v6 = former.and_then(|f| f.v6).map(IpAddr::V6);
        let all = named.iter().copied().chain(v4).chain(v6);
        let leases = all.filter_map(|address| self.by_address.get(&address));
        let own = leases.filter(move |lease| lease.identity == *identity);
        own.flat_map(Lease::holders)
    }

    /// All leased addresses, in order.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (IpAddr, &Lease)> {
        self.by_address.iter().map(|(a, l)| (*a, l))
    }

    /// The leased addresses after this one, or all, in order.
    pub(crate) fn after(&self, address: Option<IpAddr>) -> impl Iterator<Item = (IpAddr, &Lease)> {
        let start = address.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.by_address.range((start, Bound::Unbounded));
        rest.map(|(a, l)| (*a, l))
    }

    /// The lease of an address.
    pub(crate) fn of(&self, address: IpAddr) -> Option<&Lease> {
        self.by_address.get(&address)
    }

    /// Leases one address per family to an SA, preferring its current one, then its identity's
    /// last, the requested one, and the lowest free one.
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
            self.make_pending(request, address, now + PENDING_LEASE);
            self.remember(request.identity, address);
        }
        Ok(chosen)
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
        let lease = self
            .by_address
            .entry(claim.address)
            .or_insert_with(|| Lease {
                identity: claim.identity.clone(),
                holders: BTreeSet::new(),
                pending: None,
            });
        lease.holders.insert(claim.sa);
        if let Some(p) = lease.pending.take_if(|p| p.sa == claim.sa) {
            self.index.expiries.remove(&(p.until, claim.address));
        }
        self.index.mark(claim.sa, claim.address);
        self.remember(claim.identity, claim.address);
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
            self.by_address.remove(&address);
            self.index.used(address).remove(number(address));
        }
    }

    /// Releases all held and pending addresses of an SA.
    pub(crate) fn release_all(&mut self, sa: SaId) {
        for address in self.index.by_sa.get(&sa).cloned().unwrap_or_default() {
            self.release(sa, address);
        }
    }

    /// Releases all addresses, but remembers each identity's last ones.
    pub(crate) fn vacate(&mut self) {
        self.by_address.clear();
        self.reindex();
    }

    /// Frees expired pending leases, at most [`MAX_EXPIRED_PER_ENTRY`] at once; later entries free
    /// the rest.
    pub(crate) fn expire(&mut self, now: UnixMillis) {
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
            let pending = self.by_address.get(&address).and_then(Lease::pending);
            if let Some((sa, _)) = pending {
                self.release(sa, address);
            }
        }
    }

    /// Rebuilds the indexes, which snapshots omit.
    pub(crate) fn reindex(&mut self) {
        self.index = LeaseIndex::default();
        for (&address, lease) in &self.by_address {
            for sa in lease.holders().chain(lease.pending.map(|p| p.sa)) {
                self.index.mark(sa, address);
            }
            if let Some(p) = lease.pending {
                self.index.expiries.insert((p.until, address));
            }
        }
        self.index.by_stamp = self
            .former
            .iter()
            .map(|(id, f)| (f.stamp, id.clone()))
            .collect();
    }

    /// How many identities' former addresses are remembered.
    #[cfg(test)]
    pub(crate) fn remembered(&self) -> usize {
        self.former.len()
    }

    /// The address of `wanted`'s family that the SA gets.
    fn choose(&self, request: &LeaseRequest<'_>, wanted: IpAddr) -> Option<IpAddr> {
        let family = |a: &IpAddr| a.is_ipv4() == wanted.is_ipv4();
        if let Some(has) = self
            .index
            .by_sa
            .get(&request.sa)
            .and_then(|all| all.iter().find(|a| family(a)))
        {
            return Some(*has);
        }
        let pools = || {
            request
                .pools
                .iter()
                .filter(|p| family(&p.first) && family(&p.last))
        };
        // An SA that displaces others of its peer inherits their address, since to the peer it is
        // the same tunnel. The same applies if the peer requests an address it already holds: it is
        // reauthenticating and will delete the old SA.
        let free = |a: &IpAddr| match self.by_address.get(a) {
            None => true,
            Some(lease) => {
                let reauthenticates = *a == wanted && request.resumes.is_none();
                lease.identity == *request.identity && (request.takes_over || reauthenticates)
            }
        };
        let in_pool = |a: &IpAddr| pools().any(|p| p.first <= *a && *a <= p.last);
        let usable = |a: &IpAddr| in_pool(a) && free(a);
        let former = self
            .former
            .get(request.identity)
            .and_then(|f| match wanted {
                IpAddr::V4(_) => f.v4.map(IpAddr::V4),
                IpAddr::V6(_) => f.v6.map(IpAddr::V6),
            });
        let named = Some(wanted).filter(|a| self.by_address.contains_key(a));
        self.resumed_address(request, in_pool)
            .or_else(|| named.filter(usable))
            .or_else(|| former.filter(usable))
            .or_else(|| Some(wanted).filter(usable))
            .or_else(|| {
                let used = if wanted.is_ipv4() {
                    &self.index.used_v4
                } else {
                    &self.index.used_v6
                };
                pools().find_map(|p| {
                    used.lowest_absent(number(p.first), number(p.last))
                        .map(|n| address(n, wanted.is_ipv4()))
                })
            })
    }

    /// An address of the resumed session that is free, or still held by the SA being replaced.
    fn resumed_address(
        &self,
        request: &LeaseRequest<'_>,
        in_pool: impl Fn(&IpAddr) -> bool,
    ) -> Option<IpAddr> {
        let session = request.resumes?;
        let is_available = |a: &IpAddr| self.of(*a).is_none_or(|l| l.holders.contains(&session.sa));
        session
            .addresses
            .iter()
            .copied()
            .filter(in_pool)
            .find(is_available)
    }

    /// Reserves the address temporarily for the requesting SA, unless its record already holds it.
    fn make_pending(&mut self, request: &LeaseRequest<'_>, address: IpAddr, until: UnixMillis) {
        let lease = self.by_address.entry(address).or_insert_with(|| Lease {
            identity: request.identity.clone(),
            holders: BTreeSet::new(),
            pending: None,
        });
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

    /// Remembers an identity's address for reuse.
    fn remember(&mut self, identity: &Identity, address: IpAddr) {
        if length(identity) > MAX_FORMER_IDENTITY {
            return;
        }
        self.stamps += 1;
        let stamp = self.stamps;
        let former = self
            .former
            .entry(identity.clone())
            .or_insert(FormerAddresses {
                stamp,
                v4: None,
                v6: None,
            });
        self.index.by_stamp.remove(&former.stamp);
        former.stamp = stamp;
        match address {
            IpAddr::V4(a) => former.v4 = Some(a),
            IpAddr::V6(a) => former.v6 = Some(a),
        }
        self.index.by_stamp.insert(stamp, identity.clone());
        if self.former.len() > MAX_FORMER
            && let Some((_, oldest)) = self.index.by_stamp.pop_first()
        {
            self.former.remove(&oldest);
        }
    }
}

impl LeaseIndex {
    fn used(&mut self, address: IpAddr) -> &mut Intervals {
        if address.is_ipv4() {
            &mut self.used_v4
        } else {
            &mut self.used_v6
        }
    }

    fn mark(&mut self, sa: SaId, address: IpAddr) {
        self.by_sa.entry(sa).or_default().insert(address);
        self.used(address).insert(number(address));
    }

    fn unmark_sa(&mut self, sa: SaId, address: IpAddr) {
        if let Some(all) = self.by_sa.get_mut(&sa) {
            all.remove(&address);
            if all.is_empty() {
                self.by_sa.remove(&sa);
            }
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
