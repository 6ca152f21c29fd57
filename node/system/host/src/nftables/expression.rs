//! The expressions that rules are made of, and their encoding.

use super::{ACCEPT, Attributes, COUNTER, NftKeyType, Origin, Prefix, origin, prefixes};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

/// Offsets of source and destination in the IPv4 and IPv6 headers.
pub(crate) const ADDRESS_OFFSETS: [(u32, u32); 2] = [(12, 16), (8, 24)];

const DROP: u32 = 0;
/// Flags of TCP.
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
/// The operators of comparisons.
const EQUAL: u32 = 0;
const DIFFERS: u32 = 1;
const LESS: u32 = 2;
const AT_MOST: u32 = 3;
const AT_LEAST: u32 = 5;
const JUMP: i32 = -3;
const RETURN: i32 = -5;
const FIB_ADDRESS_TYPE: u32 = 3;
const FIB_DESTINATION: u32 = 2;
pub(super) const FIB_INPUT: u32 = 8;
pub(super) const REGISTER: u32 = 1;
const META_MARK: u32 = 3;
const META_PRIORITY: u32 = 2;
pub(super) const META_IN_INDEX: u32 = 4;
const META_OUT_NAME: u32 = 7;
/// Room for the name of an interface.
const NAME: usize = 16;
const META_IN_NAME: u32 = 6;
const META_IN_TYPE: u32 = 8;
const META_OUT_TYPE: u32 = 9;
/// The fragment header of IPv6.
const FRAGMENT: u8 = 44;
/// The operations of the `exthdr` expression, and its flag that only asks for presence.
const EXTENSION_OF_IPV6: u32 = 0;
const EXTENSION_OF_IPV4: u32 = 2;
const EXTENSION_PRESENT: u32 = 1;
const META_SECPATH: u32 = 25;
const META_TRACE: u32 = 12;
const META_RANDOM: u32 = 24;
const FIB_OUT_NAME: u32 = 2;
const RT_MSS: u32 = 3;
const RT_XFRM: u32 = 4;
const CT_STATUS: u32 = 2;
const CT_MARK: u32 = 3;
/// Status bit of a flow whose source is translated.
const SOURCE_NAT: u32 = 1 << 4;
/// Status bit of a flow whose destination is translated.
const DESTINATION_NAT: u32 = 1 << 5;
/// The types of the `nat` expression.
const NAT_SOURCE: u32 = 0;
const NAT_DESTINATION: u32 = 1;
/// NAT flag: ports are chosen from a range.
const NAT_PORTS: u32 = 1 << 1;
/// NAT flag: an address keeps its host bits (since Linux 5.8).
const NAT_NETMAP: u32 = 1 << 6;

/// The first and the last of a range of ports.
pub type PortRange = (u16, u16);

/// The base of an offset into a packet.
#[derive(Clone, Copy, Debug)]
pub enum Base {
    /// The link layer's header.
    Link = 0,
    /// The IP header.
    Network = 1,
    /// The transport header.
    Transport = 2,
}

/// A set whose keys are the addresses of a packet, with its destination port or its protocol.
#[derive(Clone, Copy, Debug)]
pub struct FlowSet<'a> {
    pub(crate) name: &'a str,
    pub(crate) addresses: NftKeyType,
    pub(crate) has_port: bool,
}

