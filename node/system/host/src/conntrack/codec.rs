//! Flows in the messages of ctnetlink (`linux/netfilter/nfnetlink_conntrack.h`).

use super::{FlowCount, FlowKey, FlowState, FlowTuple, ProtocolState};
use netlink_packet_core::{DefaultNla, Emitable, Nla, NlasIterator};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute as Attribute, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Status,
    TCPFlags, Tuple,
};
use std::net::IpAddr;

// The attributes that the library has no types for.
const NAT_SOURCE: u16 = 6;
const NAT_DESTINATION: u16 = 13;
const ZONE: u16 = 18;
/// The counters of the original direction, and those of the answers.
const COUNTERS: [u16; 2] = [9, 10];
/// The bits of an attribute's type that are not flags.
const TYPE_BITS: u16 = 0x3fff;
const NAT_ADDRESS: [u16; 2] = [1, 4];
const NAT_PORTS: u16 = 3;
const NAT_FIRST_PORT: u16 = 1;
const SCTP_INFO: u16 = 3;
/// The attribute with the identifier of ICMP, and that of ICMPv6. Type and code follow.
const ICMP_ID: [u16; 2] = [4, 7];
/// The types of echo request and reply, for ICMP and ICMPv6.
const ECHO: [[u8; 2]; 2] = [[8, 0], [128, 129]];

/// TCP flag: packets outside the window are accepted.
const BE_LIBERAL: u8 = 0x08;
/// TCP flags that depend on the sequence numbers that the kernel has seen.
const OF_SEQUENCE_NUMBERS: u8 = 0x10 | 0x20;

/// The direction of a tuple.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Original,
    Reply,
}

/// The index into [`ICMP_ID`] and [`ECHO`], if the protocol is ICMP or ICMPv6.
fn icmp(protocol: u8) -> Option<usize> {
    [1, 58].iter().position(|number| *number == protocol)
}

/// Reads an entry. Returns `None` for those that cannot be copied: of ICMP other than echo, or with
/// a zone for one direction.
pub(super) fn decode(attributes: &[Attribute]) -> Option<(FlowKey, FlowState)> {
    let mut original = None;
    let mut reply = None;
    let mut zone = 0;
    let mut status = Status::empty();
    let mut protocol = ProtocolState::Unknown;
    let mut mark = 0;
    let mut timeout = 0;
    for attribute in attributes {
        match attribute {
            Attribute::CtaTupleOrig(parts) => original = decode_tuple(parts, Direction::Original),
            Attribute::CtaTupleReply(parts) => reply = decode_tuple(parts, Direction::Reply),
            Attribute::CtaProtoInfo(all) => {
                protocol = all.iter().find_map(decode_state).unwrap_or(protocol)
            }
            Attribute::CtaStatus(bits) => status = *bits,
            Attribute::CtaTimeout(seconds) => timeout = *seconds,
            Attribute::CtaMark(value) => mark = *value,
            Attribute::Other(other) if other.kind() == ZONE => {
                zone = u16::from_be_bytes(fixed(other)?)
            }
            _ => {}
        }
    }
    let (original, number) = original?;
    let key = FlowKey {
        original,
        protocol: number,
        zone,
    };
    let state = FlowState {
        reply: reply?.0,
        protocol,
        is_answered: status.contains(Status::SeenReply),
        is_assured: status.contains(Status::Assured),
        mark,
        timeout,
    };
    Some((key, state))
}

/// Reads the counters of both directions, if the kernel has sent them.
pub(super) fn decode_counts(attributes: &[Attribute]) -> [Option<FlowCount>; 2] {
    COUNTERS.map(|kind| {
        let counters = attributes.iter().find_map(|attribute| match attribute {
            Attribute::Other(other) if other.kind() & TYPE_BITS == kind => Some(other),
            _ => None,
        })?;
        let mut bytes = vec![0; counters.value_len()];
        counters.emit_value(&mut bytes);
        let field = |kind: u16| {
            let mut fields = NlasIterator::new(&bytes[..]).flatten();
            let found = fields.find(|field| field.kind() == kind)?;
            Some(u64::from_be_bytes(found.value().try_into().ok()?))
        };
        Some(FlowCount {
            packets: field(1)?,
            bytes: field(2)?,
        })
    })
}

