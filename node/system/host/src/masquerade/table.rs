//! The nf_tables table for masquerading.
//!
//! The chain `leave` picks the flows, `served` finds their gateway, and that gateway's chain picks
//! an address. A flow that gets none there returns to `translate`, and gets the host's address.

use super::{GatewaySource, MasqueradeSettings, sparing_ipsec};
use crate::{
    AddressSide::{Inner, Outer},
    LOOPBACK,
    nftables::{
        ADDRESS_OFFSETS, Expression as E, FAMILIES, NftFamily::Inet, PortRange, Transaction,
        octets, within,
    },
    pool_rules::{add_sets, refill_sets},
};
use evergate_model::GatewayId;
use ipnet::IpNet;
use std::{collections::BTreeSet, net::IpAddr};

const LEAVE: (&str, (u32, i32)) = ("leave", (4, 90));
const TRANSLATE: &str = "translate";
const SERVED: &str = "served";

/// The names of the sets, for IPv4 and IPv6.
const SOURCES: [&str; 2] = ["masqueraded4", "masqueraded6"];
const PROTECTED: [&str; 2] = ["protected4", "protected6"];
/// The protected and the private networks: everything but the internet.
const INTERNAL: [&str; 2] = ["internal4", "internal6"];
/// The names of each gateway's sets begin like this.
const HOSTS: &str = "hosts";
const WIDER: &str = "nets";

/// RFC 1918, RFC 6598, RFC 3927 and RFC 4193.
const PRIVATE: [&str; 6] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "169.254.0.0/16",
    "fc00::/7",
];
const TCP: u8 = 6;

/// Adds everything but the peers and the rules of `served`.
pub(super) fn fill(
    all: &mut Transaction,
    table: &str,
    tun: &str,
    settings: &MasqueradeSettings,
    sources: &[IpNet],
) {
    let mut internal = settings.protected.clone();
    internal.extend(PRIVATE.iter().filter_map(|net| net.parse::<IpNet>().ok()));
    add_sets(all, table, SOURCES, sources);
    add_sets(all, table, PROTECTED, &settings.protected);
    add_sets(all, table, INTERNAL, &internal);
    for (gateway, addresses) in &settings.gateways {
        let [v4, v6] = sets_of(*gateway, WIDER);
        add_sets(all, table, [&v4, &v6], &[]);
        for (set, (_, key)) in sets_of(*gateway, HOSTS).iter().zip(FAMILIES) {
            all.add_set(Inet, table, set, key, false);
        }
        let chain = chain_of(*gateway);
        all.add_regular_chain(Inet, table, &chain);
        for rule in gateway_rules(addresses, settings.ports) {
            all.add_rule(Inet, table, &chain, &rule);
        }
    }
    all.add_regular_chain(Inet, table, SERVED);
    all.add_regular_chain(Inet, table, TRANSLATE);
    all.add_rule(Inet, table, TRANSLATE, &[E::Jump(SERVED)]);
    for rule in sparing_ipsec(&[], settings.ports, E::Masquerade) {
        all.add_rule(Inet, table, TRANSLATE, &rule);
    }

    all.add_nat_chain(table, LEAVE.0, LEAVE.1);
    // Packets from one tunnel into another keep their source, which selectors depend on.
    for device in settings.interfaces.iter().map(String::as_str).chain([tun]) {
        all.add_rule(Inet, table, LEAVE.0, &[E::To(device), E::Accept]);
    }
    if settings.all {
        all.add_rule(
            Inet,
            table,
            LEAVE.0,
            &[E::FromName(tun), E::Jump(TRANSLATE)],
        );
    }
    for (i, set) in SOURCES.into_iter().enumerate() {
        all.add_rule(Inet, table, LEAVE.0, &from_set(i, set, TRANSLATE));
    }
}

