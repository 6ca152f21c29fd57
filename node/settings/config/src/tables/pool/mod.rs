//! `[pools.NAME]`: pools of virtual addresses, and the settings that come with an address.

mod encrypted_dns;
#[cfg(test)]
mod tests;
mod values;

use crate::{
    Severity,
    exporter::Exporter,
    schema::{Named, Textual, table, unplaced},
    validator::Validator,
};
use encrypted_dns::EncryptedDnsTable;
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::{DhcpServers, GatewayConfig, Pool},
    wire::{CfgAttrType, EncryptedResolver},
};
use evergate_model::GatewayId;
use ipnet::IpNet;
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    ops::Range,
};
use toml::Spanned;
use values::{AttributeValue, Domain, Netmask, PoolRange};

evergate_catalog::limits! {
    /// Servers, domains, subnets and attributes of a pool. Those of two pools fit into one CP
    /// payload.
    const MAX_SETTINGS: usize = 120;

    /// Bytes of a pool's domains and attributes. A few fragments of IKE_AUTH.
    const MAX_SETTINGS_LEN: usize = 4096;
}

/// The attributes that have a key of their own, or that are sent only as an answer.
const HAVE_KEYS: [(u16, &str); 13] = [
    (1, "addrs"),
    (2, "netmask"),
    (3, "dns"),
    (4, "nbns"),
    (8, "addrs"),
    (10, "dns"),
    (13, "subnet"),
    (14, "none: the attribute is answered when asked for"),
    (15, "subnet"),
    (25, "domains"),
    (27, "encrypted_dns"),
    (28, "encrypted_dns"),
    (29, "cert in encrypted_dns"),
];

table! {
    /// `[pools.NAME]`: a pool of virtual addresses.
    pub(crate) struct PoolTable {
        /// The addresses of the pool: `"10.99.0.0/24"`, `"10.99.0.10-10.99.0.99"` or `"10.3.0.1"`.
        /// The first and last addresses of an IPv4 network, and the first of an IPv6 network, are
        /// excluded. `"10.99.0.100/24"` begins at .100.
        #[absent("required without `dhcp`")]
        addrs: Option<Spanned<PoolRange>>,
        /// [DHCP servers](addresses.md#addresses-from-dhcp) that lease the addresses, in
        /// place of `addrs`.
        dhcp: Option<DhcpTable>,
        /// Addresses that only one peer gets, by its identity: `{ "dave.example.org" = "10.99.0.7"
        /// }`. They may be outside `addrs`.
        fixed: Named<Spanned<IpAddr>>,
        /// The peers that the pool is for. Without `ids` and `groups` the pool is for all peers.
        ids: Vec<IdPattern>,
        /// The groups of users that the pool is for. One match in `ids` or `groups` is enough.
        groups: Vec<String>,
        /// The only virtual gateway that leases from the pool. Other gateways with the same shared
        /// address use the pool only if they have none, or if a peer asks for one of its addresses.
        #[absent("any")]
        gateway: Option<Spanned<String>>,
        /// DNS servers to announce to peers.
        dns: Vec<IpAddr>,
        /// DNS servers with TLS, HTTPS or QUIC, sent to peers that ask.
        encrypted_dns: Vec<Spanned<EncryptedDnsTable>>,
        /// The domains that the DNS servers are for (split DNS), sent to peers that ask.
        domains: Vec<Domain>,
        /// NetBIOS name servers (WINS).
        nbns: Vec<Ipv4Addr>,
        /// The netmask that is sent with the address: `"255.255.255.0"` or `"/24"`, and `"/64"` for
        /// IPv6.
        #[absent("none; `\"/128\"` for IPv6")]
        netmask: Option<Spanned<Netmask>>,
        /// The networks that peers are told to send through the tunnel. They grant nothing:
        /// `local_ts` does.
        subnet: Vec<IpNet>,
        /// Further attributes of the configuration payload, by their number: `{ 28672 = ["Welcome"]
        /// }`. Each value is an address, a network, `0x` and hexadecimal digits, or a text.
        attributes: Named<Vec<AttributeValue>>,
        /// [Answer](addresses.md#proxy-arp-and-ndp) ARP requests and neighbour
        /// solicitations for leased addresses.
        proxy_arp: bool,
        /// [Masquerade](addresses.md#masquerading) packets from the pool's addresses
        /// with an address of the peer's gateway, or else of the member.
        masquerade: bool,
        /// Whether the peers of this pool and those of any pool [reach each
        /// other](addresses.md#between-clients), where their selectors allow it.
        #[default(true)]
        client_to_client: bool,
        /// Answer DHCPINFORM in the tunnel, which gives [Windows its
        /// routes](addresses.md#routes-for-windows). IPv4 only.
        dhcp_inform: bool,
    }
}

