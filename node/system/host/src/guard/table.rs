//! The guard's nf_tables table.
//!
//! Every decrypted packet passes the chain `screen` twice, so that chain only compares a few
//! values. It leaves the packets that may be guarded to `ports` and `addresses`, which look up the
//! destination. Only for a guarded destination do `member_port` and `link_local` check the device.
//! The cost for other packets is thus independent of the number of interfaces.

use super::{GuardDrops, GuardRules};
use crate::{
    interfaces::InterfaceSpec,
    nftables::{ADDRESS_OFFSETS, Expression as E, FAMILIES, NftFamily, Transaction, within},
    pool_rules::add_sets,
};
use ipnet::IpNet;
use std::collections::BTreeSet;

/// The chains that drop, and their counters.
pub(super) const MEMBER_PORT: &str = "member_port";
pub(super) const LINK_LOCAL: &str = "link_local";
const SCREEN: &str = "screen";
const PORTS: &str = "ports";
const ADDRESSES: &str = "addresses";
const FRAGMENTS: &str = "fragments";
/// The base chains in `prerouting`, before and after destination NAT: a host may translate the
/// metadata address to a local agent, or a service's address to a member.
const HOOKED: [(&str, (u32, i32)); 2] = [("arrive", (0, -120)), ("translated", (0, -90))];

/// The names of the sets, for IPv4 and IPv6.
const MEMBERS: [&str; 2] = ["members4", "members6"];
const MANAGERS: [&str; 2] = ["managers4", "managers6"];
const CLOSED: [&str; 2] = ["closed4", "closed6"];
const ALLOWED: [&str; 2] = ["allowed4", "allowed6"];
const NAME_SERVERS: [&str; 2] = ["resolvers4", "resolvers6"];

/// Link-local addresses, and the others at which clouds serve a host's credentials and settings.
pub(super) const CLOSED_NETWORKS: [&str; 10] = [
    "169.254.0.0/16",
    "fe80::/10",
    // The first of these through NAT64 (RFC 6052 §2.1).
    "64:ff9b::a9fe:0/112",
    // AWS, Google, Azure, Alibaba, Oracle twice, and Akamai.
    "fd00:ec2::/64",
    "fd20:ce::254/128",
    "168.63.129.16/32",
    "100.100.100.200/32",
    "192.0.0.192/32",
    "fd00:c1::a9fe:a9fe/128",
    "fd00:a9fe:a9fe::1/128",
];

/// IPv6 extension headers. Behind a fragment header they can push the ports into a later fragment.
const EXTENSION_HEADERS: [u8; 5] = [0, 43, 44, 51, 60];
const TCP: u8 = 6;
const UDP: u8 = 17;
const DNS: u16 = 53;

type Rule<'a> = Vec<E<'a>>;

/// The inputs from which the table is built.
pub(super) struct GuardTable<'a> {
    pub(super) name: &'a str,
    pub(super) tun: &'a str,
    pub(super) interfaces: &'a [InterfaceSpec],
    pub(super) rules: &'a GuardRules,
}

