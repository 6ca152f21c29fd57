//! The parts of the leak filter's rules that test a packet's fields. A test that has alternatives
//! is a list of rules.

use super::{layout::family_of, names::GATEWAYS, tuples::Tuple};
use crate::nftables::{ADDRESS_OFFSETS, Base, Expression as E, FAMILIES, Origin, Prefix, within};
use evergate_model::{
    packet_rule::{ANY_PORT, Local, Ports, Service},
    selector::{ICMPV6, MOBILITY, has_message_types},
};
use std::ops::RangeInclusive;

/// Neighbour discovery message types (RFC 4861 §4).
const DISCOVERY: RangeInclusive<u8> = 133..=137;

pub(super) type Rule<'a> = Vec<E<'a>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    In,
    Out,
}

impl Direction {
    /// The offsets of the local and the remote address, in the family with index `i`.
    pub(super) fn addresses(self, i: usize) -> (u32, u32) {
        let (source, destination) = ADDRESS_OFFSETS[i];
        match self {
            Self::In => (destination, source),
            Self::Out => (source, destination),
        }
    }
}

/// Each of the first rules, continued by each of the second.
pub(super) fn combined<'a>(first: &[Rule<'a>], second: &[Rule<'a>]) -> Vec<Rule<'a>> {
    let continued =
        |start: &Rule<'a>| Vec::from_iter(second.iter().map(|end| [&start[..], &end[..]].concat()));
    first.iter().flat_map(continued).collect()
}

/// Tests whether the remote address is in its family's set, and goes on with `rest`.
pub(super) fn listed<'a>(
    direction: Direction,
    sets: [&'a str; 2],
    rest: &[E<'a>],
) -> Vec<Rule<'a>> {
    let rule = |i: usize| {
        let is_listed = within(i, direction.addresses(i).1, sets[i], false);
        [&[E::NfProto(FAMILIES[i].0), is_listed], rest].concat()
    };
    vec![rule(0), rule(1)]
}

/// Tests whether the local address belongs to this host, or to a gateway that another member has.
pub(super) fn of_host<'a>(direction: Direction) -> Vec<Rule<'a>> {
    let (opposite, is_local) = match direction {
        Direction::In => (Direction::Out, E::Local),
        Direction::Out => (Direction::In, E::From(Origin::LocalAddress)),
    };
    [listed(opposite, GATEWAYS, &[]), vec![vec![is_local]]].concat()
}

pub(super) fn discovery<'a>() -> impl Iterator<Item = Rule<'a>> {
    let is_it = |message| E::Byte(Base::Transport, 0, message);
    DISCOVERY.map(move |message| vec![E::L4Proto(ICMPV6), is_it(message), E::Accept])
}

/// Tests whether the addresses of a packet are in the set of a tuple.
pub(super) fn addresses<'a>(tuple: &Tuple, set: &'a str, direction: Direction) -> Vec<Rule<'a>> {
    let length = tuple.remote.0;
    let i = family_of(length);
    let (local, offset) = direction.addresses(i);
    let second = match tuple.local {
        Some(Local::Network(length)) => Some(Prefix {
            offset: local,
            length,
        }),
        _ => None,
    };
    let family = E::NfProto(FAMILIES[i].0);
    let is_listed = vec![
        family,
        E::PrefixesIn(Prefix { offset, length }, second, set),
    ];
    if tuple.local != Some(Local::Host) {
        return vec![is_listed];
    }
    let mut of_host = of_host(direction);
    of_host.remove(1 - i);
    combined(&[is_listed], &of_host)
}

/// Tests the protocol and the ports. `None` if no packet that shows its ports fits.
pub(super) fn service(service: Service, direction: Direction) -> Option<Rule<'static>> {
    let Service {
        protocol,
        local,
        remote,
    } = service;
    let (source, destination) = match direction {
        Direction::In => (remote, local),
        Direction::Out => (local, remote),
    };
    let fields: &[(u32, Ports)] = match protocol {
        // The reserved byte after the type may have any value.
        MOBILITY => &[(2, (source.0, source.1 | 0xff))],
        _ if has_message_types(protocol) => &[(0, source)],
        _ => &[(0, source), (2, destination)],
    };
    let mut tests = Vec::from_iter((protocol != 0).then_some(E::L4Proto(protocol)));
    for &(offset, ports) in fields.iter().filter(|(_, ports)| *ports != ANY_PORT) {
        tests.push((ports.0 <= ports.1).then_some(E::Between(offset, ports))?);
    }
    Some(tests)
}

/// Tests for a fragment that may belong to a packet with a tuple's ports.
pub(super) fn later_fragment(tuple: &Tuple) -> Option<Rule<'static>> {
    let (family, key) = FAMILIES[family_of(tuple.remote.0)];
    let protocol = E::L4Proto(tuple.service.protocol);
    (tuple.service.has_ports()).then(|| vec![E::NfProto(family), protocol, E::LaterFragment(key)])
}
