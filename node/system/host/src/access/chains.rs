//! The rules of the table for access rules. They do what [`Rights::allow`] does.
//!
//! A client has a few lists, and one map for each position gives their numbers. A packet passes if
//! one of these lists has its other end. Policers come last, so denied packets use up no tokens.
//!
//! The rules never change, and no map has jumps. The kernel would otherwise validate every client's
//! chain at each login, while the dead-man switch waits for its own transaction.
//!
//! [`Rights::allow`]: evergate_model::rights::Rights::allow

use crate::nftables::{
    ADDRESS_OFFSETS, Base, Expression as E, FAMILIES, NftFamily::Inet, Transaction, within,
};
use evergate_model::{
    rights::{
        DHCP_SERVER_PORT, FIRST_EPHEMERAL_PORT, ICMP_ERRORS, PORTS_LEN, ROUTING_HEADER,
        SOURCE_ROUTE_OPTIONS, TCP, TCP_HEADER_LEN, UDP,
    },
    selector::has_port_numbers,
};

/// The names of sets, for IPv4 and IPv6: the addresses whose packets are checked, and the other
/// ends of all lists, for later fragments.
pub(super) const CLIENTS: [&str; 2] = ["clients4", "clients6"];
pub(super) const HOSTS: [&str; 2] = ["hosts4", "hosts6"];

/// The number of lists that a client can have, which leaves room for 32 groups. Further ones are
/// merged into the last.
pub(super) const POSITIONS: usize = 36;

/// The directions: from the client, and to it. Arrays below are by direction and then by family.
const WAYS: [&str; 2] = ["from", "to"];
/// Sets, and the chains of the same names that accept what the sets have.
pub(super) const BY_DESTINATION: [[&str; 2]; 2] =
    [["dport_from4", "dport_from6"], ["dport_to4", "dport_to6"]];
pub(super) const BY_SOURCE: [[&str; 2]; 2] =
    [["sport_from4", "sport_from6"], ["sport_to4", "sport_to6"]];
pub(super) const RATES: [[&str; 2]; 2] = [["rate_from4", "rate_from6"], ["rate_to4", "rate_to6"]];
/// The chains for all packets of a client, for later fragments, and for packets that have a whole
/// transport header.
const CHECK: [[&str; 2]; 2] = [["from4", "from6"], ["to4", "to6"]];
const LATER: [[&str; 2]; 2] = [["later_from4", "later_from6"], ["later_to4", "later_to6"]];
const WHOLE: [[&str; 2]; 2] = [["whole_from4", "whole_from6"], ["whole_to4", "whole_to6"]];
const POLICE: [&str; 2] = ["police_from", "police_to"];
/// `prerouting` before destination NAT, and `postrouting` after source NAT: the addresses are those
/// that the client uses.
const HOOKS: [(u32, i32); 2] = [(0, -140), (4, 140)];

/// The counters.
const DENIED: &str = "denied";
const OVER_RATE: &str = "over_rate";

/// The offsets of the client's address and of the other end's.
fn ends(way: usize, family: usize) -> (u32, u32) {
    let (source, destination) = ADDRESS_OFFSETS[family];
    [(source, destination), (destination, source)][way]
}

/// Adds all that does not depend on clients.
pub(super) fn add_frame(all: &mut Transaction, table: &str) {
    all.add_counter(Inet, table, DENIED, 0);
    all.add_counter(Inet, table, OVER_RATE, 0);
    for (i, (_, key)) in FAMILIES.into_iter().enumerate() {
        all.add_set(Inet, table, CLIENTS[i], key, false);
        all.add_list_set(table, HOSTS[i], key, false);
        for position in 0..POSITIONS {
            all.add_list_map(table, &lists_at(position, i), key);
        }
        for way in 0..2 {
            all.add_policer_map(table, RATES[way][i], key);
            for (set, port) in [(BY_DESTINATION[way][i], 2), (BY_SOURCE[way][i], 0)] {
                all.add_list_set(table, set, key, true);
                add_lookups(all, (table, set), (way, i), Some(port), set);
            }
            add_lookups(all, (table, LATER[way][i]), (way, i), None, HOSTS[i]);
            add_chain(all, (table, WHOLE[way][i]), i, whole(way, i));
            add_chain(all, (table, CHECK[way][i]), i, check(way, i));
        }
    }
    // TUN devices and XFRM interfaces have no link layer.
    let link = libc::ARPHRD_NONE;
    for (way, tunnelled) in [E::FromType(link), E::ToType(link)].into_iter().enumerate() {
        let (hook, priority) = HOOKS[way];
        all.add_chain(Inet, table, WAYS[way], (hook, priority), &[]);
        all.add_chain(Inet, table, POLICE[way], (hook, priority + 1), &[]);
        for (i, (family, key)) in FAMILIES.into_iter().enumerate() {
            let family = E::NfProto(family);
            let own = ends(way, i).0;
            let is_client = within(i, own, CLIENTS[i], false);
            let rule = [tunnelled, family, is_client, E::Jump(CHECK[way][i])];
            all.add_rule(Inet, table, WAYS[way], &rule);
            let over = E::OverRate(own, key, RATES[way][i]);
            let rule = [tunnelled, family, over, E::CountIn(OVER_RATE), E::Drop];
            all.add_rule(Inet, table, POLICE[way], &rule);
        }
    }
}

