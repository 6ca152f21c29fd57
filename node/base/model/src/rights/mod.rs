//! What a Child SA of a client may carry: access rules in the form in which they are enforced.
//!
//! The check is stateless, so connections survive a takeover. The end that may open a connection is
//! matched by the destination port, and the end that answers by the source port. Only TCP shows
//! which packet opens a connection, so only TCP has a strict direction. With other protocols, a
//! client may answer only to ports at which no service listens.

mod policer;
mod services;
#[cfg(test)]
mod tests;

pub use policer::Policer;
pub use services::{Service, Services};

use crate::selector::{ICMP, ICMPV6, MOBILITY, TrafficSelector, has_port_numbers};
use smallvec::SmallVec;
use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

/// The protocol number of TCP.
pub const TCP: u8 = 6;
/// The protocol number of UDP.
pub const UDP: u8 = 17;
/// The port of DHCP servers. That of clients is the next one.
pub const DHCP_SERVER_PORT: u16 = 67;

/// The first of the ports from which programs ask. Linux begins here, and other systems at 49152
/// (RFC 6335 §6).
pub const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// The types of IPv4's loose and strict source route (RFC 791 §3.1).
pub const SOURCE_ROUTE_OPTIONS: [u8; 2] = [131, 137];
/// The protocol number of IPv6's routing header (RFC 8200 §4.4).
pub const ROUTING_HEADER: u8 = 43;

/// The bytes of a TCP header that a packet must have. With fewer, the flags could be in another
/// fragment (RFC 1858 §3).
pub const TCP_HEADER_LEN: usize = 20;
/// The bytes that a packet of any other protocol must have behind its IP headers.
pub const PORTS_LEN: usize = 4;

/// The types of ICMP errors (RFC 792, RFC 4443 §2.1), for IPv4 and IPv6.
pub const ICMP_ERRORS: [(u8, &[u8]); 2] = [(ICMP, &[3, 11, 12]), (ICMPV6, &[1, 2, 3, 4])];

/// The direction of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Out of the client's tunnel.
    FromClient,
    /// Into the client's tunnel.
    ToClient,
}

/// What follows the IP headers of a packet.
#[derive(Clone, Copy, Debug)]
pub enum Payload<'a> {
    /// All bytes from the transport header on, in a whole packet or in a first fragment.
    Start(&'a [u8]),
    /// A later fragment, with its offset in bytes if it is one of IPv4. Fragments of IPv6 cannot
    /// overlap (RFC 8200 §4.5).
    Later(Option<usize>),
    /// Anything behind a source route or a routing header. Such a packet goes on to other hosts
    /// than its destination address says.
    SourceRouted,
}

/// The packets that some rules allow. Arrays are by [`Way`].
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RuleList {
    /// The other end's address, the protocol and the destination port of packets that may open a
    /// connection.
    pub by_destination_port: [Services; 2],
    /// Likewise with the source port, for packets that may not. The type and the code of ICMP are
    /// in the place of the source port, so the entries for certain types are here.
    pub by_source_port: [Services; 2],
    /// All addresses of the other ends, by which later fragments pass.
    pub hosts: Services,
}

impl RuleList {
    /// The client may open connections `to` these addresses and ports. The addresses of `from` may
    /// open connections to the client, at the ports of `from`; see [`inbound`].
    pub fn new(to: &[TrafficSelector], from: &[TrafficSelector]) -> Self {
        let from = &Vec::from_iter(from.iter().flat_map(inbound));
        let is_icmp = |s: &&TrafficSelector| matches!(s.protocol, ICMP | ICMPV6) && s.has_ports();
        let opening = |own: &[TrafficSelector]| {
            Services::new(own.iter().filter(|selector| !is_icmp(selector)).copied())
        };
        let others = |own: &[TrafficSelector], opposite: &[TrafficSelector]| {
            let messages = own.iter().filter(is_icmp).copied();
            Services::new(messages.chain(opposite.iter().filter_map(answer)))
        };
        let hosts = to.iter().chain(from);
        Self {
            by_destination_port: [opening(to), opening(from)],
            by_source_port: [others(to, from), others(from, to)],
            hosts: Services::new(hosts.map(|s| TrafficSelector::addresses(s.start, s.end))),
        }
    }

    /// One list that allows what any of these does.
    pub fn union(lists: &[Arc<Self>]) -> Self {
        let of = |part: &dyn Fn(&Self) -> &Services| Services::union(lists.iter().map(|l| part(l)));
        Self {
            by_destination_port: [0, 1].map(|way| of(&|list| &list.by_destination_port[way])),
            by_source_port: [0, 1].map(|way| of(&|list| &list.by_source_port[way])),
            hosts: of(&|list| &list.hosts),
        }
    }
}

