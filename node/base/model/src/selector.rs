//! Traffic selectors: their algebra and how they are narrowed (RFC 7296 §2.9).

#[cfg(test)]
mod tests;
mod text;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
};

evergate_catalog::limits! {
    /// Selectors in a TS payload, and after narrowing. All that the payload can count (RFC 7296
    /// §3.13).
    pub const MAX_SELECTORS: usize = 255;
}

/// Every port, whether known or not.
const ANY: (u16, u16) = (0, u16::MAX);
/// Only packets whose ports are not known, such as fragments (RFC 4301 §4.4.1.1).
const OPAQUE: (u16, u16) = (u16::MAX, 0);

/// The protocol number of ICMP.
pub const ICMP: u8 = 1;
/// The protocol number of ICMPv6.
pub const ICMPV6: u8 = 58;
/// The protocol number of the Mobility Header (MH, RFC 6275 §6.1).
pub const MOBILITY: u8 = 135;

/// Whether a protocol has source and destination ports: TCP, UDP, DCCP, SCTP and UDP-Lite.
pub const fn has_port_numbers(protocol: u8) -> bool {
    matches!(protocol, 6 | 17 | 33 | 132 | 136)
}

/// Whether a protocol has a message type in place of ports. The type is the upper byte of the
/// "port"; the lower one is ICMP's code, or zero (RFC 7296 §3.13.1).
pub const fn has_message_types(protocol: u8) -> bool {
    matches!(protocol, ICMP | ICMPV6 | MOBILITY)
}

/// A traffic selector (RFC 7296 §3.13.1): an inclusive range of addresses and of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TrafficSelector {
    /// IP protocol; 0 is any.
    pub protocol: u8,
    /// First port; 0 with `end_port` 65535 is any; 65535 with `end_port` 0 is opaque: only packets
    /// whose ports are not visible. For ICMP, type and code make one number (RFC 4301 §4.4.1.1).
    pub start_port: u16,
    /// Last port.
    pub end_port: u16,
    /// First address.
    pub start: IpAddr,
    /// Last address, of the same family.
    pub end: IpAddr,
}

/// A traffic selector in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SelectorTemplate {
    /// A fixed range of addresses.
    Fixed(TrafficSelector),
    /// The address of the end in question: its virtual address if it has one, its outer address
    /// otherwise (`dynamic`).
    Dynamic {
        /// IP protocol; 0 is any.
        protocol: u8,
        /// First port.
        start_port: u16,
        /// Last port.
        end_port: u16,
    },
}

/// Error from parsing a traffic selector.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a traffic selector")]
pub struct SelectorError(pub String);

impl SelectorTemplate {
    /// The networks of a fixed selector. A dynamic one has none.
    pub fn fixed_networks(&self) -> Vec<IpNet> {
        match self {
            Self::Fixed(selector) => selector.networks(),
            Self::Dynamic { .. } => Vec::new(),
        }
    }

    /// Whether it is limited to a protocol or to some ports.
    pub fn names_a_service(&self) -> bool {
        let any = self.resolve(&[Ipv4Addr::UNSPECIFIED.into()]);
        any.iter().any(|ts| ts.protocol != 0 || ts.ports() != ANY)
    }

    /// The selectors that this stands for when the end in question has these addresses.
    pub fn resolve(&self, addresses: &[IpAddr]) -> Vec<TrafficSelector> {
        match *self {
            Self::Fixed(selector) => vec![selector],
            Self::Dynamic {
                protocol,
                start_port,
                end_port,
            } => addresses
                .iter()
                .map(|ip| TrafficSelector {
                    protocol,
                    start_port,
                    end_port,
                    start: *ip,
                    end: *ip,
                })
                .collect(),
        }
    }
}

impl TrafficSelector {
    /// Every port and protocol of a network.
    pub fn network(net: IpNet) -> Self {
        Self {
            protocol: 0,
            start_port: ANY.0,
            end_port: ANY.1,
            start: net.network(),
            end: net.broadcast(),
        }
    }

    /// Any protocol and port of the addresses from `start` to `end`.
    pub fn addresses(start: IpAddr, end: IpAddr) -> Self {
        Self {
            protocol: 0,
            start_port: ANY.0,
            end_port: ANY.1,
            start,
            end,
        }
    }

    /// The selector's addresses, whatever the protocol and port.
    pub fn range(&self) -> RangeInclusive<IpAddr> {
        self.start..=self.end
    }

    /// Whether it is limited to certain ports or ICMP types, which later fragments do not show.
    pub fn has_ports(&self) -> bool {
        !matches!(
            (self.start_port, self.end_port),
            (0, u16::MAX) | (u16::MAX, 0)
        )
    }