/// Replaces the rules that lead a flow to the chain of its gateway.
pub(super) fn lead_to_served(
    all: &mut Transaction,
    table: &str,
    settings: &MasqueradeSettings,
    served: &BTreeSet<GatewayId>,
) {
    all.empty_chain(Inet, table, SERVED);
    let giving = || {
        served
            .iter()
            .filter(|id| settings.gateways.contains_key(*id))
    };
    if served.len() == 1 {
        for gateway in giving() {
            all.add_rule(Inet, table, SERVED, &[E::Jump(&chain_of(*gateway))]);
        }
        return;
    }
    // A single address may lie within a network of another gateway's peer, so it comes first.
    for kind in [HOSTS, WIDER] {
        for gateway in giving() {
            for (i, set) in sets_of(*gateway, kind).iter().enumerate() {
                all.add_rule(Inet, table, SERVED, &from_set(i, set, &chain_of(*gateway)));
            }
        }
    }
}

pub(super) fn set_sources(all: &mut Transaction, table: &str, sources: &[IpNet]) {
    refill_sets(all, table, SOURCES, sources);
}

pub(super) fn set_wider(all: &mut Transaction, table: &str, gateway: GatewayId, nets: &[IpNet]) {
    let [v4, v6] = sets_of(gateway, WIDER);
    refill_sets(all, table, [&v4, &v6], nets);
}

pub(super) fn set_host(
    all: &mut Transaction,
    table: &str,
    gateway: GatewayId,
    host: IpAddr,
    is_peer: bool,
) {
    let sets = sets_of(gateway, HOSTS);
    let set = &sets[usize::from(host.is_ipv6())];
    let key = octets(host);
    match is_peer {
        true => all.add_element(Inet, table, set, &key, None),
        false => all.remove_element(Inet, table, set, &key),
    }
}

/// The rules that give a flow one of a gateway's addresses.
///
/// On a link, that is the address which the output device has; where the device has both, the outer
/// one is for the internet. The device says nothing about a routed gateway: its inner address is
/// for the protected networks, and its outer address for the internet.
fn gateway_rules(addresses: &[GatewaySource], ports: PortRange) -> Vec<Vec<E<'_>>> {
    let mut rules = Vec::new();
    for (is_routed, side, destinations) in [
        (false, Outer, Some((INTERNAL, true))),
        (false, Inner, None),
        (false, Outer, None),
        (true, Inner, Some((PROTECTED, false))),
        (true, Outer, Some((INTERNAL, true))),
    ] {
        let fits = |a: &&GatewaySource| a.side == side && (a.device == LOOPBACK) == is_routed;
        for source in addresses.iter().filter(fits) {
            let address = source.address;
            let i = usize::from(source.address.is_ipv6());
            let mut condition = vec![E::NfProto(FAMILIES[i].0)];
            condition.extend((!is_routed).then_some(E::To(&source.device)));
            if let Some((sets, inverted)) = destinations {
                condition.push(within(i, ADDRESS_OFFSETS[i].1, sets[i], inverted));
            }
            if side == Outer {
                // Peers may reach the outer address by TCP, too.
                let tcp = [E::L4Proto(TCP), E::SourceNat(address, Some(ports))];
                rules.push([&condition[..], &tcp].concat());
            }
            rules.extend(sparing_ipsec(&condition, ports, |ports| {
                E::SourceNat(address, ports)
            }));
        }
    }
    rules
}

fn chain_of(gateway: GatewayId) -> String {
    format!("gateway{}", gateway.0)
}

fn sets_of(gateway: GatewayId, kind: &str) -> [String; 2] {
    [4, 6].map(|version| format!("{kind}{version}_{}", gateway.0))
}

/// A rule that runs a chain for the packets of family `i` whose source is in a set.
fn from_set<'a>(i: usize, set: &'a str, chain: &'a str) -> [E<'a>; 3] {
    let source = within(i, ADDRESS_OFFSETS[i].0, set, false);
    [E::NfProto(FAMILIES[i].0), source, E::Jump(chain)]
}
