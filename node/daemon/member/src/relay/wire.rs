//! The messages of a relay stream.

use crate::{
    cluster::message::{decode, encode},
    error::CoordinationError,
};
use bytes::Bytes;
use evergate_dataplane::{DatagramKind, HeldPacket, OuterDatagram, PlaneEvent};
use evergate_model::{GatewayId, InterfaceId, Lane, TcpEnd};
use serde::{Deserialize, Serialize, Serializer};
use std::net::{IpAddr, SocketAddr};

/// Identifies the gateway and epoch of relayed packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayHeader {
    pub(super) gateway: GatewayId,
    /// The epoch in which the sender takes the receiver for the owner.
    pub(super) epoch: u32,
}

impl RelayHeader {
    /// The header of a stream of replies. No gateway has an owner in epoch 0.
    pub(super) const REPLIES: Self = Self {
        gateway: GatewayId(0),
        epoch: 0,
    };

    /// Encodes the header.
    pub fn write(self) -> Result<Bytes, CoordinationError> {
        encode(&self)
    }

    /// Decodes a header.
    pub fn read(bytes: &[u8]) -> Result<Self, CoordinationError> {
        decode(bytes)
    }
}

/// The wire format of a relayed packet.
#[derive(Serialize, Deserialize)]
enum Wire<'a> {
    #[serde(borrow)]
    Clear(Raw<'a>),
    #[serde(borrow)]
    Outer(WireDatagram<'a>),
    InLane(Lane, #[serde(borrow)] Raw<'a>),
    /// The moves of SAs that the sender has applied, if any.
    After(u64),
    #[serde(borrow)]
    Reply(WireDatagram<'a>),
    Trigger {
        src: IpAddr,
        dst: IpAddr,
        protocol: u8,
        ports: Option<(u16, u16)>,
        interface: Option<InterfaceId>,
    },
    TooBig(IpAddr, #[serde(borrow)] Raw<'a>),
}

#[derive(Serialize, Deserialize)]
struct WireDatagram<'a> {
    kind: WireDatagramKind,
    local: SocketAddr,
    remote: SocketAddr,
    traffic_class: u8,
    #[serde(borrow)]
    bytes: Raw<'a>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum WireDatagramKind {
    Ike,
    EspInUdp,
    Esp,
    IkeInTcp(TcpEnd),
    EspInTcp(TcpEnd),
    Wesp,
}

/// Bytes that are serialized as one block.
#[derive(Deserialize)]
struct Raw<'a>(&'a [u8]);

impl Serialize for Raw<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

impl<'a> From<&'a OuterDatagram> for WireDatagram<'a> {
    fn from(datagram: &'a OuterDatagram) -> Self {
        Self {
            kind: match datagram.kind {
                DatagramKind::Ike => WireDatagramKind::Ike,
                DatagramKind::EspInUdp => WireDatagramKind::EspInUdp,
                DatagramKind::Esp => WireDatagramKind::Esp,
                DatagramKind::Wesp => WireDatagramKind::Wesp,
                DatagramKind::IkeInTcp(end) => WireDatagramKind::IkeInTcp(end),
                DatagramKind::EspInTcp(end) => WireDatagramKind::EspInTcp(end),
            },
            local: datagram.local,
            remote: datagram.remote,
            traffic_class: datagram.traffic_class,
            bytes: Raw(&datagram.bytes),
        }
    }
}

impl From<WireDatagram<'_>> for OuterDatagram {
    fn from(datagram: WireDatagram<'_>) -> Self {
        Self {
            kind: match datagram.kind {
                WireDatagramKind::Ike => DatagramKind::Ike,
                WireDatagramKind::EspInUdp => DatagramKind::EspInUdp,
                WireDatagramKind::Esp => DatagramKind::Esp,
                WireDatagramKind::Wesp => DatagramKind::Wesp,
                WireDatagramKind::IkeInTcp(end) => DatagramKind::IkeInTcp(end),
                WireDatagramKind::EspInTcp(end) => DatagramKind::EspInTcp(end),
            },
            local: datagram.local,
            remote: datagram.remote,
            traffic_class: datagram.traffic_class,
            bytes: datagram.bytes.0.to_vec(),
            via: None,
        }
    }
}

impl<'a> Wire<'a> {
    fn of(packet: &'a HeldPacket) -> Option<Self> {
        Some(match packet {
            HeldPacket::Clear(bytes) => Self::Clear(Raw(bytes)),
            HeldPacket::InLane(lane, bytes) => Self::InLane(*lane, Raw(bytes)),
            HeldPacket::Outer(datagram) => Self::Outer(datagram.into()),
            HeldPacket::Reply(datagram) => Self::Reply(datagram.into()),
            HeldPacket::Event(event) => match **event {
                PlaneEvent::NoChild {
                    src,
                    dst,
                    protocol,
                    ports,
                    interface,
                } => Self::Trigger {
                    src,
                    dst,
                    protocol,
                    ports,
                    interface,
                },
                PlaneEvent::TooBig { local, ref message } => Self::TooBig(local, Raw(message)),
                _ => return None,
            },
        })
    }