impl GuardTable<'_> {
    /// Replaces the table. If it is `owned`, only the committing socket can change it.
    pub(super) fn transaction(&self, owned: bool, so_far: GuardDrops) -> Transaction {
        let family = NftFamily::Inet;
        let table = self.name;
        let mut all = Transaction::default();
        all.replace_table(family, table, owned);
        all.add_counter(family, table, MEMBER_PORT, so_far.member_port);
        all.add_counter(family, table, LINK_LOCAL, so_far.link_local);
        let port_sets = self.add_sets(&mut all);
        let names = self.interfaces.iter().map(|spec| spec.name.as_str());
        let names: Vec<&str> = std::iter::once(self.tun).chain(names).collect();
        // In user space, a Child SA with an inbound mark delivers by a device of such a name.
        let prefixes: Vec<String> = names.iter().map(|name| format!("{name:.11}m")).collect();
        let devices = names.iter().zip(&prefixes);
        let devices: Vec<[E<'_>; 2]> = devices
            .map(|(name, prefix)| [E::FromName(name), E::FromPrefix(prefix)])
            .collect();
        let tunnels = devices.as_flattened().iter();
        for (chain, rules) in [
            (
                MEMBER_PORT,
                tunnels.map(|t| dropped(*t, MEMBER_PORT)).collect(),
            ),
            (LINK_LOCAL, self.link_local(&devices)),
            (FRAGMENTS, fragments()),
            (ADDRESSES, addresses()),
            (PORTS, self.ports(&port_sets)),
            (SCREEN, self.screen()),
        ] {
            all.add_regular_chain(family, table, chain);
            for rule in rules {
                all.add_rule(family, table, chain, &rule);
            }
        }
        // TUN devices and XFRM interfaces have no link layer. Outer packets go through only this
        // test.
        let may_be_tunnelled = [E::FromType(libc::ARPHRD_NONE), E::Jump(SCREEN)];
        for (chain, hook) in HOOKED {
            all.add_chain(family, table, chain, hook, &[]);
            all.add_rule(family, table, chain, &may_be_tunnelled);
        }
        all
    }

    /// Adds all sets, and returns the names of those of each port.
    fn add_sets(&self, all: &mut Transaction) -> Vec<[String; 2]> {
        let table = self.name;
        let rules = self.rules;
        add_sets(all, table, CLOSED, &closed_networks().collect::<Vec<_>>());
        add_sets(all, table, ALLOWED, &rules.link_local);
        add_sets(all, table, NAME_SERVERS, &rules.name_servers);
        add_sets(all, table, MANAGERS, &rules.management_from);
        let mut members = Vec::new();
        let mut names = Vec::new();
        for (n, guarded) in rules.ports.iter().enumerate() {
            let hosts: Vec<IpNet> = guarded.addresses.iter().map(|a| IpNet::from(*a)).collect();
            let sets = [4, 6].map(|version| format!("port{n}_{version}"));
            add_sets(all, table, [&sets[0], &sets[1]], &hosts);
            members.extend(hosts);
            names.push(sets);
        }
        add_sets(all, table, MEMBERS, &members);
        names
    }

    /// The rules that pick out the packets that may be guarded. Those for IPv4 addresses do not
    /// test the family, which would cost more than the comparison: `addresses` tests it.
    fn screen(&self) -> Vec<Rule<'static>> {
        let ports: BTreeSet<u16> = self.rules.ports.iter().map(|p| p.port).collect();
        let to_port = |port| vec![E::L4Proto(TCP), E::DestinationPort(port), E::Jump(PORTS)];
        let mut rules: Vec<_> = ports.into_iter().map(to_port).collect();
        let closed = closed_networks().filter(|net| net.addr().is_ipv4());
        rules.extend(closed.map(|net| vec![E::DestinationWithin(net), E::Jump(ADDRESSES)]));
        rules.push(vec![E::NfProto(FAMILIES[1].0), E::Jump(ADDRESSES)]);
        rules
    }

    /// The rules that pick out guarded ports. This host's own ports come first, since this host's
    /// settings apply to them, even at an address that any member may have.
    fn ports<'a>(&self, port_sets: &'a [[String; 2]]) -> Vec<Rule<'a>> {
        let mut own = Vec::new();
        let mut others = Vec::new();
        for (guarded, sets) in self.rules.ports.iter().zip(port_sets) {
            let to_port = [E::L4Proto(TCP), E::DestinationPort(guarded.port)];
            for (i, set) in sets.iter().enumerate() {
                let to_port = [&[E::NfProto(FAMILIES[i].0)][..], &to_port].concat();
                let from_manager = |is: bool| within(i, ADDRESS_OFFSETS[i].0, MANAGERS[i], !is);
                let mut rule = [&to_port[..], &[bound_for(i, set)]].concat();
                rule.extend(guarded.is_management.then(|| from_manager(false)));
                rule.push(E::Jump(MEMBER_PORT));
                others.push(rule);
                if guarded.is_own && guarded.is_management {
                    own.push([&to_port[..], &[from_manager(true), E::Local, E::Accept]].concat());
                }
            }
            if guarded.is_own {
                own.push([&to_port[..], &[E::Local, E::Jump(MEMBER_PORT)]].concat());
            }
        }
        own.into_iter().chain(others).collect()
    }

    /// The rules for link-local destinations. `devices` has the matches for the plane's own device
    /// first, and then those of each interface.
    fn link_local<'a>(&self, devices: &[[E<'a>; 2]]) -> Vec<Rule<'a>> {
        let mut rules = Vec::new();
        for i in 0..FAMILIES.len() {
            rules.push(to_set(i, ALLOWED, &[E::Accept]));
            for protocol in [UDP, TCP] {
                let query = [E::L4Proto(protocol), E::DestinationPort(DNS), E::Accept];
                rules.push(to_set(i, NAME_SERVERS, &query));
            }
        }
        // A route-based tunnel is a link, on which routing daemons talk between such addresses.
        for (spec, [device, marking]) in self.interfaces.iter().zip(devices.iter().skip(1)) {
            rules.push(vec![*device, E::LocalOnInput, E::Accept]);
            for address in spec.addresses.iter().map(IpNet::addr) {
                let family = E::NfProto(FAMILIES[usize::from(address.is_ipv6())].0);
                rules.push(vec![*marking, family, E::Destination(address), E::Accept]);
            }
        }
        let tunnels = devices.as_flattened().iter();
        rules.extend(tunnels.map(|tunnel| dropped(*tunnel, LINK_LOCAL)));
        rules
    }
}

fn closed_networks() -> impl Iterator<Item = IpNet> {
    CLOSED_NETWORKS.iter().filter_map(|net| net.parse().ok())
}

/// The rules that pick out guarded addresses.
fn addresses() -> Vec<Rule<'static>> {
    let jumps = [
        (0, CLOSED, LINK_LOCAL),
        (1, CLOSED, LINK_LOCAL),
        (1, MEMBERS, FRAGMENTS),
    ];
    let jumps = jumps.map(|(i, sets, chain)| to_set(i, sets, &[E::Jump(chain)]));
    jumps.into()
}

/// The rules for IPv6 fragments to members that may hide their port. Any other first fragment
/// contains the port, and without that fragment no packet is reassembled.
fn fragments() -> Vec<Rule<'static>> {
    let rule = |header| vec![E::NfProto(10), E::FragmentOf(header), E::Jump(MEMBER_PORT)];
    EXTENSION_HEADERS.map(rule).into()
}

fn dropped<'a>(tunnel: E<'a>, counter: &'a str) -> Rule<'a> {
    vec![tunnel, E::CountIn(counter), E::Drop]
}

/// A rule for packets of family `i` whose destination is in that family's set.
fn to_set<'a>(i: usize, sets: [&'a str; 2], rest: &[E<'a>]) -> Rule<'a> {
    [&[E::NfProto(FAMILIES[i].0), bound_for(i, sets[i])], rest].concat()
}

fn bound_for(i: usize, set: &str) -> E<'_> {
    within(i, ADDRESS_OFFSETS[i].1, set, false)
}
