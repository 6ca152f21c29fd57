//! Authorization of a peer's traffic selectors. A peer may receive packets for addresses leased to
//! it, listed in its connection, or at which it proved reachable. It never receives packets for a
//! member, a virtual gateway, or another peer's lease.
//!
//! Every Child SA is checked here, regardless of initiator or exchange. A source address proves
//! nothing: a peer can spoof it, then obtain the response by retransmitting from its real address.
//! IKE_SA_INIT does prove an address, since the response is needed to continue, and so does COOKIE2
//! (RFC 4555 §3.7). Without MOBIKE, we follow a NATed peer to a new address (RFC 7296 §2.23)
//! without proof.

use super::{
    Failure,
    context::{EstablishedContext, Refused, StepContext},
    transport_mode::SelectorSets,
};
use crate::{
    policy::{ChildConfig, ChildMode, Connection, Principal, Source},
    wire::NotifyType,
};
use evergate_model::selector::{SelectorTemplate, TrafficSelector, gains_types, narrow};
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr};

impl<P> StepContext<'_, '_, P> {
    /// The remote selectors of a child, for a peer with these addresses. In a mesh these cover only
    /// the peer's own addresses: the other hosts of those networks are other peers.
    pub(super) fn remote_templates(
        &self,
        config: &ChildConfig,
        addresses: &[IpAddr],
    ) -> Vec<SelectorTemplate> {
        let connection = self.env.policy.connection(&self.record.connection);
        if !connection.is_some_and(|c| c.is_mesh(config)) {
            return config.remote_ts.clone();
        }
        let hosts = addresses.iter().map(|a| TrafficSelector::addresses(*a, *a));
        let own = narrow(
            &Vec::from_iter(hosts),
            &resolve(&config.remote_ts, addresses),
        );
        own.into_iter().map(SelectorTemplate::Fixed).collect()
    }
}

impl EstablishedContext<'_, '_> {
    /// The local and remote selectors allowed by this child configuration. The remote list is empty
    /// if the peer may have no Child SA.
    pub(super) fn allowed_selectors(&mut self, config: &ChildConfig) -> SelectorSets {
        let (ours, theirs) = self.addresses_of_ends();
        let remote = match self.lacks_address() {
            true => Vec::new(),
            false => resolve(&self.remote_templates(config, &theirs), &theirs),
        };
        let mut local = self.env.policy.local_ts(&self.record, config);
        if let Some(routes) = self.routes().filter(|_| self.is_routed(config)) {
            local = within_routes(&local, &routes);
        }
        (resolve(&local, &ours), remote)
    }

    /// The routes that access rules give the peer now, with the groups that its rights go by.
    pub(super) fn routes(&self) -> Option<Vec<IpNet>> {
        let connection = self.routing_connection()?;
        let sa = &self.record.phase;
        let login = sa.login.as_deref();
        let principal = Principal::of(connection, login, &sa.remote_id);
        let groups = match principal.source {
            Source::Radius(_) => login?.grant.groups.clone(),
            Source::Connection(_) => Vec::new(),
            _ => {
                self.env
                    .tickets
                    .user(&principal.name)
                    .unwrap_or_default()
                    .groups
            }
        };
        self.env.policy.routes(connection, &principal, &groups)
    }

    /// Whether access rules decide the local selectors of a child. Its rekeys then keep these.
    pub(super) fn is_routed(&self, config: &ChildConfig) -> bool {
        config.mode != ChildMode::Transport && self.routing_connection().is_some()
    }

    /// The SA's connection, if the peer is a client whose routes follow from access rules.
    fn routing_connection(&self) -> Option<&Connection> {
        let connection = self.env.policy.connection(&self.record.connection);
        connection.filter(|c| c.has_routes_by_rules() && !self.record.phase.initiated)
    }

    /// The selectors allowed for a rekey, which keeps the old SA's selectors even if addresses have
    /// changed since (RFC 7296 §2.9.2).
    pub(super) fn allowed_in_place_of(
        &mut self,
        config: &ChildConfig,
        replaced: Option<u32>,
    ) -> SelectorSets {
        let (mut local, mut remote) = self.allowed_selectors(config);
        let children = self.record.children();
        let old = children.iter().find(|c| Some(c.spi_in) == replaced);
        if let Some(old) = old {
            let as_before = |templates: &[SelectorTemplate], before: &[TrafficSelector]| {
                narrow(before, &resolve(templates, &hosts_of(before)))
            };
            if self.is_routed(config) {
                local = as_before(
                    &self.env.policy.local_ts(&self.record, config),
                    &old.local_ts,
                );
            } else if self.our_vips().is_empty() {
                local.extend(as_before(&config.local_ts, &old.local_ts));
            }
            if self.record.peer_vips().is_empty() && !self.lacks_address() {
                remote.extend(as_before(&config.remote_ts, &old.remote_ts));
            }
        }
        (local, remote)
    }