    fn into_packet(self) -> Option<HeldPacket> {
        Some(match self {
            Self::Clear(Raw(bytes)) => HeldPacket::Clear(bytes.to_vec()),
            Self::InLane(lane, Raw(bytes)) => HeldPacket::InLane(lane, bytes.to_vec()),
            Self::Outer(datagram) => HeldPacket::Outer(datagram.into()),
            Self::Reply(datagram) => HeldPacket::Reply(datagram.into()),
            Self::Trigger {
                src,
                dst,
                protocol,
                ports,
                interface,
            } => HeldPacket::Event(Box::new(PlaneEvent::NoChild {
                src,
                dst,
                protocol,
                ports,
                interface,
            })),
            Self::TooBig(local, Raw(message)) => {
                let message = message.to_vec();
                HeldPacket::Event(Box::new(PlaneEvent::TooBig { local, message }))
            }
            Self::After(_) => return None,
        })
    }
}

/// Encodes packets whose sender has applied this many moves of SAs.
pub fn write(moves: u64, packets: &[HeldPacket]) -> Result<Bytes, CoordinationError> {
    let after = (moves > 0).then_some(Wire::After(moves));
    let all = after.into_iter().chain(packets.iter().filter_map(Wire::of));
    encode(&all.collect::<Vec<_>>())
}

/// Decodes what [`write()`] has encoded.
pub fn read(bytes: &[u8]) -> Result<(u64, Vec<HeldPacket>), CoordinationError> {
    let all: Vec<Wire<'_>> = decode(bytes)?;
    let moves = match all.first() {
        Some(Wire::After(moves)) => *moves,
        _ => 0,
    };
    Ok((
        moves,
        all.into_iter().filter_map(Wire::into_packet).collect(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_testkit::frozen::{Sample, check_samples};

    /// One packet of each kind.
    fn packets() -> Vec<HeldPacket> {
        let datagram = |kind| {
            HeldPacket::Outer(OuterDatagram {
                kind,
                local: "192.0.2.2:4500".parse().unwrap(),
                remote: "[2001:db8::1]:0".parse().unwrap(),
                traffic_class: 0xb9,
                bytes: (0..=255).collect(),
                via: None,
            })
        };
        vec![
            HeldPacket::Clear(vec![0x45; 1400]),
            datagram(DatagramKind::Ike),
            datagram(DatagramKind::EspInUdp),
            datagram(DatagramKind::Esp),
            datagram(DatagramKind::Wesp),
            datagram(DatagramKind::IkeInTcp(TcpEnd::Originator)),
            datagram(DatagramKind::EspInTcp(TcpEnd::Responder)),
            HeldPacket::Clear(Vec::new()),
            HeldPacket::InLane(Lane::unmarked(Some(InterfaceId::of("a"))), vec![1]),
        ]
    }

    /// One packet of each further kind.
    fn later_packets() -> Vec<HeldPacket> {
        let local: SocketAddr = "192.0.2.2:4500".parse().unwrap();
        let remote: SocketAddr = "192.0.2.1:9".parse().unwrap();
        let reply = OuterDatagram::esp(evergate_model::Endpoints::udp(local, remote), vec![5]);
        let trigger = PlaneEvent::NoChild {
            src: local.ip(),
            dst: remote.ip(),
            protocol: 17,
            ports: Some((1, 2)),
            interface: None,
        };
        let too_big = PlaneEvent::TooBig {
            local: local.ip(),
            message: vec![3, 4],
        };
        vec![
            HeldPacket::Reply(reply),
            HeldPacket::Event(Box::new(trigger)),
            HeldPacket::Event(Box::new(too_big)),
        ]
    }

    #[test]
    fn frozen_samples_are_compatible() {
        let head = RelayHeader {
            gateway: GatewayId(5),
            epoch: 6,
        };
        let later = write(7, &later_packets()).unwrap().to_vec();
        let samples: [Sample; 3] = [
            ("header", encode(&head).unwrap().to_vec(), |bytes| {
                decode::<RelayHeader>(bytes).is_ok()
            }),
            ("packets", write(0, &packets()).unwrap().to_vec(), |bytes| {
                read(bytes).is_ok_and(|read| read == (0, packets()))
            }),
            ("packets-2", later, |bytes| {
                read(bytes).is_ok_and(|read| read == (7, later_packets()))
            }),
        ];
        check_samples("relay", &samples).unwrap();
    }

    #[test]
    fn packets_are_read_as_they_were_written() {
        let packets = (7, [packets(), later_packets()].concat());
        let bytes = write(packets.0, &packets.1).unwrap();
        assert_eq!(read(&bytes).unwrap(), packets);
        for len in 0..bytes.len() {
            assert!(read(&bytes[..len]).is_err(), "{len}");
        }
        assert_eq!(read(&[&bytes[..], &[1, 7]].concat()).unwrap(), packets);
    }
}
