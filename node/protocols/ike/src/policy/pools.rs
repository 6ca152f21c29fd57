//! Pools of virtual addresses, and which of them serve a peer.

use super::{ChildConfig, Connection, Policy, name_of};
use crate::{
    identity::{IdPattern, Identity},
    record::{AnyPhase, Login, Record},
    wire::{CfgAttrType, EncryptedResolver},
};
use evergate_model::{
    GatewayId, UnixMillis,
    selector::{SelectorTemplate, TrafficSelector},
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

/// A pool of virtual addresses of one family, and the settings that are sent with them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// Unique name.
    pub name: String,
    /// First address.
    pub first: IpAddr,
    /// Last address, of the same family. It is before the first if the pool has no range.
    pub last: IpAddr,
    /// The servers that lease the addresses of a pool without a range.
    #[serde(default)]
    pub dhcp: Option<DhcpServers>,
    /// Addresses that only one identity gets. They may be outside the range.
    #[serde(default)]
    pub fixed: BTreeMap<IpAddr, Identity>,
    /// The identities that the pool serves. With no identities and no groups, the pool serves all
    /// peers.
    #[serde(default)]
    pub ids: Vec<IdPattern>,
    /// The user groups that the pool serves.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The only virtual gateway that leases from it, apart from its siblings, if there is such a
    /// limit.
    #[serde(default)]
    pub gateway: Option<GatewayId>,
    /// DNS servers for the peers.
    pub dns: Vec<IpAddr>,
    /// Encrypted DNS servers, for the peers that ask for them (RFC 9464).
    #[serde(default)]
    pub encrypted_dns: Vec<EncryptedResolver>,
    /// The domains that those servers are for (RFC 8598).
    #[serde(default)]
    pub domains: Vec<String>,
    /// NetBIOS name servers.
    #[serde(default)]
    pub nbns: Vec<Ipv4Addr>,
    /// The prefix length that is sent to peers with their address.
    #[serde(default)]
    pub prefix_len: Option<u8>,
    /// The networks that peers are told to send through the tunnel (RFC 7296 §3.15.2).
    #[serde(default)]
    pub subnets: Vec<IpNet>,
    /// Further attributes, as they are sent.
    #[serde(default)]
    pub attributes: Vec<(CfgAttrType, Vec<u8>)>,
    /// Whether ARP requests and neighbour solicitations for leased addresses are answered.
    #[serde(default)]
    pub proxy_arp: bool,
    /// Whether packets from the pool's addresses are masqueraded.
    #[serde(default)]
    pub masquerade: bool,
    /// Whether packets between its addresses and those of any pool are dropped.
    #[serde(default)]
    pub isolated: bool,
    /// Whether its peers may send DHCPINFORM through the tunnel, and are answered.
    #[serde(default)]
    pub dhcp_inform: bool,
}

/// The DHCP servers of a pool, which are asked as a relay agent asks them (RFC 2131 §4.1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DhcpServers {
    /// The servers' addresses, or broadcast addresses; never empty.
    pub addresses: Vec<Ipv4Addr>,
    /// Our address in the network that they lease from. Defaults to the virtual gateway's inner
    /// address, or else to the address by which the host reaches the first server.
    pub relay_address: Option<Ipv4Addr>,
}

impl Pool {
    /// A pool for all peers, whose addresses come from DHCP servers.
    pub fn from_dhcp(name: &str, servers: DhcpServers) -> Self {
        let first = Ipv4Addr::BROADCAST.into();
        let last = Ipv4Addr::UNSPECIFIED.into();
        Self {
            dhcp: Some(servers),
            ..Self::new(name, first, last)
        }
    }

    /// The number of addresses in its range.
    pub fn size(&self) -> u128 {
        let number = |address: IpAddr| match address {
            IpAddr::V4(a) => u128::from(a.to_bits()),
            IpAddr::V6(a) => a.to_bits(),
        };
        let distance = number(self.last).checked_sub(number(self.first));
        distance.map_or(0, |distance| distance.saturating_add(1))
    }