    /// Whether a packet with this address, protocol and port on this side matches.
    #[inline]
    pub fn matches(&self, address: IpAddr, protocol: u8, port: Option<u16>) -> bool {
        if self.protocol != 0 && self.protocol != protocol {
            return false;
        }
        // Comparing across families is safe: every IPv4 address sorts before every IPv6 address.
        if address < self.start || address > self.end {
            return false;
        }
        match (self.start_port, self.end_port, port) {
            (0, u16::MAX, _) => true,
            (u16::MAX, 0, port) => port.is_none(),
            (start, end, Some(port)) => (start..=end).contains(&port),
            (_, _, None) => false,
        }
    }

    /// Whether a packet that matches `sender` on its source's side matches this selector on its
    /// destination's side.
    ///
    /// Message types belong to neither end of a packet. Each side's selector names those that this
    /// side may send, and `opaque` names none (RFC 4301 §4.4.1.3). The destination's types count
    /// only if the source allows any type, since other implementations take them from either side.
    #[inline]
    pub fn receives(
        &self,
        sender: &Self,
        address: IpAddr,
        protocol: u8,
        port: Option<u16>,
    ) -> bool {
        self.matches(address, protocol, port)
            || self.protocol == protocol
                && self.leaves_types_to(sender)
                && self.range().contains(&address)
    }

    /// The range of message types, with their codes, that may go from this side to `receiver`; see
    /// [`Self::receives`]. `None` if there are none.
    pub fn types_sent_to(&self, receiver: &Self) -> Option<(u16, u16)> {
        let types = match receiver.leaves_types_to(self) {
            true => self.ports(),
            false => common_ports(self.ports(), receiver.ports())?,
        };
        (types != OPAQUE).then_some(types)
    }

    fn leaves_types_to(&self, sender: &Self) -> bool {
        has_message_types(self.protocol) && (sender.has_ports() || self.ports() == OPAQUE)
    }

    /// Whether every packet of `other` is one of ours too.
    pub fn contains(&self, other: &Self) -> bool {
        self.same_family(other)
            && (self.protocol == 0 || self.protocol == other.protocol)
            && (self.start <= other.start && other.end <= self.end)
            && common_ports(self.ports(), other.ports()) == Some(other.ports())
    }

    /// The intersection of two selectors.
    pub fn intersect(&self, other: &Self) -> Option<Self> {
        let protocol = match (self.protocol, other.protocol) {
            (0, p) | (p, 0) => p,
            (a, b) if a == b => a,
            _ => return None,
        };
        let (start_port, end_port) = common_ports(self.ports(), other.ports())?;
        let start = self.start.max(other.start);
        let end = self.end.min(other.end);
        (self.same_family(other) && start <= end).then_some(Self {
            protocol,
            start_port,
            end_port,
            start,
            end,
        })
    }

    /// The minimal set of networks that covers the address range: at most 62 for IPv4, 254 for
    /// IPv6.
    pub fn networks(&self) -> Vec<IpNet> {
        match (self.start, self.end) {
            (IpAddr::V4(start), IpAddr::V4(end)) => {
                let net = |bits: u128, prefix| {
                    let bits = u32::try_from(bits).expect("an IPv4 address has 32 bits");
                    Ipv4Net::new(Ipv4Addr::from_bits(bits), prefix).map(IpNet::V4)
                };
                cover(start.to_bits().into(), end.to_bits().into(), 32, net)
            }
            (IpAddr::V6(start), IpAddr::V6(end)) => {
                let net =
                    |bits, prefix| Ipv6Net::new(Ipv6Addr::from_bits(bits), prefix).map(IpNet::V6);
                cover(start.to_bits(), end.to_bits(), 128, net)
            }
            _ => Vec::new(),
        }
    }

    fn ports(&self) -> (u16, u16) {
        (self.start_port, self.end_port)
    }

    /// Whether all addresses are of one family. Ordering across families is defined but
    /// meaningless.
    fn same_family(&self, other: &Self) -> bool {
        let v4 = self.start.is_ipv4();
        [self.end, other.start, other.end]
            .iter()
            .all(|ip| ip.is_ipv4() == v4)
    }
}

/// The intersection of two port ranges. ANY includes OPAQUE (RFC 7296 §3.13.1); no other range
/// does.
fn common_ports(a: (u16, u16), b: (u16, u16)) -> Option<(u16, u16)> {
    match (a, b) {
        (ANY, other) | (other, ANY) => Some(other),
        (OPAQUE, OPAQUE) => Some(OPAQUE),
        (OPAQUE, _) | (_, OPAQUE) => None,
        _ => {
            let start = a.0.max(b.0);
            let end = a.1.min(b.1);
            (start <= end).then_some((start, end))
        }
    }
}

