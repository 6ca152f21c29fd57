//! The configuration payload (RFC 7296 §2.19, §3.15; RFC 8598; RFC 9464): virtual addresses, and
//! the settings that come with them.

use super::{Failure, Question, readdress::proposed_address};
use crate::{
    policy::{Pool, PoolClient, Unique, common_networks},
    record::DnsSettings,
    wire::{
        CfgAttrType, CfgAttribute, CfgType, Configuration, EncryptedResolver, MAX_CFG_ATTRIBUTES,
        Payload, is_host_name,
    },
};
use ipnet::{IpNet, Ipv4Net};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

evergate_catalog::limits! {
    /// DNS servers, and domains, taken from a peer. Resolvers use far fewer.
    const MAX_DNS_ENTRIES: usize = 32;
}

/// The attributes that a pool has settings for.
const SUPPORTED: [CfgAttrType; 13] = [
    CfgAttrType::INTERNAL_IP4_ADDRESS,
    CfgAttrType::INTERNAL_IP4_NETMASK,
    CfgAttrType::INTERNAL_IP4_DNS,
    CfgAttrType::INTERNAL_IP4_NBNS,
    CfgAttrType::INTERNAL_IP6_ADDRESS,
    CfgAttrType::INTERNAL_IP6_DNS,
    CfgAttrType::INTERNAL_IP4_SUBNET,
    CfgAttrType::SUPPORTED_ATTRIBUTES,
    CfgAttrType::INTERNAL_IP6_SUBNET,
    CfgAttrType::INTERNAL_DNS_DOMAIN,
    CfgAttrType::ENCDNS_IP4,
    CfgAttrType::ENCDNS_IP6,
    CfgAttrType::ENCDNS_DIGEST_INFO,
];

/// The CFG_REQUEST among these payloads.
pub(super) fn request_in(payloads: &[Payload]) -> Option<&Configuration> {
    payloads.iter().find_map(|payload| match payload {
        Payload::Cp(request) if request.kind == CfgType::REQUEST => Some(request),
        _ => None,
    })
}

/// The question for the addresses that a peer asks for, unless no address is available to that
/// peer.
pub(super) fn question(
    client: &PoolClient<'_>,
    payloads: &[Payload],
    initial_contact: bool,
) -> Option<Question> {
    let request = request_in(payloads)?;
    let mut terms = client.terms();
    let mut pools = Vec::new();
    let mut wish = |kind, v4| {
        let wanted = requested_address(request, kind)?;
        let proposed = proposed_address(payloads, v4).filter(|_| wanted.is_unspecified());
        let wanted = proposed.unwrap_or(wanted);
        let of_family = client.pools_for(wanted);
        pools.extend(of_family.iter().map(|pool| pool.name.clone()));
        let mut own = terms.granted.iter().chain(&terms.fixed);
        (!of_family.is_empty() || own.any(|a| a.is_ipv4() == v4)).then_some(wanted)
    };
    let v4 = wish(CfgAttrType::INTERNAL_IP4_ADDRESS, true);
    let v6 = wish(CfgAttrType::INTERNAL_IP6_ADDRESS, false);
    let unique = client.connection.unique;
    terms.across_devices = unique == Unique::Replace;
    v4.or(v6).map(|_| Question::Addresses {
        connection: client.connection.name.clone(),
        pools,
        identity: client.identity.clone(),
        v4,
        v6,
        takes_over: match unique {
            Unique::Never => false,
            Unique::Replace => true,
            Unique::No | Unique::Keep => initial_contact,
        },
        terms: Box::new(terms),
    })
}

/// The failure to report if a peer has a fixed address but was given only these addresses.
pub(super) fn displacement(client: &PoolClient<'_>, given: &[IpAddr]) -> Option<Failure> {
    let terms = client.terms();
    let own = || terms.granted.iter().chain(&terms.fixed);
    let is_replaced = |address: &&IpAddr| {
        let other = given.iter().find(|a| a.is_ipv4() == address.is_ipv4());
        other.map_or(given.is_empty(), |other| own().all(|a| a != other))
    };
    Some(Failure::OwnAddressInUse {
        address: *own().find(is_replaced)?,
        id: client.identity.clone(),
    })
}