fn decode_tuple(parts: &[Tuple], direction: Direction) -> Option<(FlowTuple, u8)> {
    let mut source = None;
    let mut destination = None;
    let mut transport = None;
    for part in parts {
        match part {
            Tuple::Ip(addresses) => {
                for address in addresses {
                    match address {
                        IPTuple::SourceAddress(address) => source = Some(*address),
                        IPTuple::DestinationAddress(address) => destination = Some(*address),
                        _ => {}
                    }
                }
            }
            Tuple::Proto(fields) => transport = decode_ports(fields, direction),
            _ => return None,
        }
    }
    let (protocol, ports) = transport?;
    let tuple = FlowTuple {
        source: (source?, ports[0]),
        destination: (destination?, ports[1]),
    };
    Some((tuple, protocol))
}

/// Returns the protocol, with the source and the destination port.
fn decode_ports(fields: &[ProtoTuple], direction: Direction) -> Option<(u8, [u16; 2])> {
    let mut protocol = None;
    let mut ports = [0; 2];
    for field in fields {
        match field {
            ProtoTuple::Protocol(number) => protocol = Some(u8::from(*number)),
            ProtoTuple::SourcePort(port) => ports[0] = *port,
            ProtoTuple::DestinationPort(port) => ports[1] = *port,
            ProtoTuple::Other(other) => {
                let version = icmp(protocol?)?;
                let expected = [ECHO[version][direction as usize], 0];
                match other.kind().checked_sub(ICMP_ID[version])? {
                    0 => ports[direction as usize] = u16::from_be_bytes(fixed(other)?),
                    n if fixed(other)? == [*expected.get(usize::from(n) - 1)?] => {}
                    _ => return None,
                }
            }
            _ => {}
        }
    }
    Some((protocol?, ports))
}

fn decode_state(info: &ProtoInfo) -> Option<ProtocolState> {
    match info {
        ProtoInfo::TCP(fields) => fields.iter().find_map(|field| match field {
            ProtoInfoTCP::State(state) => Some(ProtocolState::Tcp(*state)),
            _ => None,
        }),
        ProtoInfo::Other(other) if other.kind() == SCTP_INFO => {
            let mut bytes = vec![0; other.value_len()];
            other.emit_value(&mut bytes);
            let field = |kind| {
                NlasIterator::new(&bytes[..])
                    .flatten()
                    .find(|f| f.kind() == kind)
            };
            let tag = |kind| Some(u32::from_be_bytes(field(kind)?.value().try_into().ok()?));
            Some(ProtocolState::Sctp(
                *field(1)?.value().first()?,
                [tag(2)?, tag(3)?],
            ))
        }
        _ => None,
    }
}

/// The value of an attribute, if it has this length.
fn fixed<const N: usize>(attribute: &DefaultNla) -> Option<[u8; N]> {
    let mut value = [0; N];
    (attribute.value_len() == N).then(|| attribute.emit_value(&mut value))?;
    Some(value)
}

/// The attributes that name an entry by its first packet.
pub(super) fn by_original(key: &FlowKey) -> Vec<Attribute> {
    let tuple = encode_tuple(key.original, key.protocol, Direction::Original);
    in_zone(key, Attribute::CtaTupleOrig(tuple))
}

/// The attributes that name an entry by its answers.
pub(super) fn by_reply(key: &FlowKey, state: &FlowState) -> Vec<Attribute> {
    let tuple = encode_tuple(state.reply, key.protocol, Direction::Reply);
    in_zone(key, Attribute::CtaTupleReply(tuple))
}

fn in_zone(key: &FlowKey, tuple: Attribute) -> Vec<Attribute> {
    // A kernel without zones refuses the attribute.
    let zone = (key.zone != 0).then(|| Attribute::Other(raw(ZONE, key.zone.to_be_bytes())));
    let mut attributes = Vec::with_capacity(8);
    attributes.extend([tuple].into_iter().chain(zone));
    attributes
}