    /// A pool for all peers, which provides only addresses.
    pub fn new(name: &str, first: IpAddr, last: IpAddr) -> Self {
        Self {
            name: name.to_owned(),
            first,
            last,
            dhcp: None,
            fixed: BTreeMap::new(),
            ids: Vec::new(),
            groups: Vec::new(),
            gateway: None,
            dns: Vec::new(),
            encrypted_dns: Vec::new(),
            domains: Vec::new(),
            nbns: Vec::new(),
            prefix_len: None,
            subnets: Vec::new(),
            attributes: Vec::new(),
            proxy_arp: false,
            masquerade: false,
            isolated: false,
            dhcp_inform: false,
        }
    }

    /// Whether an address is in its range.
    pub fn spans(&self, address: IpAddr) -> bool {
        // IPv4 addresses sort before all of IPv6, so a range holds one family only.
        (self.first..=self.last).contains(&address)
    }

    /// Whether an address is in its range, or one of its fixed ones.
    pub fn has(&self, address: IpAddr) -> bool {
        self.spans(address) || self.fixed.contains_key(&address)
    }

    /// All its addresses, as networks.
    pub fn networks(&self) -> Vec<IpNet> {
        let mut networks = match self.dhcp {
            None => TrafficSelector::addresses(self.first, self.last).networks(),
            Some(_) => Vec::new(),
        };
        let outside = self.fixed.keys().filter(|fixed| !self.spans(**fixed));
        networks.extend(outside.copied().map(IpNet::from));
        networks
    }

    fn is_for_everybody(&self) -> bool {
        self.ids.is_empty() && self.groups.is_empty()
    }

    /// Whether a peer of this gateway may have an address of the pool. The network decides at which
    /// sibling a peer is served, so an address is valid at all of them.
    fn is_at(&self, gateway: GatewayId, policy: &Policy) -> bool {
        self.gateway
            .is_none_or(|own| policy.are_siblings(own, gateway))
    }
}

impl Policy {
    /// The pool of this name.
    pub fn pool(&self, name: &str) -> Option<&Pool> {
        self.pools.iter().find(|pool| pool.name == name)
    }

    /// The pool that has this address.
    pub fn pool_of(&self, address: IpAddr) -> Option<&Pool> {
        self.pools.iter().find(|pool| pool.has(address))
    }

    /// Whether a pool has firewall rules that depend on its peers' addresses.
    pub fn has_pool_rules(&self) -> bool {
        self.pools.iter().any(|p| p.isolated || p.masquerade)
    }

    /// Whether the address that a masqueraded peer gets depends on which gateway serves the peer.
    pub fn masquerades_by_gateway(&self) -> bool {
        self.gateways.len() > 1 && self.gateways.iter().any(|g| g.forwarded.is_none())
    }

    /// The local selectors of a child for the peer of a record: those configured, and the broadcast
    /// address if the peer may send DHCPINFORM.
    pub fn local_ts<P: AnyPhase>(
        &self,
        record: &Record<P>,
        child: &ChildConfig,
    ) -> Vec<SelectorTemplate> {
        let informs = |address: &IpAddr| {
            let pool = PoolClient::of(self, record).and_then(|client| client.home_of(*address));
            pool.is_some_and(|pool| pool.dhcp_inform)
        };
        let mut templates = child.local_ts.clone();
        if self.pools.iter().any(|pool| pool.dhcp_inform) && record.peer_vips().iter().any(informs)
        {
            let broadcast = IpAddr::V4(Ipv4Addr::BROADCAST);
            let selector = TrafficSelector::addresses(broadcast, broadcast);
            templates.push(SelectorTemplate::Fixed(selector));
        }
        templates
    }

    /// The outer and inner addresses of all virtual gateways.
    pub fn gateway_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let gateways = self.gateways.iter();
        gateways.flat_map(|g| g.outer.iter().chain(&g.inner).map(IpNet::addr))
    }
}