type Rule = Vec<E<'static>>;

fn deny(conditions: &[E<'static>]) -> Rule {
    [conditions, &[E::CountIn(DENIED), E::Drop]].concat()
}

/// The rules for every packet of a client.
fn check(way: usize, i: usize) -> Vec<Rule> {
    let later = E::LaterFragment(FAMILIES[i].1);
    let tcp = E::L4Proto(TCP);
    let overlap = (i == 0).then(|| deny(&[later, tcp, E::EarlyFragment]));
    let source_routes = match i {
        0 => SOURCE_ROUTE_OPTIONS.map(E::HasOption).to_vec(),
        _ => vec![E::HasHeader(ROUTING_HEADER)],
    };
    let rules = [
        vec![later, E::Jump(LATER[way][i])],
        deny(&[later]),
        vec![tcp, E::Reaches(TCP_HEADER_LEN), E::Jump(WHOLE[way][i])],
        deny(&[tcp]),
        vec![E::Reaches(PORTS_LEN), E::Jump(WHOLE[way][i])],
        deny(&[]),
    ];
    let routed = source_routes.into_iter().map(|route| deny(&[route]));
    routed.chain(overlap).chain(rules).collect()
}

/// The rules for a packet that has its transport header.
fn whole(way: usize, i: usize) -> Vec<Rule> {
    let opening = E::Jump(BY_DESTINATION[way][i]);
    let answering = E::Jump(BY_SOURCE[way][i]);
    let tcp = E::L4Proto(TCP);
    let mut rules = vec![vec![tcp, E::Syn, opening], deny(&[tcp, E::Syn])];
    if way == 0 {
        rules.push(vec![opening]);
        let to_service = E::DestinationPortBelow(FIRST_EPHEMERAL_PORT);
        let stateless = (0..=u8::MAX).filter(|&other| has_port_numbers(other) && other != TCP);
        rules.extend(stateless.map(|protocol| deny(&[E::L4Proto(protocol), to_service])));
        rules.push(vec![answering]);
        return rules;
    }
    // Most packets to a client are answers.
    rules.extend([vec![answering], vec![opening]]);
    let (icmp, errors) = ICMP_ERRORS[i];
    for kind in errors {
        let is_kind = E::Byte(Base::Transport, 0, *kind);
        rules.push(vec![E::L4Proto(icmp), is_kind, E::Accept]);
    }
    if i == 0 {
        // The member answers DHCPINFORM from any address that the client's selectors admit.
        let from = DHCP_SERVER_PORT;
        let to = DHCP_SERVER_PORT + 1;
        let answer = [E::L4Proto(UDP), E::SourcePort(from), E::DestinationPort(to)];
        rules.push([&answer[..], &[E::FromHost, E::Accept]].concat());
    }
    rules
}

/// Adds a chain for the family with index `i`. Each rule names the family, or `nft` cannot show it.
fn add_chain(
    all: &mut Transaction,
    (table, chain): (&str, &str),
    i: usize,
    rules: Vec<Vec<E<'_>>>,
) {
    all.add_regular_chain(Inet, table, chain);
    for mut rule in rules {
        rule.insert(0, E::NfProto(FAMILIES[i].0));
        all.add_rule(Inet, table, chain, &rule);
    }
}

/// Adds a chain that accepts what a set has for one of the client's lists. A list's number goes
/// through the packet's priority: `nft` cannot show a map within a concatenation, and the mark is
/// in use.
fn add_lookups(
    all: &mut Transaction,
    chain: (&str, &str),
    (way, i): (usize, usize),
    port: Option<u32>,
    set: &str,
) {
    let (own, other) = ends(way, i);
    let key = FAMILIES[i].1;
    let maps = Vec::from_iter((0..POSITIONS).map(|position| lists_at(position, i)));
    let rules = maps.iter().map(|map| {
        let lookup = [
            E::SelectList(own, key, map),
            E::Listed(other, port, key, set),
        ];
        [lookup, [E::ClearPriority, E::Accept]].concat()
    });
    add_chain(all, chain, i, rules.collect());
}

/// The name of the map that has each client's list at this position.
pub(super) fn lists_at(position: usize, i: usize) -> String {
    format!("list{position}_{}", [4, 6][i])
}

/// The name of a policer.
pub(super) fn policer_name(id: u32, way: usize) -> String {
    format!("rate{id}_{}", WAYS[way])
}