table! {
    /// `[pools.NAME.dhcp]`: the DHCP servers of a pool.
    pub(crate) struct DhcpTable {
        /// The IPv4 addresses of the servers. All are asked, and the first offer is taken.
        #[absent("a broadcast")]
        servers: Vec<Spanned<IpAddr>>,
        /// Our IPv4 address in the network that the servers are to lease from. On a standalone
        /// member it defaults to the address by which the first server is reached.
        #[absent("the gateway's inner address")]
        relay_address: Option<Spanned<IpAddr>>,
    }
}

impl Validator<'_> {
    /// Validates the pools. A document may lack the gateways, which are then not checked.
    pub(crate) fn pools(
        &mut self,
        tables: Named<PoolTable>,
        gateways: &[GatewayConfig],
    ) -> Vec<Pool> {
        let mut done: Vec<Pool> = Vec::new();
        for (name, table) in tables.0 {
            self.name(&name, "pool");
            let addrs = table.addrs.as_ref().map_or(name.span(), Spanned::span);
            let pool = self.pool(&name, table, gateways);
            if let Some(other) = done.iter().find(|other| overlap(other, &pool)) {
                let message = format!(
                    "the addresses overlap with those of pool {:?}, expected each address in one pool",
                    other.name
                );
                self.error(addrs, message);
            }
            self.settings(&pool, name.span());
            self.routes(&pool, name.span(), gateways);
            done.push(pool);
        }
        done
    }

    fn pool(
        &mut self,
        name: &Spanned<String>,
        table: PoolTable,
        gateways: &[GatewayConfig],
    ) -> Pool {
        if table.addrs.is_some() == table.dhcp.is_some() {
            let what = "the pool has no single source of addresses, expected either addrs or dhcp";
            self.error(name.span(), what);
        }
        let plain = match table.addrs.map(Spanned::into_inner) {
            Some(PoolRange { first, last }) => Pool::new(name.get_ref(), first, last),
            None => Pool::from_dhcp(name.get_ref(), self.dhcp_servers(table.dhcp)),
        };
        let first = plain.first;
        let mut pool = Pool {
            ids: table.ids,
            groups: table.groups,
            gateway: table.gateway.map(|name| self.pool_gateway(&name, gateways)),
            dns: table.dns,
            encrypted_dns: self.encrypted_dns(table.encrypted_dns),
            domains: table.domains.into_iter().map(|domain| domain.0).collect(),
            nbns: table.nbns,
            prefix_len: table.netmask.map(|mask| self.prefix_len(&mask, first)),
            subnets: table.subnet.iter().map(IpNet::trunc).collect(),
            attributes: self.attributes(table.attributes),
            proxy_arp: table.proxy_arp,
            masquerade: table.masquerade,
            isolated: !table.client_to_client,
            dhcp_inform: table.dhcp_inform,
            ..plain
        };
        for (identity, address) in table.fixed.0 {
            self.fix(&mut pool, &identity, &address);
        }
        let mut owners = BTreeSet::new();
        if let Some(twice) = pool.fixed.values().find(|owner| !owners.insert(*owner)) {
            let what = format!("{twice} is in fixed twice, expected one address for each identity");
            self.error(name.span(), what);
        }
        pool
    }

    fn dhcp_servers(&mut self, table: Option<DhcpTable>) -> DhcpServers {
        let mut ipv4 = |given: Spanned<IpAddr>| match *given.get_ref() {
            IpAddr::V4(address)
                if !(address.is_unspecified()
                    || address.is_multicast()
                    || address.is_loopback()) =>
            {
                Some(address)
            }
            other => {
                let what = format!("DHCP cannot use {other}, expected the IPv4 address of a host");
                self.error(given.span(), what);
                None
            }
        };
        let (servers, relay) = table
            .map(|t| (t.servers, t.relay_address))
            .unwrap_or_default();
        let addresses = match servers.is_empty() {
            true => vec![Ipv4Addr::BROADCAST],
            false => servers.into_iter().filter_map(&mut ipv4).collect(),
        };
        DhcpServers {
            addresses,
            relay_address: relay.and_then(ipv4),
        }
    }

    fn pool_gateway(&mut self, name: &Spanned<String>, gateways: &[GatewayConfig]) -> GatewayId {
        let span = name.span();
        let name = name.get_ref();
        if !gateways.is_empty() && gateways.iter().all(|g| g.name != *name) {
            let names: Vec<String> = gateways.iter().map(|g| format!("{:?}", g.name)).collect();
            let names = names.join(", ");
            self.error(
                span,
                format!("there is no gateway {name:?}, expected one of {names}"),
            );
        }
        self.gateway_id(name)
    }

    fn prefix_len(&mut self, mask: &Spanned<Netmask>, first: IpAddr) -> u8 {
        let len = mask.get_ref().0;
        let longest = IpNet::from(first).prefix_len();
        if len > longest {
            let what = format!("the netmask is longer than an address, expected up to /{longest}");
            self.error(mask.span(), what);
        }
        len
    }

    /// Adds one fixed address.
    fn fix(&mut self, pool: &mut Pool, owner: &Spanned<String>, given: &Spanned<IpAddr>) {
        let address = *given.get_ref();
        let identity = match Identity::parse(owner.get_ref()) {
            Ok(identity) => identity,
            Err(e) => {
                return self.error(
                    owner.span(),
                    format!("{e}, expected {}", Identity::EXPECTED),
                );
            }
        };
        if address.is_ipv4() != pool.first.is_ipv4() {
            let what = format!(
                "{address} is of another family than addrs, expected it in a pool of its own family"
            );
            self.error(given.span(), what);
        } else if let Some(other) = pool.fixed.insert(address, identity) {
            let what = format!("{address} is also fixed for {other}, expected each address once");
            self.error(given.span(), what);
        }
    }

    fn attributes(&mut self, given: Named<Vec<AttributeValue>>) -> Vec<(CfgAttrType, Vec<u8>)> {
        let mut all = Vec::new();
        for (key, values) in given.0 {
            // The highest bit is reserved (RFC 7296 §3.15.1).
            let number = key.get_ref().parse().ok();
            let Some(number) =
                number.filter(|n: &u16| (1..0x8000).contains(n) && n.to_string() == *key.get_ref())
            else {
                let what = format!(
                    "{:?} is not an attribute, expected a number from 1 to 32767",
                    key.get_ref()
                );
                self.error(key.span(), what);
                continue;
            };
            if let Some((_, own)) = HAVE_KEYS.iter().find(|(n, _)| *n == number) {
                let what =
                    format!("attribute {number} cannot be set by its number, expected {own}");
                self.error(key.span(), what);
            }
            all.extend(
                values
                    .into_iter()
                    .map(|value| (CfgAttrType(number), value.0)),
            );
        }
        all
    }

    /// Checks the attributes that are sent to peers, as a whole.
    fn settings(&mut self, pool: &Pool, span: Range<usize>) {
        let count = pool.dns.len() + pool.domains.len() + pool.nbns.len() + pool.subnets.len();
        let encrypted = EncryptedResolver::reply(&Vec::from_iter(&pool.encrypted_dns), |_| true);
        let values = pool.attributes.iter().map(|(_, value)| value.len());
        let values = values.chain(encrypted.iter().map(|attribute| attribute.value.len()));
        let len: usize = values.chain(pool.domains.iter().map(String::len)).sum();
        if count + encrypted.len() + pool.attributes.len() > MAX_SETTINGS || len > MAX_SETTINGS_LEN
        {
            let what = format!(
                "the pool has too many settings to send to peers, expected up to {MAX_SETTINGS} \
                 servers, domains, subnets and attributes, the domains and attributes with \
                 {MAX_SETTINGS_LEN} bytes in all"
            );
            self.error(span.clone(), what);
        }
        if !pool.domains.is_empty()
            && pool.dns.is_empty()
            && encrypted.is_empty()
            && pool.dhcp.is_none()
        {
            let what = "domains are sent only with a DNS server, expected dns beside them";
            self.problem(span.clone(), Severity::Warning, what);
        }
        if pool.dhcp_inform && pool.first.is_ipv6() {
            self.error(
                span,
                "dhcp_inform is set for IPv6 addresses, expected it in a pool of IPv4",
            );
        }
    }

    /// Checks that the protected network can reach the pool in the configured way.
    fn routes(&mut self, pool: &Pool, span: Range<usize>, gateways: &[GatewayConfig]) {
        let is_beside = |gateway: &GatewayConfig| {
            let mut links = gateway.inner.iter().chain(&gateway.outer);
            links.any(|link| link.contains(&pool.first) && link.contains(&pool.last))
        };
        let mut serving = gateways
            .iter()
            .filter(|g| pool.gateway.is_none_or(|id| id == g.id));
        if let Some(gateway) =
            serving.find(|g| pool.proxy_arp && pool.dhcp.is_none() && !is_beside(g))
        {
            let what = format!(
                "proxy_arp is set, but the pool is not within the network of an address of gateway {:?}, expected an inner address on that link",
                gateway.name
            );
            self.error(span.clone(), what);
        }
        if let Some(dhcp) = &pool.dhcp {
            let is_relay = |net: &IpNet| {
                dhcp.relay_address
                    .map_or(net.addr().is_ipv4(), |a| net.addr() == a)
            };
            let is_moving = dhcp.relay_address.is_some_and(|a| {
                gateways
                    .iter()
                    .flat_map(|g| &g.inner)
                    .any(|net| net.addr() == a)
            });
            let is_broadcast = dhcp.addresses.iter().any(Ipv4Addr::is_broadcast);
            let needs_inner = is_moving || (dhcp.relay_address.is_none() && is_broadcast);
            let mut serving = gateways
                .iter()
                .filter(|g| pool.gateway.is_none_or(|id| id == g.id));
            if let Some(gateway) = serving.find(|g| needs_inner && !g.inner.iter().any(is_relay)) {
                let what = format!(
                    "gateway {:?} lacks the relay address for DHCP, expected an inner IPv4 address in each gateway and no dhcp.relay_address, or a pool for each gateway",
                    gateway.name
                );
                self.error(span.clone(), what);
            }
        }
        let is_lost = |dhcp: &DhcpServers| {
            dhcp.relay_address.is_none() && dhcp.addresses.iter().any(Ipv4Addr::is_broadcast)
        };
        if self.is_of_member && !self.clustered && pool.dhcp.as_ref().is_some_and(is_lost) {
            let what =
                "the link for DHCP is not known, expected dhcp.servers or dhcp.relay_address";
            self.error(span, what);
        }
    }
}