/// The inputs that decide a lease besides the peer's identity and its pools.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressTerms {
    /// The addresses that a RADIUS server has assigned. Any peer's fixed address takes precedence.
    pub granted: Vec<IpAddr>,
    /// The addresses that our own configuration keeps for this peer, in order of preference.
    pub fixed: Vec<IpAddr>,
    /// Members' own addresses that lie within pools, as far as the requesting member knows them.
    pub excluded: Vec<IpAddr>,
    /// The user's requesting device ([`Login::device`]).
    pub device: Option<Identity>,
    /// Whether an SA that displaces others displaces those of the user's other devices, too.
    pub across_devices: bool,
    /// Whether the peer can wait for a liveness check of its other SAs that hold an address that it
    /// should get.
    pub may_contest: bool,
    /// The lease that a DHCP server has just granted for this peer.
    pub dhcp: Option<DhcpLease>,
    /// Whether DHCP servers were already tried, so that the peer gets only the addresses that are
    /// available without them.
    pub has_tried_dhcp: bool,
}

/// An address that a DHCP server has leased for a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DhcpLease {
    /// The pool whose servers were asked.
    pub pool: String,
    /// Distinguishes the leases that one identity has at a time, counting from 0.
    pub slot: u8,
    /// The address.
    pub address: Ipv4Addr,
    /// The identifier of the server that has leased it.
    pub server: Ipv4Addr,
    /// The DNS servers that came with it.
    pub dns: Vec<Ipv4Addr>,
    /// The time of the next attempt to extend it; `None` once it is lost.
    pub renew_at: Option<UnixMillis>,
    /// The time from which the address must not be used.
    pub expires_at: UnixMillis,
    /// Whether the last attempt to extend it has failed.
    pub is_overdue: bool,
}

/// The attributes of an authenticated peer that select its pools.
#[derive(Clone, Copy, Debug)]
pub struct PoolClient<'a> {
    /// The policy in force.
    pub policy: &'a Policy,
    /// The peer's connection.
    pub connection: &'a Connection,
    /// The virtual gateway that serves it.
    pub gateway: GatewayId,
    /// The peer's proven identity.
    pub identity: &'a Identity,
    /// The peer's login, if it authenticated by EAP.
    pub login: Option<&'a Login>,
}

impl<'a> PoolClient<'a> {
    /// The peer of a record, if that is established and its connection still exists.
    pub fn of<P: AnyPhase>(policy: &'a Policy, record: &'a Record<P>) -> Option<Self> {
        let established = record.phase.established()?;
        Some(Self {
            policy,
            connection: policy.connection(&record.connection)?,
            gateway: record.gateway,
            identity: &established.remote_id,
            login: established.login.as_deref(),
        })
    }