/// The configuration for a peer: its addresses, and the settings of their pools.
///
/// Settings are sent unasked (RFC 7296 §3.15.1), because Windows never asks for a netmask and no
/// client can be relied on to ask for subnets. Domains (RFC 8598 §3.1) and encrypted DNS (RFC 9464
/// §4) are the exceptions.
pub(super) fn reply(
    client: &PoolClient<'_>,
    request: &Configuration,
    addresses: &[IpAddr],
    dns_from_dhcp: &[IpAddr],
    routes: Option<&[IpNet]>,
) -> Configuration {
    let asks = |kind| request.attributes.iter().any(|a| a.kind == kind);
    let mut all = Vec::new();
    let mut pools = Vec::new();
    for &address in addresses {
        let pool = client.home_of(address);
        all.extend(of_address(address, pool.and_then(|pool| pool.prefix_len)));
        pools.extend(pool);
    }
    let mut servers = client.dns(&pools);
    if servers.is_empty() {
        servers.extend(dns_from_dhcp);
    }
    all.extend(servers.iter().map(|server| match server {
        IpAddr::V4(a) => attribute(CfgAttrType::INTERNAL_IP4_DNS, &a.octets()),
        IpAddr::V6(a) => attribute(CfgAttrType::INTERNAL_IP6_DNS, &a.octets()),
    }));
    let encrypted = EncryptedResolver::reply(&client.encrypted_dns(&pools), asks);
    let has_server = !servers.is_empty() || !encrypted.is_empty();
    all.extend(encrypted);
    // A domain needs a server (RFC 8598 §3.2) of either kind (RFC 9464 §4).
    if asks(CfgAttrType::INTERNAL_DNS_DOMAIN) && has_server {
        let domains = pools.iter().flat_map(|pool| &pool.domains);
        all.extend(domains.map(|d| attribute(CfgAttrType::INTERNAL_DNS_DOMAIN, d.as_bytes())));
    }
    all.extend(
        pools
            .iter()
            .flat_map(|pool| of_pool(pool, addresses, routes)),
    );
    if asks(CfgAttrType::SUPPORTED_ATTRIBUTES) {
        let kinds = SUPPORTED.map(|kind| kind.0.to_be_bytes()).concat();
        all.push(attribute(CfgAttrType::SUPPORTED_ATTRIBUTES, &kinds));
    }
    // The pools of the two families often repeat each other.
    let mut attributes: Vec<CfgAttribute> = Vec::new();
    for one in all {
        if attributes.len() < MAX_CFG_ATTRIBUTES && !attributes.contains(&one) {
            attributes.push(one);
        }
    }
    Configuration {
        kind: CfgType::REPLY,
        attributes,
    }
}

/// An address attribute, with the prefix length of its link.
fn of_address(address: IpAddr, prefix_len: Option<u8>) -> Vec<CfgAttribute> {
    match address {
        IpAddr::V4(a) => {
            let link = prefix_len.and_then(|len| Ipv4Net::new(a, len).ok());
            let mask = link.map(|link| link.netmask().octets());
            let mut all = vec![attribute(CfgAttrType::INTERNAL_IP4_ADDRESS, &a.octets())];
            all.extend(mask.map(|mask| attribute(CfgAttrType::INTERNAL_IP4_NETMASK, &mask)));
            all
        }
        IpAddr::V6(a) => {
            let value = [&a.octets()[..], &[prefix_len.unwrap_or(128)]].concat();
            vec![attribute(CfgAttrType::INTERNAL_IP6_ADDRESS, &value)]
        }
    }
}

/// The settings of a pool other than DNS. A subnet is of use only with an address of its family,
/// and only as far as it is among the `routes`, if access rules decide these.
fn of_pool(pool: &Pool, addresses: &[IpAddr], routes: Option<&[IpNet]>) -> Vec<CfgAttribute> {
    let nbns = pool.nbns.iter();
    let nbns = nbns.map(|server| attribute(CfgAttrType::INTERNAL_IP4_NBNS, &server.octets()));
    let is_of_use = |net: &&IpNet| {
        addresses
            .iter()
            .any(|a| a.is_ipv4() == net.addr().is_ipv4())
    };
    let routed = routes.map(|routes| common_networks(&pool.subnets, routes));
    let subnets = routed.as_ref().unwrap_or(&pool.subnets);
    let subnets = subnets.iter().filter(is_of_use).map(|net| match net {
        IpNet::V4(net) => {
            let value = [net.network().octets(), net.netmask().octets()].concat();
            attribute(CfgAttrType::INTERNAL_IP4_SUBNET, &value)
        }
        IpNet::V6(net) => {
            let value = [&net.network().octets()[..], &[net.prefix_len()]].concat();
            attribute(CfgAttrType::INTERNAL_IP6_SUBNET, &value)
        }
    });
    let more = pool.attributes.iter();
    let more = more.map(|(kind, value)| attribute(*kind, value));
    nbns.chain(subnets).chain(more).collect()
}

fn attribute(kind: CfgAttrType, value: &[u8]) -> CfgAttribute {
    CfgAttribute {
        kind,
        value: value.to_vec(),
    }
}