/// The attributes that create an entry.
///
/// A translated reply tuple alone would be listed as translated, but no packet would be. So the
/// tuple is given as it would be without translation, and the kernel is asked to translate.
pub(super) fn creation(key: &FlowKey, state: &FlowState, timeout: u32) -> Vec<Attribute> {
    let plain = key.original.reversed();
    let mut attributes = by_original(key);
    // The kernel has set this flag before it reads the others, and refuses to change it.
    let mut status = Status::Confirmed;
    status.set(Status::SeenReply, state.is_answered);
    status.set(Status::Assured, state.is_assured);
    attributes.extend([
        Attribute::CtaTupleReply(encode_tuple(plain, key.protocol, Direction::Reply)),
        Attribute::CtaStatus(status),
        Attribute::CtaTimeout(timeout),
    ]);
    attributes.extend((state.mark != 0).then_some(Attribute::CtaMark(state.mark)));
    if state.reply.destination != plain.destination {
        attributes.push(translation(NAT_SOURCE, state.reply.destination));
    }
    if state.reply.source != plain.source {
        attributes.push(translation(NAT_DESTINATION, state.reply.source));
    }
    let info = match state.protocol {
        ProtocolState::Unknown => None,
        ProtocolState::Tcp(state) => Some(liberal(Some(state))),
        ProtocolState::Sctp(state, tags) => {
            let tags = tags.map(u32::to_be_bytes);
            let fields = [raw(1, [state]), raw(2, tags[0]), raw(3, tags[1])];
            Some(ProtoInfo::Other(nested(SCTP_INFO, &fields)))
        }
    };
    attributes.extend(info.map(|info| Attribute::CtaProtoInfo(vec![info])));
    attributes
}

/// The attributes that set the timeout of an entry, and make it accept any sequence number.
pub(super) fn renewal(key: &FlowKey, state: &FlowState, timeout: u32) -> Vec<Attribute> {
    let mut attributes = by_original(key);
    attributes.push(Attribute::CtaTimeout(timeout));
    if matches!(state.protocol, ProtocolState::Tcp(_)) {
        attributes.push(Attribute::CtaProtoInfo(vec![liberal(None)]));
    }
    attributes
}

/// The state of TCP for an entry that misses packets, as one that the kernel picks up midway.
fn liberal(state: Option<u8>) -> ProtoInfo {
    let mut fields = Vec::from_iter(state.map(ProtoInfoTCP::State));
    // The library offers no other way to make this type.
    if let Ok(flags) = TCPFlags::parse(&[BE_LIBERAL, BE_LIBERAL | OF_SEQUENCE_NUMBERS]) {
        fields.push(ProtoInfoTCP::OriginalFlags(flags.clone()));
        fields.push(ProtoInfoTCP::ReplyFlags(flags));
    }
    ProtoInfo::TCP(fields)
}

fn translation(kind: u16, (address, port): (IpAddr, u16)) -> Attribute {
    let mut range = vec![match address {
        IpAddr::V4(address) => raw(NAT_ADDRESS[0], address.octets()),
        IpAddr::V6(address) => raw(NAT_ADDRESS[1], address.octets()),
    }];
    if port != 0 {
        range.push(nested(
            NAT_PORTS,
            &[raw(NAT_FIRST_PORT, port.to_be_bytes())],
        ));
    }
    Attribute::Other(nested(kind, &range))
}

fn encode_tuple(tuple: FlowTuple, protocol: u8, direction: Direction) -> Vec<Tuple> {
    let ports = [tuple.source.1, tuple.destination.1];
    let number = ProtoTuple::Protocol(protocol.into());
    let transport = match icmp(protocol) {
        None => vec![
            number,
            ProtoTuple::SourcePort(ports[0]),
            ProtoTuple::DestinationPort(ports[1]),
        ],
        Some(version) => {
            let id = ICMP_ID[version];
            let side = direction as usize;
            vec![
                number,
                ProtoTuple::Other(raw(id, ports[side].to_be_bytes())),
                ProtoTuple::Other(raw(id + 1, [ECHO[version][side]])),
                ProtoTuple::Other(raw(id + 2, [0])),
            ]
        }
    };
    let addresses = vec![
        IPTuple::SourceAddress(tuple.source.0),
        IPTuple::DestinationAddress(tuple.destination.0),
    ];
    vec![Tuple::Ip(addresses), Tuple::Proto(transport)]
}

fn raw<const N: usize>(kind: u16, value: [u8; N]) -> DefaultNla {
    DefaultNla::new(kind, value.to_vec())
}

fn nested(kind: u16, inner: &[DefaultNla]) -> DefaultNla {
    let mut value = vec![0; inner.buffer_len()];
    inner.emit(&mut value);
    DefaultNla::new(kind, value)
}
