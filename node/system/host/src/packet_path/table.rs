//! The table that picks samples.
//!
//! A candidate passes three chains. `new_*` ends the flows that had a sample a moment ago, so that
//! a busy flow hides no other. `pick_*` gives each kind of packet its own share of the samples.
//! `inner` or `outer` begins the trace.

use super::{RulePlace, SampleKind, packet::COOKIE_OFFSET};
use crate::{
    nftables::{
        ADDRESS_OFFSETS, Expression as E, FAMILIES, FlowSet, NftFamily::Inet, Transaction, within,
    },
    pool_rules::{add_sets, fill_sets},
};
use ipnet::IpNet;

evergate_catalog::limits! {
    /// Packets in a second that a host follows through its firewall, of each kind: out of tunnels,
    /// into tunnels, of suspected tunnels, and IKE or ESP in each direction. Each costs a report
    /// from every base chain.
    const SAMPLES: u32 = 10;
    /// Tunnel interfaces whose outbound packets have that share of the samples. The others share a
    /// smaller one with all forwarded packets.
    const SAMPLED_INTERFACES: usize = 32;
}

/// The time in which a flow gets no second sample, and the room for such flows.
const FLOW_PAUSE_MS: u64 = 2500;
const FLOWS: u32 = 1024;

pub(super) const COUNTER: &str = "candidates";
pub(super) const DELIVERED: &str = "delivered";
pub(super) const SENT: &str = "sent";
const INNER: &str = "inner";
const OUTER: &str = "outer";
const TO_TUNNEL: &str = "to_tunnel";
const SUSPECT: &str = "suspect";
/// The sets of suspected networks, for IPv4 and IPv6.
const SUSPECTS: [&str; 2] = ["suspects4", "suspects6"];
const OUTER_IN: &str = "outer_in";

/// The first chains with their hooks, and the two chains that follow each.
const STARTS: [(&str, u32, &str, &str); 2] = [
    ("arrived", 0, "new_in", "pick_in"),
    ("made", 3, "new_out", "pick_out"),
];
const ENDS: [(&str, u32); 2] = [(DELIVERED, 1), (SENT, 4)];
/// The priorities: just after reassembly, and just before connection tracking confirms an entry.
const FIRST: i32 = -399;
const LAST: i32 = i32::MAX - 1;

const TCP: E<'_> = E::L4Proto(6);
const UDP: E<'_> = E::L4Proto(17);
const ESP: E<'_> = E::L4Proto(50);

type Rule<'a> = Vec<E<'a>>;

/// The properties by which a member's packets are recognised.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SampleSettings {
    /// The tunnel device and the tunnel interfaces.
    pub devices: Vec<String>,
    /// The value and the mask of the mark on our outer packets.
    pub mark: (u32, u32),
    /// The ports of IKE.
    pub udp_ports: Vec<u16>,
    /// The ports of our services for peers.
    pub tcp_ports: Vec<u16>,
    /// Whether only the packets of suspected networks are followed.
    pub only_suspects: bool,
}

/// The kind of sample that begins at this place of the table.
pub(super) fn kind_of(place: &RulePlace) -> Option<SampleKind> {
    match place.chain.as_str() {
        INNER => Some(SampleKind::Inner),
        OUTER => Some(SampleKind::Outer),
        chain => (place.handle.is_some() && STARTS.iter().any(|start| start.0 == chain))
            .then_some(SampleKind::Test),
    }
}

pub(super) fn fill(all: &mut Transaction, table: &str, settings: &SampleSettings) {
    all.add_counter(Inet, table, COUNTER, 0);
    add_sets(all, table, SUSPECTS, &[]);
    for set in [0, 1].map(flow_sets).as_flattened() {
        all.add_flow_set(table, *set, FLOWS, FLOW_PAUSE_MS);
    }
    let begin = by_flow(|set| vec![vec![E::AddFlow(set), E::Trace, E::Accept]]);
    let mut chains = vec![
        (INNER, begin.clone()),
        (OUTER, begin),
        (TO_TUNNEL, share(&[], INNER)),
        (SUSPECT, share(&[], INNER)),
        (OUTER_IN, share(&[], OUTER)),
    ];
    for ((.., new, pick), rules) in STARTS.into_iter().zip([arriving(settings), made(settings)]) {
        chains.push((pick, rules));
        chains.push((
            new,
            by_flow(|set| vec![vec![E::FlowIn(set), E::Accept], vec![E::Jump(pick)]]),
        ));
    }
    for (chain, rules) in chains {
        all.add_regular_chain(Inet, table, chain);
        for rule in rules.iter().chain(&[vec![E::Accept]]) {
            all.add_rule(Inet, table, chain, rule);
        }
    }
    for (chain, hook, ..) in STARTS {
        all.add_chain(Inet, table, chain, (hook, FIRST), &[]);
    }
    for (chain, hook) in ENDS {
        all.add_chain(Inet, table, chain, (hook, LAST), &[]);
    }
    set_ends(all, table, 0, None);
}