/// Whether any virtual address is asked for.
pub(super) fn wants_address(request: &Configuration) -> bool {
    let kinds = [
        CfgAttrType::INTERNAL_IP4_ADDRESS,
        CfgAttrType::INTERNAL_IP6_ADDRESS,
    ];
    request.attributes.iter().any(|a| kinds.contains(&a.kind))
}

/// The requested address, or the unspecified address if any will do; `None` if this kind is not
/// requested.
fn requested_address(request: &Configuration, kind: CfgAttrType) -> Option<IpAddr> {
    request.attributes.iter().find(|a| a.kind == kind).map(|a| {
        address(a).unwrap_or(match kind {
            CfgAttrType::INTERNAL_IP4_ADDRESS => Ipv4Addr::UNSPECIFIED.into(),
            _ => Ipv6Addr::UNSPECIFIED.into(),
        })
    })
}

/// The address in an attribute.
fn address(a: &CfgAttribute) -> Option<IpAddr> {
    match a.kind {
        CfgAttrType::INTERNAL_IP4_ADDRESS => {
            <[u8; 4]>::try_from(&a.value[..]).ok().map(IpAddr::from)
        }
        CfgAttrType::INTERNAL_IP6_ADDRESS => a
            .value
            .get(..16)
            .and_then(|v| <[u8; 16]>::try_from(v).ok())
            .map(IpAddr::from),
        _ => None,
    }
}

/// The virtual addresses assigned by a reply.
pub(super) fn assigned(reply: &Configuration) -> Vec<IpAddr> {
    let kinds = [
        CfgAttrType::INTERNAL_IP4_ADDRESS,
        CfgAttrType::INTERNAL_IP6_ADDRESS,
    ];
    let all = reply.attributes.iter();
    all.filter(|a| kinds.contains(&a.kind))
        .filter_map(address)
        .collect()
}

/// The DNS settings in a reply, if it names a server. Malformed entries are left out.
pub(super) fn dns(reply: &Configuration) -> Option<DnsSettings> {
    let server = |a: &CfgAttribute| match a.kind {
        CfgAttrType::INTERNAL_IP4_DNS => <[u8; 4]>::try_from(&a.value[..]).ok().map(IpAddr::from),
        CfgAttrType::INTERNAL_IP6_DNS => <[u8; 16]>::try_from(&a.value[..]).ok().map(IpAddr::from),
        _ => None,
    };
    let domain = |a: &CfgAttribute| {
        let name = std::str::from_utf8(&a.value).ok()?;
        let is_domain = a.kind == CfgAttrType::INTERNAL_DNS_DOMAIN && is_host_name(name);
        is_domain.then(|| name.trim_end_matches('.').to_ascii_lowercase())
    };
    let all = || reply.attributes.iter();
    let servers = all().filter_map(server).filter(|a| !a.is_unspecified());
    let settings = DnsSettings {
        servers: servers.take(MAX_DNS_ENTRIES).collect(),
        encrypted: EncryptedResolver::announced(&reply.attributes),
        domains: all().filter_map(domain).take(MAX_DNS_ENTRIES).collect(),
    };
    (!settings.servers.is_empty() || !settings.encrypted.is_empty()).then_some(settings)
}

/// Asks for these virtual addresses, and for DNS servers of both kinds with their domains.
pub(super) fn request(vips: &[IpAddr]) -> Configuration {
    let mut attributes = Vec::new();
    for vip in vips {
        let (kind, dns) = match vip {
            IpAddr::V4(_) => (
                CfgAttrType::INTERNAL_IP4_ADDRESS,
                CfgAttrType::INTERNAL_IP4_DNS,
            ),
            IpAddr::V6(_) => (
                CfgAttrType::INTERNAL_IP6_ADDRESS,
                CfgAttrType::INTERNAL_IP6_DNS,
            ),
        };
        let value = match vip {
            any if any.is_unspecified() => Vec::new(),
            IpAddr::V4(a) => a.octets().to_vec(),
            IpAddr::V6(a) => [&a.octets()[..], &[128]].concat(),
        };
        attributes.push(CfgAttribute { kind, value });
        attributes.push(CfgAttribute {
            kind: dns,
            value: Vec::new(),
        });
    }
    attributes.push(attribute(CfgAttrType::INTERNAL_DNS_DOMAIN, &[]));
    let families = [
        (true, CfgAttrType::ENCDNS_IP4),
        (false, CfgAttrType::ENCDNS_IP6),
    ];
    let own = |(v4, kind): (bool, _)| vips.iter().any(|a| a.is_ipv4() == v4).then_some(kind);
    attributes.extend(EncryptedResolver::request(
        families.into_iter().filter_map(own),
    ));
    Configuration {
        kind: CfgType::REQUEST,
        attributes,
    }
}

#[cfg(test)]
mod tests;