/// What an item of a rule's `from` lets reach a client. Without a protocol, that is TCP and ping:
/// the answers of any other protocol could not be told from the client's own requests.
pub fn inbound(from: &TrafficSelector) -> Vec<TrafficSelector> {
    if from.protocol != 0 {
        return vec![*from];
    }
    let (protocol, request) = match from.start {
        IpAddr::V4(_) => (ICMP, 8 << 8),
        IpAddr::V6(_) => (ICMPV6, 128 << 8),
    };
    let tcp = TrafficSelector {
        protocol: TCP,
        ..*from
    };
    let ping = TrafficSelector {
        protocol,
        start_port: request,
        end_port: request | 0xff,
        ..*from
    };
    vec![tcp, ping]
}

/// The selector of the answers to what a selector allows. Of the messages of a certain type, only
/// an echo request has an answer.
fn answer(selector: &TrafficSelector) -> Option<TrafficSelector> {
    let (request, reply) = match selector.protocol {
        _ if !selector.has_ports() => return Some(*selector),
        ICMP => (8 << 8, 0),
        ICMPV6 => (128 << 8, 129 << 8),
        MOBILITY => return None,
        _ => return Some(*selector),
    };
    let has_request = (selector.start_port..=selector.end_port).contains(&request);
    has_request.then_some(TrafficSelector {
        start_port: reply,
        end_port: reply,
        ..*selector
    })
}

/// The rights of a principal at one time. The default allows nothing but ICMP errors to the client.
#[derive(Debug, Default)]
pub struct Rights {
    /// Differs between principals.
    pub principal: Box<str>,
    /// A packet passes if one of these lists has it. Principals share the list of a group.
    pub lists: SmallVec<Arc<RuleList>, 6>,
    /// The rate limit, which all Child SAs with the same `Arc` share.
    pub policer: Option<Arc<Policer>>,
}

impl Rights {
    /// Whether both are of one principal, and share their lists and their policer.
    pub fn is_same(&self, other: &Self) -> bool {
        let policer = |rights: &Self| rights.policer.as_ref().map(Arc::as_ptr);
        let mut lists = self.lists.iter().zip(&other.lists);
        (&self.principal, self.lists.len()) == (&other.principal, other.lists.len())
            && policer(self) == policer(other)
            && lists.all(|(own, its)| Arc::ptr_eq(own, its))
    }

    /// Whether the rules let a packet pass between the client and the address `other`. The rate is
    /// not considered.
    #[inline]
    pub fn allow(&self, way: Way, other: IpAddr, protocol: u8, payload: Payload<'_>) -> bool {
        const SYN: u8 = 0x02;
        const ACK: u8 = 0x10;
        let header = match payload {
            Payload::Start(header) => header,
            Payload::SourceRouted => return false,
            Payload::Later(offset) => {
                // Such a fragment could replace the flags of the first (RFC 1858 §4).
                let overlaps = protocol == TCP && offset.is_some_and(|at| at < TCP_HEADER_LEN);
                return !overlaps && self.lists.iter().any(|list| list.hosts.has(other, 0, 0));
            }
        };
        let Some(&[a, b, c, d]) = header.first_chunk::<PORTS_LEN>() else {
            return false;
        };
        if protocol == TCP && header.len() < TCP_HEADER_LEN {
            return false;
        }
        let source = u16::from_be_bytes([a, b]);
        let destination = u16::from_be_bytes([c, d]);
        let opens = match protocol {
            TCP => header[13] & (SYN | ACK) == SYN,
            _ => {
                let is_for_service =
                    has_port_numbers(protocol) && destination < FIRST_EPHEMERAL_PORT;
                way == Way::FromClient && is_for_service
            }
        };
        let has = |other: IpAddr| {
            self.lists.iter().any(|list| {
                list.by_destination_port[way as usize].has(other, protocol, destination)
                    || !opens && list.by_source_port[way as usize].has(other, protocol, source)
            })
        };
        if has(other) {
            return true;
        }
        // Any router may send an error. A client is no router, so its own errors need a rule.
        let (icmp, errors) = ICMP_ERRORS[usize::from(other.is_ipv6())];
        let is_error = protocol == icmp && errors.contains(&a);
        // DHCPINFORM goes to the broadcast address, and its answer comes from another.
        let is_dhcp =
            (protocol, source, destination) == (UDP, DHCP_SERVER_PORT, DHCP_SERVER_PORT + 1);
        way == Way::ToClient && (is_error || is_dhcp && has(Ipv4Addr::BROADCAST.into()))
    }
}