    /// Resolves `dynamic` for both ends: the virtual addresses, or else the outer address. If the
    /// peer's address is unverified, uses those in its existing Child SAs.
    fn addresses_of_ends(&self) -> (Vec<IpAddr>, Vec<IpAddr>) {
        let or = |vips: &[IpAddr], others: Vec<IpAddr>| match vips {
            [] => others,
            vips => vips.to_vec(),
        };
        let theirs = || match self.verified_address() {
            Some(address) => vec![address],
            None => {
                let children = self.record.children().iter();
                children.flat_map(|c| hosts_of(&c.remote_ts)).collect()
            }
        };
        (
            or(self.our_vips(), vec![self.record.path.local.ip()]),
            or(self.record.peer_vips(), theirs()),
        )
    }

    /// The peer's last verified outer address, if known.
    fn verified_address(&self) -> Option<IpAddr> {
        let path = self.record.children_path();
        let address = path.remote.ip();
        let connection = self.env.policy.connection(&self.record.connection);
        let was_checked = match self.record.phase.mobike {
            Some(_) => connection.is_none_or(|c| c.return_routability),
            None => !path.nat_remote,
        };
        (was_checked
            || path.transport.is_tcp()
            || self.runtime.setup.authenticated_at == Some(address))
        .then_some(address)
    }

    fn our_vips(&self) -> &[IpAddr] {
        &self.record.phase.our_vips
    }

    /// Whether the peer lacks a required virtual address.
    fn lacks_address(&self) -> bool {
        let connection = self.env.policy.connection(&self.record.connection);
        connection.is_some_and(|c| self.record.phase.lacks_address(c))
    }

    /// Refuses a Child SA if the peer lacks a required virtual address (RFC 7296 §2.19).
    pub(super) fn needs_address(&self) -> Result<(), Refused> {
        if self.lacks_address() {
            let failure = Failure::NoAddress(self.record.phase.remote_id.clone());
            return Err(Refused::new(NotifyType::FAILED_CP_REQUIRED, failure));
        }
        Ok(())
    }

    /// Makes a selector rejection temporary while the peer's new address is being verified, so that
    /// the peer retries.
    pub(super) fn until_checked(&self, refused: Refused) -> Refused {
        let path = self.record.path;
        let shown = self.record.children_path();
        let is_moving = path.remote.ip() != shown.remote.ip();
        match refused.notify.kind {
            NotifyType::TS_UNACCEPTABLE if is_moving => {
                let why = "the peer's new address is still being checked";
                Refused::new(NotifyType::TEMPORARY_FAILURE, Failure::Busy(why))
            }
            _ => refused,
        }
    }

    /// Removes selectors that would capture another party's packets, and returns one conflicting
    /// address.
    pub(super) fn without_foreign(
        &self,
        remote_ts: Vec<TrafficSelector>,
    ) -> (Vec<TrafficSelector>, Option<IpAddr>) {
        let mut address = None;
        let is_its_own = |ts: &TrafficSelector| {
            let other = self.foreign_address(ts);
            address = address.or(other);
            other.is_none()
        };
        let own = remote_ts.into_iter().filter(is_its_own).collect();
        (own, address)
    }

    /// Finds an address in the selector that belongs to another party. Only host selectors can
    /// capture such packets: the narrowest selector wins, and the owner has a host selector.
    fn foreign_address(&self, selector: &TrafficSelector) -> Option<IpAddr> {
        let leased = self.record.peer_vips();
        let networks = selector.networks().into_iter();
        let mut hosts = networks
            .filter(|n| n.prefix_len() == n.max_prefix_len())
            .map(|n| n.addr());
        hosts.find(|address| !leased.contains(address) && (self.env.taken)(*address))
    }
}

/// Whether a child's selectors, as the peer has narrowed them, are usable for a Child SA: neither
/// side is empty, and they allow only message types that the configured selectors allow.
pub(super) fn are_usable(
    config: &ChildConfig,
    local: &[TrafficSelector],
    remote: &[TrafficSelector],
) -> bool {
    let ours = resolve(&config.local_ts, &hosts_of(local));
    let theirs = resolve(&config.remote_ts, &hosts_of(remote));
    let gains = gains_types((&ours, &theirs), (local, remote))
        || gains_types((&theirs, &ours), (remote, local));
    !(local.is_empty() || remote.is_empty() || gains)
}

/// The parts of the templates that are routed. The address for DHCPINFORM needs no route.
fn within_routes(templates: &[SelectorTemplate], routes: &[IpNet]) -> Vec<SelectorTemplate> {
    let routes = Vec::from_iter(routes.iter().copied().map(TrafficSelector::network));
    let parts = templates.iter().flat_map(|template| match template {
        SelectorTemplate::Fixed(ts) if ts.start != Ipv4Addr::BROADCAST => {
            let parts = narrow(&[*ts], &routes).into_iter();
            parts.map(SelectorTemplate::Fixed).collect()
        }
        other => vec![*other],
    });
    parts.collect()
}

/// Resolves selector templates against an end's addresses.
pub(super) fn resolve(
    templates: &[SelectorTemplate],
    addresses: &[IpAddr],
) -> Vec<TrafficSelector> {
    let resolved = templates.iter().flat_map(|t| t.resolve(addresses));
    resolved.collect()
}

/// The addresses of the single-host selectors.
pub(super) fn hosts_of(selectors: &[TrafficSelector]) -> Vec<IpAddr> {
    let hosts = selectors.iter().filter(|ts| ts.start == ts.end);
    hosts.map(|ts| ts.start).collect()
}