/// Covers `start..=end` with the largest aligned blocks from its beginning on, which is the
/// smallest number of them. `width` is the number of bits in an address.
fn cover<E: std::fmt::Debug>(
    start: u128,
    end: u128,
    width: u8,
    net: impl Fn(u128, u8) -> Result<IpNet, E>,
) -> Vec<IpNet> {
    let mut networks = Vec::new();
    let mut next = (start <= end).then_some(start);
    while let Some(at) = next {
        // The block size is limited by the first address's alignment and by the distance to the
        // end.
        let aligned = at.trailing_zeros();
        let fitting = (end - at).checked_add(1).map_or(128, u128::ilog2);
        let host_bits = aligned.min(fitting).min(width.into());
        let prefix = u32::from(width) - host_bits;
        let prefix = u8::try_from(prefix).expect("a prefix is at most 128 bits");
        networks.push(net(at, prefix).expect("a prefix is at most as long as the address"));
        let last = at | u128::MAX.checked_shr(128 - host_bits).unwrap_or(0);
        next = (last < end).then(|| last + 1);
    }
    networks
}

/// Whether each of the `parts` lies within one of `all`.
pub fn covers(all: &[TrafficSelector], parts: &[TrafficSelector]) -> bool {
    let is_covered = |part| all.iter().any(|one| one.contains(part));
    parts.iter().all(is_covered)
}

/// Whether narrowed selectors pass message types from one side to the other that the `allowed` ones
/// do not. Both have the sending side first. A side without types is restricted to the other side's
/// types, and would escape that restriction by naming types of its own; see
/// [`TrafficSelector::receives`].
pub fn gains_types(
    (allowed_from, allowed_to): (&[TrafficSelector], &[TrafficSelector]),
    (from, to): (&[TrafficSelector], &[TrafficSelector]),
) -> bool {
    let gains = |sender: &TrafficSelector, receiver: &TrafficSelector| {
        let is_pair = receiver.leaves_types_to(sender)
            && receiver.same_family(sender)
            && [0, receiver.protocol].contains(&sender.protocol);
        let Some(types) = sender.types_sent_to(receiver).filter(|_| is_pair) else {
            return false;
        };
        let has_its_hosts = |wide: &&TrafficSelector| {
            [0, receiver.protocol].contains(&wide.protocol)
                && wide.start <= receiver.start
                && receiver.end <= wide.end
        };
        let has_the_types = |wide: (u16, u16)| wide.0 <= types.0 && types.1 <= wide.1;
        let passes_them = |source: &TrafficSelector| {
            let mut targets = allowed_to.iter().filter(has_its_hosts);
            targets.any(|target| source.types_sent_to(target).is_some_and(has_the_types))
        };
        let mut sources = allowed_from.iter().filter(|wide| wide.contains(sender));
        !sources.any(passes_them)
    };
    from.iter()
        .any(|sender| to.iter().any(|receiver| gains(sender, receiver)))
}

/// The intersection of what was offered with what is allowed, without parts that others contain, in
/// the order of the offer. At most 255 selectors come out.
pub fn narrow(offered: &[TrafficSelector], allowed: &[TrafficSelector]) -> Vec<TrafficSelector> {
    let mut out: Vec<TrafficSelector> = Vec::new();
    let pairs = offered
        .iter()
        .flat_map(|o| allowed.iter().map(move |a| (o, a)));
    for part in pairs.filter_map(|(offered, allowed)| offered.intersect(allowed)) {
        if out.iter().any(|other| other.contains(&part)) {
            continue;
        }
        out.retain(|other| !part.contains(other));
        if out.len() < MAX_SELECTORS {
            out.push(part);
        }
    }
    out
}

/// The selectors to offer for one side when rekeying a Child SA that has `carried`, under the
/// current policy `templates`: first the existing ones that policy still allows, then the rest of
/// the policy (RFC 7296 §2.9.2). Dynamic addresses are kept unchanged.
pub fn renewed(
    carried: &[TrafficSelector],
    templates: &[SelectorTemplate],
) -> Vec<TrafficSelector> {
    let fixed = templates.iter().filter_map(|template| match template {
        SelectorTemplate::Fixed(selector) => Some(*selector),
        SelectorTemplate::Dynamic { .. } => None,
    });
    let fixed: Vec<TrafficSelector> = fixed.collect();
    let has_dynamic = fixed.len() < templates.len();
    let mut out: Vec<TrafficSelector> = Vec::new();
    let kept = carried.iter().flat_map(|old| match old.start == old.end {
        true if has_dynamic => vec![*old],
        _ => narrow(&[*old], &fixed),
    });
    for selector in kept.chain(fixed.iter().copied()) {
        let is_new = !out.iter().any(|other| other.contains(&selector));
        if is_new && out.len() < MAX_SELECTORS {
            out.push(selector);
        }
    }
    out
}