fn overlap(one: &Pool, other: &Pool) -> bool {
    let has_fixed = |a: &Pool, b: &Pool| a.fixed.keys().any(|address| b.has(*address));
    (one.first <= other.last && other.first <= one.last)
        || has_fixed(one, other)
        || has_fixed(other, one)
}

impl Exporter<'_> {
    pub(crate) fn pool(&mut self, pool: &Pool) -> PoolTable {
        let Pool {
            name: _,
            first,
            last,
            dhcp,
            fixed,
            ids,
            groups,
            gateway,
            dns,
            encrypted_dns,
            domains,
            nbns,
            prefix_len,
            subnets,
            attributes,
            proxy_arp,
            masquerade,
            isolated,
            dhcp_inform,
        } = pool.clone();
        let address = |address: Ipv4Addr| unplaced(address.into());
        let dhcp = dhcp.map(
            |DhcpServers {
                 addresses,
                 relay_address,
             }| DhcpTable {
                servers: match addresses == [Ipv4Addr::BROADCAST] {
                    true => Vec::new(),
                    false => addresses.into_iter().map(address).collect(),
                },
                relay_address: relay_address.map(address),
            },
        );
        let attributes = attributes.chunk_by(|a, b| a.0 == b.0).map(|same| {
            let values = same.iter().map(|(_, value)| AttributeValue(value.clone()));
            (same[0].0.0.to_string(), values.collect())
        });
        PoolTable {
            addrs: dhcp.is_none().then(|| unplaced(PoolRange { first, last })),
            dhcp,
            fixed: fixed
                .into_iter()
                .map(|(address, id)| (id.text(), unplaced(address)))
                .collect(),
            ids,
            groups,
            gateway: gateway.map(|id| unplaced(self.gateway_name(id))),
            dns,
            encrypted_dns: self.encrypted_dns(encrypted_dns),
            domains: domains.into_iter().map(Domain).collect(),
            nbns,
            netmask: prefix_len.map(|len| unplaced(Netmask(len))),
            subnet: subnets,
            attributes: attributes.collect(),
            proxy_arp,
            masquerade,
            client_to_client: !isolated,
            dhcp_inform,
        }
    }
}