/// One expression of a rule.
#[derive(Clone, Copy, Debug)]
pub enum Expression<'a> {
    /// Matches the protocol family (inet tables): 2 or 10.
    NfProto(u8),
    /// Matches the Ethernet type.
    EtherType(u16),
    /// Matches the transport protocol.
    L4Proto(u8),
    /// Matches one byte of the packet.
    Byte(Base, u32, u8),
    /// A TCP segment asks for a connection: it has SYN without ACK. The protocol is not checked.
    Syn,
    /// Matches the output interface by name.
    To(&'a str),
    /// Matches the packet's mark, given as value and mask.
    Mark(u32, u32),
    /// Looks up the packet's mark in a set of IPv4 addresses; inverted, if the flag is set.
    MarkIn(&'a str, bool),
    /// Sets the bits of the packet's mark, given as value and mask.
    SetMark(u32, u32),
    /// Sends the packet out of the interface with this index (netdev tables).
    Forward(u32),
    /// Matches packets that the kernel's IPsec is about to encrypt. A kernel without XFRM refuses
    /// it.
    ToXfrm,
    /// Matches a local destination address.
    Local,
    /// Matches a destination address that the input interface has.
    LocalOnInput,
    /// Matches an IPv6 fragment whose fragmentable part begins with this header.
    FragmentOf(u8),
    /// Matches an IPv4 packet that has the option of this type.
    HasOption(u8),
    /// Matches an IPv6 packet that has this extension header.
    HasHeader(u8),
    /// Looks up a field of the packet in a set.
    In {
        /// The base of the offset.
        base: Base,
        /// Offset of the field.
        offset: u32,
        /// Type of the field.
        key: NftKeyType,
        /// The name of the set.
        set: &'a str,
        /// Match if the field is not in the set.
        inverted: bool,
    },
    /// Matches the source address, in a rule that has matched its family.
    Source(IpAddr),
    /// Matches the destination address, likewise.
    Destination(IpAddr),
    /// Matches the source address by its network, likewise.
    SourceWithin(IpNet),
    /// Matches the destination address by its network, likewise.
    DestinationWithin(IpNet),
    /// Looks up one prefix of the packet, or a pair of them, in a set, likewise.
    PrefixesIn(Prefix, Option<Prefix>, &'a str),
    /// Matches a range of the two bytes at this offset from the transport header.
    Between(u32, PortRange),
    /// Matches the packet's origin.
    From(Origin),
    /// Matches the source port, in a rule that has matched the protocol.
    SourcePort(u16),
    /// Matches the destination port, likewise.
    DestinationPort(u16),
    /// Matches a destination port below this one, likewise.
    DestinationPortBelow(u16),
    /// Matches the input interface by name.
    FromName(&'a str),
    /// Matches input interfaces whose names begin with this prefix.
    FromPrefix(&'a str),
    /// Matches the link type (`ARPHRD_*`) of the input interface.
    FromType(u16),
    /// Matches packets that this host has sent: they have no input interface.
    FromHost,
    /// Matches the link type of the output interface.
    ToType(u16),
    /// Matches a fragment other than the first, in a rule that has matched this family.
    LaterFragment(NftKeyType),
    /// Matches an IPv4 packet whose fragment offset is less than 24 bytes.
    EarlyFragment,
    /// Matches if the packet has this many bytes from its transport header on.
    Reaches(usize),
    /// Sets the packet's priority to the list that a map has for the address at this offset.
    SelectList(u32, NftKeyType, &'a str),
    /// Looks up that list with the address at this offset, and perhaps with the protocol and the
    /// port at that offset.
    Listed(u32, Option<u32>, NftKeyType, &'a str),
    /// Sets the packet's priority to zero.
    ClearPriority,
    /// Matches if a map has a policer for the address at this offset, and its rate is exceeded.
    OverRate(u32, NftKeyType, &'a str),
    /// Matches flows whose destination is translated.
    Translated,
    /// Matches flows whose source is translated.
    SourceTranslated,
    /// Matches the mark of the packet's flow in connection tracking.
    FlowMark(u32),
    /// Sets the mark of the packet's flow.
    SetFlowMark(u32),
    /// Translates the flow's destination.
    DestinationNat(SocketAddr),
    /// Translates the flow's source to this address and, if given, to one of these ports.
    SourceNat(IpAddr, Option<PortRange>),
    /// Likewise, to an address of the output interface.
    Masquerade(Option<PortRange>),
    /// Replaces the prefix of the flow's source.
    SourcePrefix(IpNet),
    /// Replaces the prefix of the flow's destination.
    DestinationPrefix(IpNet),
    /// Matches packets that the kernel has decrypted; only before `postrouting`.
    FromXfrm,
    /// Lowers the MSS in a TCP SYN to what the routes of both directions carry.
    ClampMss,
    /// Matches at random one packet in two to this power.
    OneIn(u8),
    /// Matches up to this many packets in a second, and twice as many at once.
    PerSecond(u32),
    /// Matches if the packet's flow is in a set.
    FlowIn(FlowSet<'a>),
    /// Adds the packet's flow to a set.
    AddFlow(FlowSet<'a>),
    /// Matches if the route to the destination leads to this interface; only in `prerouting`.
    RoutedTo(&'a str),
    /// Matches bytes at an offset from the transport header.
    Carries(u32, &'a [u8]),
    /// Makes the kernel report the verdicts on the packet from here on.
    Trace,
    /// Counts the packets that reach this point.
    Count,
    /// Counts the packets in the table's counter of this name.
    CountIn(&'a str),
    /// Runs this chain, and goes on if it has no verdict.
    Jump(&'a str),
    /// Ends a chain that was jumped to.
    Return,
    /// Accepts the packet in this chain.
    Accept,
    /// Drops the packet.
    Drop,
}

/// The protocol family and the key type of IPv4, and of IPv6.
pub(crate) const FAMILIES: [(u8, NftKeyType); 2] = [(2, NftKeyType::V4), (10, NftKeyType::V6)];

/// Looks up the address at an offset of the IP header in a set, for the family with index `i`.
pub(crate) fn within(i: usize, offset: u32, set: &str, inverted: bool) -> Expression<'_> {
    Expression::In {
        base: Base::Network,
        offset,
        key: FAMILIES[i].1,
        set,
        inverted,
    }
}

/// Adds an expression, and the comparison that belongs to it.
pub(super) fn encode(list: Attributes, expression: &Expression<'_>) -> Attributes {
    match *expression {
        Expression::EtherType(value) => equals(meta(list, 1), &value.to_be_bytes()),
        Expression::NfProto(value) => equals(meta(list, 15), &[value]),
        Expression::L4Proto(value) => equals(meta(list, 16), &[value]),
        Expression::Byte(base, offset, value) => equals(payload(list, base, offset, 1), &[value]),
        Expression::In {
            base,
            offset,
            key,
            set,
            inverted,
        } => lookup(payload(list, base, offset, key.len()), set, inverted),
        Expression::MarkIn(set, inverted) => lookup(meta(list, META_MARK), set, inverted),
        Expression::To(name) => equals(meta(list, META_OUT_NAME), &padded(name)),
        Expression::Mark(value, mask) => {
            let list = masked(meta(list, META_MARK), &mask.to_ne_bytes());
            equals(list, &value.to_ne_bytes())
        }
        Expression::SetMark(value, mask) => set_mark(list, value, mask),
        Expression::Forward(device) => load(list, REGISTER, &device.to_ne_bytes())
            .expression("fwd", Attributes::default().number(1, REGISTER)),
        Expression::ToXfrm => {
            let route = Attributes::default().number(1, REGISTER).number(2, RT_XFRM);
            equals(list.expression("rt", route), &[1])
        }
        Expression::FromXfrm => equals(meta(list, META_SECPATH), &[1]),
        Expression::Syn => is_syn(list),
        Expression::ClampMss => clamp_mss(list),
        Expression::Local => is_local(list, FIB_DESTINATION),
        Expression::LocalOnInput => is_local(list, FIB_DESTINATION | FIB_INPUT),
        Expression::FragmentOf(header) => equals(behind_fragment_header(list), &[header]),
        Expression::HasOption(kind) => is_present(list, EXTENSION_OF_IPV4, kind),
        Expression::HasHeader(kind) => is_present(list, EXTENSION_OF_IPV6, kind),
        Expression::Source(address) => has_address(list, address, (12, 8)),
        Expression::Destination(address) => has_address(list, address, (16, 24)),
        Expression::SourceWithin(net) => is_within(list, net, |(source, _)| source),
        Expression::DestinationWithin(net) => is_within(list, net, |(_, destination)| destination),
        Expression::PrefixesIn(one, other, set) => prefixes::are_in(list, (one, other), set),
        Expression::Between(offset, range) => is_between(list, offset, range),
        Expression::From(test) => origin::encode(list, test),
        Expression::SourcePort(port) => has_port(list, port, 0),
        Expression::DestinationPort(port) => has_port(list, port, 2),
        Expression::DestinationPortBelow(port) => port_is_below(list, port),
        Expression::FromName(name) => equals(meta(list, META_IN_NAME), &padded(name)),
        Expression::FromPrefix(start) => equals(meta(list, META_IN_NAME), start.as_bytes()),
        Expression::FromType(kind) => equals(meta(list, META_IN_TYPE), &kind.to_ne_bytes()),
        Expression::FromHost => equals(meta(list, META_IN_INDEX), &[0; 4]),
        Expression::ToType(kind) => equals(meta(list, META_OUT_TYPE), &kind.to_ne_bytes()),
        Expression::LaterFragment(key) => is_later_fragment(list, key),
        Expression::EarlyFragment => is_early_fragment(list),
        Expression::Reaches(len) => reaches(list, len),
        Expression::SelectList(offset, key, map) => select_list(list, offset, key, map),
        Expression::Listed(address, port, key, set) => is_listed(list, address, port, key, set),
        Expression::ClearPriority => set_priority(load(list, REGISTER, &[0; 4])),
        Expression::OverRate(offset, key, map) => is_over_rate(list, offset, key, map),
        Expression::Translated => has_status(list, DESTINATION_NAT),
        Expression::SourceTranslated => has_status(list, SOURCE_NAT),
        Expression::FlowMark(mark) => equals(flow(list, CT_MARK), &mark.to_ne_bytes()),
        Expression::SetFlowMark(mark) => {
            let store = Attributes::default().number(2, CT_MARK).number(4, REGISTER);
            load(list, REGISTER, &mark.to_ne_bytes()).expression("ct", store)
        }
        Expression::DestinationNat(to) => {
            let ports = Some((to.port(), to.port()));
            nat(list, NAT_DESTINATION, to.ip().into(), ports)
        }
        Expression::SourceNat(to, ports) => nat(list, NAT_SOURCE, to.into(), ports),
        Expression::Masquerade(ports) => masquerade(list, ports),
        Expression::SourcePrefix(to) => nat(list, NAT_SOURCE, to, None),
        Expression::DestinationPrefix(to) => nat(list, NAT_DESTINATION, to, None),
        Expression::OneIn(power) => one_in(list, power),
        Expression::PerSecond(rate) => per_second(list, rate),
        Expression::FlowIn(set) => lookup(flow_key(list, set), set.name, false),
        Expression::AddFlow(set) => add_flow(list, set),
        Expression::RoutedTo(name) => is_routed_to(list, name),
        Expression::Carries(offset, bytes) => carries(list, offset, bytes),
        Expression::Trace => trace(list),
        Expression::Count => list.expression("counter", Attributes::default()),
        Expression::CountIn(name) => {
            let counter = Attributes::default().number(1, COUNTER).string(2, name);
            list.expression("objref", counter)
        }
        Expression::Jump(chain) => verdict(list, code(JUMP.cast_unsigned()).string(2, chain)),
        Expression::Return => verdict(list, code(RETURN.cast_unsigned())),
        Expression::Accept => verdict(list, code(ACCEPT)),
        Expression::Drop => verdict(list, code(DROP)),
    }
}

fn is_early_fragment(list: Attributes) -> Attributes {
    let offset = masked(payload(list, Base::Network, 6, 2), &[0x1f, 0xff]);
    compare(offset, LESS, &[0, 3])
}

fn reaches(list: Attributes, len: usize) -> Attributes {
    // A rule ends at a load beyond the packet, and `nft` shows no load without a comparison.
    let last = u32::try_from(len.saturating_sub(1)).unwrap_or(u32::MAX);
    compare(payload(list, Base::Transport, last, 1), AT_LEAST, &[0])
}

fn one_in(list: Attributes, power: u8) -> Attributes {
    let mask = (1u32 << power) - 1;
    equals(
        masked(meta(list, META_RANDOM), &mask.to_be_bytes()),
        &[0; 4],
    )
}

fn per_second(list: Attributes, rate: u32) -> Attributes {
    let limit = Attributes::default()
        .bytes(1, &u64::from(rate).to_be_bytes())
        .bytes(2, &1u64.to_be_bytes())
        .number(3, 2 * rate);
    list.expression("limit", limit)
}

/// Loads the key of a [`FlowSet`] into the registers of 32 bits, which are numbered from 8.
fn flow_key(list: Attributes, set: FlowSet<'_>) -> Attributes {
    let len = set.addresses.len();
    let (source, destination) = ADDRESS_OFFSETS[usize::from(set.addresses == NftKeyType::V6)];
    let into = |position| Attributes::default().number(1, 8 + position * len / 4);
    let field = |position, base: Base, offset, len| {
        into(position)
            .number(2, base as u32)
            .number(3, offset)
            .number(4, len)
    };
    let list = payload(list, Base::Network, source, len)
        .expression("payload", field(1, Base::Network, destination, len));
    match set.has_port {
        true => list.expression("payload", field(2, Base::Transport, 2, 2)),
        false => list.expression("meta", into(2).number(2, 16)),
    }
}

fn add_flow(list: Attributes, set: FlowSet<'_>) -> Attributes {
    let add = Attributes::default().string(1, set.name).number(3, 0);
    flow_key(list, set).expression("dynset", add.number(4, REGISTER))
}

fn is_routed_to(list: Attributes, name: &str) -> Attributes {
    let query = Attributes::default()
        .number(1, REGISTER)
        .number(2, FIB_OUT_NAME)
        .number(3, FIB_DESTINATION);
    equals(list.expression("fib", query), &padded(name))
}

fn carries(list: Attributes, offset: u32, bytes: &[u8]) -> Attributes {
    let len = u32::try_from(bytes.len()).unwrap_or(0);
    equals(payload(list, Base::Transport, offset, len), bytes)
}

fn trace(list: Attributes) -> Attributes {
    let store = Attributes::default().number(2, META_TRACE);
    load(list, REGISTER, &[1]).expression("meta", store.number(3, REGISTER))
}

fn is_syn(list: Attributes) -> Attributes {
    let flags = payload(list, Base::Transport, 13, 1);
    equals(masked(flags, &[SYN | ACK]), &[SYN])
}

/// In a rule that has matched TCP: if SYN is set, writes the routes' MSS into option 2.
fn clamp_mss(list: Attributes) -> Attributes {
    let list = equals(
        masked(payload(list, Base::Transport, 13, 1), &[SYN]),
        &[SYN],
    );
    let mss = Attributes::default().number(1, REGISTER).number(2, RT_MSS);
    let to_network_order = Attributes::default()
        .number(1, REGISTER)
        .number(2, REGISTER)
        .number(3, 1)
        .number(4, 2)
        .number(5, 2);
    let option = Attributes::default()
        .bytes(2, &[2])
        .number(3, 2)
        .number(4, 2)
        .number(6, 1)
        .number(7, REGISTER);
    let list = list
        .expression("rt", mss)
        .expression("byteorder", to_network_order);
    list.expression("exthdr", option)
}

fn is_later_fragment(list: Attributes, key: NftKeyType) -> Attributes {
    let offset = match key {
        NftKeyType::V4 => masked(payload(list, Base::Network, 6, 2), &[0x1f, 0xff]),
        NftKeyType::V6 => {
            let field = Attributes::default()
                .number(1, REGISTER)
                .bytes(2, &[FRAGMENT])
                .number(3, 2)
                .number(4, 2);
            masked(list.expression("exthdr", field), &[0xff, 0xf8])
        }
    };
    compare(offset, DIFFERS, &[0, 0])
}

fn is_listed(
    list: Attributes,
    address: u32,
    port: Option<u32>,
    key: NftKeyType,
    set: &str,
) -> Attributes {
    // The registers of 32 bits are numbered from 8, and overlay the larger ones.
    let into = |register: u32| Attributes::default().number(1, register);
    let field = |register, base: Base, offset, len| {
        into(register)
            .number(2, base as u32)
            .number(3, offset)
            .number(4, len)
    };
    let address = field(9, Base::Network, address, key.len());
    let mut list = meta(list, META_PRIORITY).expression("payload", address);
    if let Some(port) = port {
        let next = 9 + key.len() / 4;
        list = list
            .expression("meta", into(next).number(2, 16))
            .expression("payload", field(next + 1, Base::Transport, port, 2));
    }
    lookup(list, set, false)
}

fn select_list(list: Attributes, offset: u32, key: NftKeyType, map: &str) -> Attributes {
    let data = Attributes::default().string(1, map).number(2, REGISTER);
    let list = payload(list, Base::Network, offset, key.len());
    set_priority(list.expression("lookup", data.number(3, REGISTER)))
}

/// Stores the loaded value as the packet's priority.
fn set_priority(list: Attributes) -> Attributes {
    let store = Attributes::default().number(2, META_PRIORITY);
    list.expression("meta", store.number(3, REGISTER))
}

fn is_over_rate(list: Attributes, offset: u32, key: NftKeyType, map: &str) -> Attributes {
    let data = Attributes::default().number(3, REGISTER).string(4, map);
    payload(list, Base::Network, offset, key.len()).expression("objref", data)
}

/// Matches if a route lookup with these flags finds a local address.
pub(super) fn is_local(list: Attributes, flags: u32) -> Attributes {
    let data = Attributes::default()
        .number(1, REGISTER)
        .number(2, FIB_ADDRESS_TYPE)
        .number(3, flags);
    let local = u32::from(libc::RTN_LOCAL).to_ne_bytes();
    equals(list.expression("fib", data), &local)
}

/// Loads the Next Header field of the fragment header. Without that header, the rule ends.
fn behind_fragment_header(list: Attributes) -> Attributes {
    let data = Attributes::default()
        .number(1, REGISTER)
        .bytes(2, &[FRAGMENT])
        .number(3, 0)
        .number(4, 1);
    list.expression("exthdr", data)
}

/// Matches if the packet has an option or an extension header.
fn is_present(list: Attributes, operation: u32, kind: u8) -> Attributes {
    let data = Attributes::default()
        .number(1, REGISTER)
        .bytes(2, &[kind])
        .number(3, 0)
        .number(4, 1)
        .number(5, EXTENSION_PRESENT)
        .number(6, operation);
    equals(list.expression("exthdr", data), &[1])
}

/// Loads a property of the packet.
pub(super) fn meta(list: Attributes, key: u32) -> Attributes {
    let data = Attributes::default().number(1, REGISTER).number(2, key);
    list.expression("meta", data)
}

/// Loads a property of the packet's flow.
fn flow(list: Attributes, key: u32) -> Attributes {
    let data = Attributes::default().number(1, REGISTER).number(2, key);
    list.expression("ct", data)
}

/// Loads bytes of the packet.
pub(super) fn payload(list: Attributes, base: Base, offset: u32, len: u32) -> Attributes {
    let data = Attributes::default()
        .number(1, REGISTER)
        .number(2, base as u32)
        .number(3, offset)
        .number(4, len);
    list.expression("payload", data)
}

/// Loads a constant.
fn load(list: Attributes, register: u32, value: &[u8]) -> Attributes {
    let value = Attributes::default().bytes(1, value);
    let data = Attributes::default().number(1, register).nested(2, value);
    list.expression("immediate", data)
}

/// Looks up the loaded value in a set.
pub(super) fn lookup(list: Attributes, set: &str, inverted: bool) -> Attributes {
    let data = Attributes::default()
        .string(1, set)
        .number(2, REGISTER)
        .number(5, u32::from(inverted));
    list.expression("lookup", data)
}

/// Compares the loaded value.
pub(super) fn equals(list: Attributes, value: &[u8]) -> Attributes {
    compare(list, EQUAL, value)
}

fn compare(list: Attributes, operator: u32, value: &[u8]) -> Attributes {
    let data = Attributes::default()
        .number(1, REGISTER)
        .number(2, operator)
        .nested(3, Attributes::default().bytes(1, value));
    list.expression("cmp", data)
}

/// Compares an address, given its offsets in the headers of IPv4 and IPv6.
fn has_address(list: Attributes, address: IpAddr, (in_v4, in_v6): (u32, u32)) -> Attributes {
    match address {
        IpAddr::V4(a) => equals(payload(list, Base::Network, in_v4, 4), &a.octets()),
        IpAddr::V6(a) => equals(payload(list, Base::Network, in_v6, 16), &a.octets()),
    }
}

fn has_port(list: Attributes, port: u16, offset: u32) -> Attributes {
    equals(
        payload(list, Base::Transport, offset, 2),
        &port.to_be_bytes(),
    )
}

fn is_between(list: Attributes, offset: u32, (first, last): PortRange) -> Attributes {
    if first == last {
        return has_port(list, first, offset);
    }
    let value = payload(list, Base::Transport, offset, 2);
    let value = compare(value, AT_LEAST, &first.to_be_bytes());
    compare(value, AT_MOST, &last.to_be_bytes())
}

fn port_is_below(list: Attributes, port: u16) -> Attributes {
    let destination = payload(list, Base::Transport, 2, 2);
    compare(destination, LESS, &port.to_be_bytes())
}

/// Loads the address that `side` picks from the offsets of both, cut to the length of `net`.
fn prefix(list: Attributes, net: IpNet, side: fn((u32, u32)) -> u32) -> Attributes {
    let offset = side(ADDRESS_OFFSETS[usize::from(net.addr().is_ipv6())]);
    let len = u32::from(net.max_prefix_len() / 8);
    let address = payload(list, Base::Network, offset, len);
    if net.prefix_len() < net.max_prefix_len() {
        masked(address, &octets(net.netmask()))
    } else {
        address
    }
}

fn is_within(list: Attributes, net: IpNet, side: fn((u32, u32)) -> u32) -> Attributes {
    equals(prefix(list, net, side), &octets(net.network()))
}

fn has_status(list: Attributes, bit: u32) -> Attributes {
    let bit = bit.to_ne_bytes();
    equals(masked(flow(list, CT_STATUS), &bit), &bit)
}

/// Translates to the single address of `to`, or else to its prefix.
fn nat(list: Attributes, kind: u32, to: IpNet, ports: Option<PortRange>) -> Attributes {
    let family = if to.addr().is_ipv4() { 2 } else { 10 };
    let mut list = load(list, REGISTER, &octets(to.network()));
    let mut data = Attributes::default()
        .number(1, kind)
        .number(2, family)
        .number(3, REGISTER);
    if to.prefix_len() < to.max_prefix_len() {
        list = load(list, 2, &octets(to.broadcast()));
        data = data.number(4, 2).number(7, NAT_NETMAP);
    }
    if let Some(ports) = ports {
        list = load_ports(list, ports);
        data = data.number(5, 3).number(6, 4);
    }
    list.expression("nat", data)
}

fn masquerade(list: Attributes, ports: Option<PortRange>) -> Attributes {
    let Some(ports) = ports else {
        return list.expression("masq", Attributes::default());
    };
    let data = Attributes::default()
        .number(1, NAT_PORTS)
        .number(2, 3)
        .number(3, 4);
    load_ports(list, ports).expression("masq", data)
}

/// Loads a range of ports into the registers 3 and 4.
fn load_ports(list: Attributes, (first, last): PortRange) -> Attributes {
    load(load(list, 3, &first.to_be_bytes()), 4, &last.to_be_bytes())
}

/// Masks the loaded value with these bits.
pub(super) fn masked(list: Attributes, bits: &[u8]) -> Attributes {
    masked_and_flipped(list, bits, &vec![0; bits.len()])
}

fn set_mark(list: Attributes, value: u32, mask: u32) -> Attributes {
    let kept = (!mask).to_ne_bytes();
    let set = value.to_ne_bytes();
    let store = Attributes::default()
        .number(2, META_MARK)
        .number(3, REGISTER);
    masked_and_flipped(meta(list, META_MARK), &kept, &set).expression("meta", store)
}

fn masked_and_flipped(list: Attributes, bits: &[u8], flipped: &[u8]) -> Attributes {
    let data = |value: &[u8]| Attributes::default().bytes(1, value);
    let masked = Attributes::default()
        .number(1, REGISTER)
        .number(2, REGISTER)
        .number(3, u32::try_from(bits.len()).unwrap_or(0))
        .nested(4, data(bits))
        .nested(5, data(flipped));
    list.expression("bitwise", masked)
}

/// The name of an interface as the kernel compares it.
fn padded(name: &str) -> [u8; NAME] {
    let mut padded = [0; NAME];
    for (to, from) in padded.iter_mut().zip(name.bytes().take(NAME - 1)) {
        *to = from;
    }
    padded
}

fn code(verdict: u32) -> Attributes {
    Attributes::default().number(1, verdict)
}

fn verdict(list: Attributes, verdict: Attributes) -> Attributes {
    let data = Attributes::default()
        .number(1, 0)
        .nested(2, Attributes::default().nested(2, verdict));
    list.expression("immediate", data)
}

pub(crate) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(a) => a.octets().to_vec(),
        IpAddr::V6(a) => a.octets().to_vec(),
    }
}