    /// The pools of one family that the peer may lease from, in order: the pools that RADIUS names,
    /// or else the connection's pools that name the peer, or else its pools for all peers.
    pub fn pools(&self, v4: bool) -> Vec<&'a Pool> {
        let of_family = |pool: &&Pool| pool.first.is_ipv4() == v4;
        let granted = self.login.map_or(&[][..], |login| &login.grant.pools);
        let granted = granted.iter().map(|name| self.policy.pool(name));
        // An unknown pool may have been meant to confine the user, so there is no fallback to
        // another pool.
        let Some(mut pools) = granted.collect::<Option<Vec<&Pool>>>() else {
            return Vec::new();
        };
        pools.retain(of_family);
        if !pools.is_empty() {
            pools.retain(|pool| pool.is_at(self.gateway, self.policy));
            return pools;
        }
        let listed = || self.listed().filter(of_family);
        pools.extend(listed().filter(|pool| self.is_named_by(pool)));
        if pools.is_empty() {
            pools.extend(listed().filter(|pool| pool.is_for_everybody()));
        }
        pools
    }

    /// The pools that a peer gets a new lease from when it asks for `wanted`. The protected network
    /// may route a sibling's pool to that sibling, so such a pool is used only if it has `wanted`,
    /// or if there is no other.
    pub fn pools_for(&self, wanted: IpAddr) -> Vec<&'a Pool> {
        let mut pools = self.pools(wanted.is_ipv4());
        let is_own = |pool: &Pool| pool.gateway.is_none_or(|own| own == self.gateway);
        if pools.iter().copied().any(is_own) {
            pools.retain(|pool| is_own(pool) || pool.spans(wanted));
            pools.sort_by_key(|pool| !is_own(pool));
        }
        pools
    }

    /// The peer's fixed addresses. Addresses in another gateway's pool are omitted, because they
    /// are routed to that gateway.
    pub fn terms(&self) -> AddressTerms {
        let mut terms = AddressTerms::default();
        if let Some(login) = self.login {
            let is_routed_here = |address: &&IpAddr| {
                let pool = self.policy.pool_of(**address);
                pool.is_none_or(|pool| pool.is_at(self.gateway, self.policy))
            };
            let own = login.grant.addresses.iter().filter(is_routed_here);
            match login.radius {
                Some(_) => terms.granted.extend(own),
                None => terms.fixed.extend(own),
            }
            terms.device = Some(login.device.clone());
        }
        let fixed = self.listed().flat_map(|pool| &pool.fixed);
        let user = self.login.map(|_| name_of(self.identity));
        let own = fixed.filter(|(_, owner)| {
            owner.is_equivalent(self.identity)
                || user.as_ref().is_some_and(|user| *user == name_of(owner))
        });
        terms.fixed.extend(own.map(|(address, _)| *address));
        terms
    }

    /// The pool whose settings come with an address: the one that has it, the one whose DHCP
    /// servers may have leased it, or else the first that the peer could have leased from.
    pub fn home_of(&self, address: IpAddr) -> Option<&'a Pool> {
        let first = || self.pools(address.is_ipv4()).first().copied();
        let known = self.policy.pool_of(address);
        known.or_else(|| self.dhcp_pool_of(address)).or_else(first)
    }

    /// The peer's first pool with DHCP servers, if an address has no other origin.
    pub fn dhcp_pool_of(&self, address: IpAddr) -> Option<&'a Pool> {
        let is_own = self
            .login
            .is_some_and(|l| l.grant.addresses.contains(&address));
        let mut pools = self.pools(address.is_ipv4()).into_iter();
        let pool = pools.find(|pool| pool.dhcp.is_some())?;
        (!is_own && self.policy.pool_of(address).is_none()).then_some(pool)
    }

    /// Whether the peer could have this address at another gateway, too.
    pub fn keeps_address_at(&self, address: IpAddr, gateway: GatewayId) -> bool {
        let there = Self { gateway, ..*self };
        let terms = there.terms();
        let pools = there.pools(address.is_ipv4());
        terms.granted.contains(&address)
            || terms.fixed.contains(&address)
            || pools.iter().any(|pool| pool.spans(address))
            || self
                .dhcp_pool_of(address)
                .is_some_and(|pool| pools.contains(&pool))
    }

    /// The DNS servers for a peer with the settings of these pools. DNS servers from RADIUS take
    /// precedence.
    pub fn dns(&self, pools: &[&Pool]) -> Vec<IpAddr> {
        match self.login.filter(|login| !login.grant.dns.is_empty()) {
            Some(login) => login.grant.dns.clone(),
            None => pools.iter().flat_map(|pool| &pool.dns).copied().collect(),
        }
    }

    /// The encrypted DNS servers of these pools. Empty if RADIUS names DNS servers, because the
    /// peer would prefer the encrypted ones.
    pub fn encrypted_dns<'p>(&self, pools: &[&'p Pool]) -> Vec<&'p EncryptedResolver> {
        if self.login.is_some_and(|login| !login.grant.dns.is_empty()) {
            return Vec::new();
        }
        pools.iter().flat_map(|pool| &pool.encrypted_dns).collect()
    }

    /// The pools of its connection that lease at its gateway.
    fn listed(&self) -> impl Iterator<Item = &'a Pool> + use<'a> {
        let policy = self.policy;
        let gateway = self.gateway;
        let names = self.connection.pools.iter();
        let pools = names.filter_map(move |name| policy.pool(name));
        pools.filter(move |pool| pool.is_at(gateway, policy))
    }

    /// Whether a pattern names the peer, or the user who has logged in.
    fn is(&self, pattern: &IdPattern) -> bool {
        match self.login {
            Some(_) => pattern.matches_user(self.identity),
            None => pattern.matches(self.identity),
        }
    }

    fn is_named_by(&self, pool: &Pool) -> bool {
        let groups = self.login.map_or(&[][..], |login| &login.grant.groups);
        pool.ids.iter().any(|id| self.is(id))
            || pool.groups.iter().any(|group| groups.contains(group))
    }
}