/// Replaces the rules of the base chains. One packet in two to the `power` is a candidate. A packet
/// with the `cookie` is traced at the start, and dropped at the end.
pub(super) fn set_ends(all: &mut Transaction, table: &str, power: u8, cookie: Option<&[u8]>) {
    let is_test = cookie.map(|cookie| E::Carries(COOKIE_OFFSET, cookie));
    for (chain, _, new, _) in STARTS {
        all.empty_chain(Inet, table, chain);
        if let Some(is_test) = is_test {
            all.add_rule(Inet, table, chain, &[is_test, E::Trace, E::Accept]);
        }
        let rule = [E::OneIn(power), E::CountIn(COUNTER), E::Jump(new)];
        all.add_rule(Inet, table, chain, &rule[usize::from(power == 0)..]);
    }
    for (chain, _) in ENDS {
        all.empty_chain(Inet, table, chain);
        if let Some(is_test) = is_test {
            all.add_rule(Inet, table, chain, &[is_test, E::Drop]);
        }
        // The report on a chain's policy has neither the headers nor the interfaces.
        all.add_rule(Inet, table, chain, &[E::Accept]);
    }
}

pub(super) fn set_suspects(all: &mut Transaction, table: &str, networks: &[IpNet]) {
    for set in SUSPECTS {
        all.empty_set(Inet, table, set);
    }
    fill_sets(all, table, SUSPECTS, networks);
}

fn arriving(settings: &SampleSettings) -> Vec<Rule<'_>> {
    let mut rules = vec![vec![E::FromType(libc::ARPHRD_LOOPBACK), E::Accept]];
    let udp = settings
        .udp_ports
        .iter()
        .map(|port| vec![UDP, E::DestinationPort(*port)]);
    let tcp = settings
        .tcp_ports
        .iter()
        .map(|port| vec![TCP, E::Syn, E::DestinationPort(*port)]);
    for (i, set) in SUSPECTS.into_iter().enumerate() {
        let family = E::NfProto(FAMILIES[i].0);
        let (source, destination) = ADDRESS_OFFSETS[i];
        rules.push(vec![
            family,
            E::FromType(libc::ARPHRD_NONE),
            within(i, source, set, false),
            E::Jump(SUSPECT),
        ]);
        rules.push(vec![
            family,
            within(i, destination, set, false),
            E::Jump(SUSPECT),
        ]);
    }
    if settings.only_suspects {
        return rules;
    }
    // TUN devices and XFRM interfaces have no link layer.
    rules.extend(share(&[E::FromType(libc::ARPHRD_NONE)], INNER));
    for matches in udp.chain(tcp).chain([vec![ESP]]) {
        rules.push([matches, vec![E::Local, E::Jump(OUTER_IN)]].concat());
    }
    rules.push(vec![E::Local, E::Accept]);
    let devices = settings.devices.iter().take(SAMPLED_INTERFACES);
    rules.extend(devices.map(|device| vec![E::RoutedTo(device), E::Jump(TO_TUNNEL)]));
    // A packet for a tunnel may have another route, or none.
    rules.push(vec![E::PerSecond(SAMPLES / 3), E::Jump(INNER)]);
    rules
}

fn made(settings: &SampleSettings) -> Vec<Rule<'_>> {
    if settings.only_suspects {
        return Vec::new();
    }
    let is_ours = E::Mark(settings.mark.0, settings.mark.1);
    let mut rules = vec![
        vec![E::ToType(libc::ARPHRD_NONE), E::Jump(TO_TUNNEL)],
        vec![TCP, E::Accept],
    ];
    rules.extend(share(&[is_ours], OUTER));
    rules
}

/// The rules that give some packets a share of the samples, and no other share.
fn share<'a>(matches: &[E<'a>], begin: &'a str) -> Vec<Rule<'a>> {
    let admitted = [matches, &[E::PerSecond(SAMPLES), E::Jump(begin)]].concat();
    let beyond = (!matches.is_empty()).then(|| [matches, &[E::Accept]].concat());
    [admitted].into_iter().chain(beyond).collect()
}

/// Repeats some rules for each kind of flow, with its set. A packet that may open a connection is
/// told apart by its port, as it is by firewalls.
fn by_flow<'a>(rules: impl Fn(FlowSet<'a>) -> Vec<Rule<'a>>) -> Vec<Rule<'a>> {
    let mut all = Vec::new();
    for (i, (family, _)) in FAMILIES.into_iter().enumerate() {
        let [ports, protocols] = flow_sets(i);
        for (matches, set) in [
            (&[TCP, E::Syn][..], ports),
            (&[UDP], ports),
            (&[], protocols),
        ] {
            all.extend(
                rules(set)
                    .iter()
                    .map(|rule| [&[E::NfProto(family)], matches, rule].concat()),
            );
        }
    }
    all
}

/// The sets of the family with index `i`: with ports, and with protocols.
fn flow_sets(i: usize) -> [FlowSet<'static>; 2] {
    let set = |names: [&'static str; 2], has_port| FlowSet {
        name: names[i],
        addresses: FAMILIES[i].1,
        has_port,
    };
    [
        set(["ports4", "ports6"], true),
        set(["protocols4", "protocols6"], false),
    ]
}
