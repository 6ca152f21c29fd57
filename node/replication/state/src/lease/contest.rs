//! Addresses that a peer should get, and that an older tunnel of its own still holds.
//!
//! That tunnel may be dead, as when a laptop was opened on another network, or belong to a second
//! device. The state lists the older tunnel as contested, the owner of its gateway runs a liveness
//! check (DPD) on it, and the new SA asks again when the older one is gone or [`CONTEST_WAIT`] is
//! over.

use super::{AddressLease, AddressLeases, LeaseRequest};
use crate::{limits::MAX_CONTESTED, state::State};
use evergate_ike::{policy::Unique, sa::PROOF_OF_LIFE};
use evergate_model::{GatewayId, SaId, UnixMillis};
use std::{collections::BTreeSet, net::IpAddr, time::Duration};

/// The time for which a new SA waits: for the liveness check, for the other gateway's owner to
/// learn of the contest, and for the commit that ends the old SA.
pub const CONTEST_WAIT: Duration = PROOF_OF_LIFE.saturating_add(Duration::from_millis(800));

evergate_catalog::limits! {
    /// Addresses of one identity that are contested when its pools are exhausted. An identity with
    /// more is shared by many peers.
    const MAX_DEVICES: usize = 8;

    /// Tunnels of one user that get a liveness check before `max_devices` ends the oldest. One
    /// login must not start thousands of checks.
    const MAX_CHECKED_DEVICES: usize = 32;
}

impl AddressLeases {
    /// Lists as contested the SAs that hold addresses which a request should get, and the
    /// `suspects`. Returns both.
    pub(crate) fn contest(
        &mut self,
        request: &LeaseRequest<'_>,
        suspects: Vec<SaId>,
        now: UnixMillis,
    ) -> Vec<SaId> {
        if !request.terms.may_contest || self.contested.len() >= MAX_CONTESTED {
            return Vec::new();
        }
        let families = [request.v4, request.v6].into_iter().flatten();
        let missed = families.flat_map(|wanted| self.missed(request, wanted));
        let leases = missed.filter_map(|address| self.of(address));
        let mut rivals = suspects;
        rivals.extend(leases.flat_map(AddressLease::holders));
        rivals.sort_unstable();
        rivals.dedup();
        let until = now + CONTEST_WAIT;
        self.contested.extend(rivals.iter().map(|sa| (*sa, until)));
        rivals
    }

    /// The addresses of `wanted`'s family that the peer would prefer to what it can get now: its
    /// fixed address, under whichever name it holds that address; the address of its identity that
    /// it requests; or any address of its identity if it can get no other.
    fn missed(&self, request: &LeaseRequest<'_>, wanted: IpAddr) -> Vec<IpAddr> {
        let chosen = self.choose(request, wanted);
        let terms = request.terms;
        let own = terms.granted.iter().chain(&terms.fixed).copied();
        let mut better: Vec<_> = own.filter(|a| a.is_ipv4() == wanted.is_ipv4()).collect();
        let is_its = |lease: &AddressLease| lease.identity == *request.identity;
        let had_wanted = self.is_in_pools(request, wanted) && self.of(wanted).is_some_and(is_its);
        if better.is_empty() && had_wanted {
            better.push(wanted);
        }
        if chosen.is_some_and(|chosen| better.contains(&chosen)) {
            return Vec::new();
        }
        let asks_dhcp = request.pools.iter().any(|pool| pool.dhcp.is_some());
        if chosen.is_none() && (!asks_dhcp || terms.has_tried_dhcp || wanted.is_ipv6()) {
            let held = self.held_by(request.identity, wanted.is_ipv4());
            let held: Vec<_> = held.filter(|a| self.is_in_pools(request, *a)).collect();
            better.extend(held.iter().filter(|_| held.len() <= MAX_DEVICES));
        }
        better
    }
}

impl State {
    /// The tunnels that may be dead when a peer asks for an address without replacing any: those of
    /// its own device, which may have returned without INITIAL_CONTACT as Android does; and all of
    /// its user's, if `max_devices` would end one of them.
    pub(crate) fn suspects(&self, request: &LeaseRequest<'_>) -> Vec<SaId> {
        let leases = &self.body.leases;
        let Some(older) = leases
            .holders_of(request.identity, &[])
            .find_map(|sa| self.sa(sa))
        else {
            return Vec::new();
        };
        let families = [request.v4, request.v6].into_iter().flatten();
        let mut chosen = families.filter_map(|wanted| leases.choose(request, wanted));
        let has_address = chosen.any(|address| leases.of(address).is_some());
        if has_address {
            return Vec::new();
        }
        let mut suspects = self.tunnels_at_limit(older);
        suspects.truncate(MAX_CHECKED_DEVICES);
        let mut own = BTreeSet::from_iter(&request.same_device);
        own.retain(|sa| !request.beyond_reach.contains(sa));
        let connection = self.policy().connection(&older.connection);
        let is_shared =
            own.len() > MAX_DEVICES || connection.is_none_or(|c| c.unique == Unique::Never);
        suspects.extend(own.into_iter().filter(|_| !is_shared));
        suspects
    }

    /// The SAs of a gateway that must pass a liveness check, each with the time until which another
    /// SA waits for its address.
    pub fn contested(&self, gateway: GatewayId) -> impl Iterator<Item = (SaId, UnixMillis)> {
        let all = self.body.leases.contested.iter();
        let here = all.filter(move |(sa, _)| self.sa(**sa).is_some_and(|r| r.gateway == gateway));
        here.map(|(sa, until)| (*sa, *until))
    }
}
