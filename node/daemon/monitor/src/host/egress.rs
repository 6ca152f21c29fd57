//! The settings that can end a packet behind the host's last netfilter hook.

use evergate_host::rtnl::Rtnl;
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage as Message,
    link::{LinkAttribute, LinkMessage},
    neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState},
};
use std::net::IpAddr;

/// The queueing disciplines that interfaces have by default.
const USUAL_QDISCS: [&str; 5] = ["noqueue", "pfifo_fast", "fq_codel", "fq", "mq"];

/// The interface on which a packet has left, and its destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Egress {
    pub(crate) device: String,
    pub(crate) to: IpAddr,
}

impl Egress {
    /// Describes a setting that may explain why such packets do not arrive.
    pub(crate) fn suspect(&self) -> Option<String> {
        let Self { device, to } = self;
        let mut kernel = Rtnl::open().ok()?;
        let mut question = LinkMessage::default();
        question
            .attributes
            .push(LinkAttribute::IfName(device.clone()));
        let Message::NewLink(link) = kernel.get(Message::GetLink(question)).ok()?? else {
            return None;
        };
        match neighbour_state(&mut kernel, link.header.index, *to) {
            Some(NeighbourState::Permanent) => {
                Some(format!("{to} has a static neighbour entry on {device}"))
            }
            Some(NeighbourState::Failed | NeighbourState::Incomplete) => Some(format!(
                "{to} answers no ARP or neighbour discovery on {device}"
            )),
            _ => link
                .attributes
                .iter()
                .find_map(|attribute| match attribute {
                    LinkAttribute::Qdisc(kind) if !USUAL_QDISCS.contains(&kind.as_str()) => {
                        Some(format!("{device} has the queueing discipline {kind}"))
                    }
                    _ => None,
                }),
        }
    }
}

fn neighbour_state(kernel: &mut Rtnl, link: u32, address: IpAddr) -> Option<NeighbourState> {
    let (family, address) = match address {
        IpAddr::V4(ip) => (AddressFamily::Inet, NeighbourAddress::Inet(ip)),
        IpAddr::V6(ip) => (AddressFamily::Inet6, NeighbourAddress::Inet6(ip)),
    };
    let mut question = NeighbourMessage::default();
    question.header.family = family;
    question.header.ifindex = link;
    question
        .attributes
        .push(NeighbourAttribute::Destination(address));
    match kernel.get(Message::GetNeighbour(question)).ok()?? {
        Message::NewNeighbour(entry) => Some(entry.header.state),
        _ => None,
    }
}
