//! Sets of addresses, protocols and ports, as sorted entries that do not overlap.

use crate::selector::TrafficSelector;
use ipnet::IpNet;
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// An inclusive range of addresses, and one of protocols with ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Service {
    /// The first and the last address, as numbers.
    pub addresses: (u128, u128),
    /// The first and the last `protocol << 16 | port`: of one protocol, or else of all.
    pub ports: (u32, u32),
}

/// The entries for IPv4, and those for IPv6.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Services(pub [Box<[Service]>; 2]);

impl Services {
    /// The set of all that these selectors have. A selector with ports must name its protocol.
    pub(super) fn new(selectors: impl Iterator<Item = TrafficSelector>) -> Self {
        let mut families = [Vec::new(), Vec::new()];
        for selector in selectors {
            let protocol = u32::from(selector.protocol) << 16;
            let first = u32::from(selector.start_port);
            let last = u32::from(selector.end_port);
            families[usize::from(selector.start.is_ipv6())].push(Service {
                addresses: (number(selector.start), number(selector.end)),
                ports: match selector.protocol {
                    0 => (0, 0x00ff_ffff),
                    _ => (protocol | first, protocol | last),
                },
            });
        }
        Self(families.map(disjoint))
    }

    pub(super) fn union<'a>(sets: impl Iterator<Item = &'a Self> + Clone) -> Self {
        let family = |i: usize| sets.clone().flat_map(|set| &set.0[i]).copied().collect();
        Self([0, 1].map(family).map(disjoint))
    }

    #[inline]
    pub(super) fn has(&self, address: IpAddr, protocol: u8, port: u16) -> bool {
        let all = &self.0[usize::from(address.is_ipv6())];
        let address = number(address);
        let port = u32::from(protocol) << 16 | u32::from(port);
        let is_before =
            |s: &Service| s.addresses.1 < address || s.addresses.0 <= address && s.ports.1 < port;
        let next = all.get(all.partition_point(is_before));
        next.is_some_and(|s| s.addresses.0 <= address && s.ports.0 <= port)
    }
}

/// Cuts the addresses wherever an entry begins or ends, and merges the ports of each piece.
fn disjoint(mut waiting: Vec<Service>) -> Box<[Service]> {
    let starts = waiting.iter().map(|s| s.addresses.0);
    let behind = waiting.iter().filter_map(|s| s.addresses.1.checked_add(1));
    let edges: BTreeSet<u128> = starts.chain(behind).collect();
    let lasts = edges.iter().skip(1).map(|next| next - 1).chain([u128::MAX]);
    waiting.sort_unstable_by_key(|s| std::cmp::Reverse(s.addresses.0));
    let mut open = Vec::new();
    let mut all = Vec::<Service>::new();
    for addresses in edges.iter().copied().zip(lasts) {
        while let Some(next) = waiting.pop_if(|s| s.addresses.0 == addresses.0) {
            open.push(next);
        }
        open.retain(|s| s.addresses.1 >= addresses.0);
        open.sort_by_key(|s| s.ports);
        for &Service { ports, .. } in &open {
            match all.last_mut() {
                Some(last) if last.addresses == addresses && ports.0 <= last.ports.1 => {
                    last.ports.1 = last.ports.1.max(ports.1);
                }
                _ => all.push(Service { addresses, ports }),
            }
        }
    }
    all.into()
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// The address before or behind one that is not the first or the last of its family.
fn neighbour(address: IpAddr, step: i8) -> IpAddr {
    match address {
        IpAddr::V4(a) => Ipv4Addr::from_bits(a.to_bits().wrapping_add_signed(step.into())).into(),
        IpAddr::V6(a) => Ipv6Addr::from_bits(a.to_bits().wrapping_add_signed(step.into())).into(),
    }
}

impl TrafficSelector {
    /// The parts of this selector that are in none of these networks.
    pub fn without(self, networks: &[IpNet]) -> Vec<Self> {
        let mut parts = vec![self];
        for (first, last) in networks.iter().map(|net| (net.network(), net.broadcast())) {
            let outside = |part: Self| {
                if part.end < first || last < part.start {
                    return [Some(part), None];
                }
                let end = neighbour(first, -1);
                let start = neighbour(last, 1);
                [
                    (part.start < first).then_some(Self { end, ..part }),
                    (last < part.end).then_some(Self { start, ..part }),
                ]
            };
            parts = parts.into_iter().flat_map(outside).flatten().collect();
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn selector() -> impl Strategy<Value = TrafficSelector> {
        let parts = (0..16_u32, 0..16_u32, 0..3_u8, 0..6_u16, 0..6_u16);
        parts.prop_map(|(a, b, protocol, c, d)| TrafficSelector {
            protocol,
            start_port: if protocol == 0 { 0 } else { c.min(d) },
            end_port: if protocol == 0 { u16::MAX } else { c.max(d) },
            start: Ipv4Addr::from_bits(a.min(b)).into(),
            end: Ipv4Addr::from_bits(a.max(b)).into(),
        })
    }

    proptest! {
        #[test]
        fn a_set_has_what_its_selectors_have_outside_the_exception(
            selectors in prop::collection::vec(selector(), 0..8),
            (base, len) in (0..16_u32, 28..=32_u8),
        ) {
            let except = IpNet::new(Ipv4Addr::from_bits(base).into(), len).unwrap();
            let set = Services::new(selectors.iter().flat_map(|s| s.without(&[except])));
            for n in 0..17 * 4 * 7_u16 {
                let address = IpAddr::from(Ipv4Addr::from_bits((n / 28).into()));
                let protocol = u8::try_from(n / 7 % 4).unwrap();
                let port = n % 7;
                let is_named = selectors.iter().any(|s| s.matches(address, protocol, Some(port)));
                let expected = is_named && !except.contains(&address);
                prop_assert_eq!(set.has(address, protocol, port), expected);
            }
        }
    }
}
