//! Traffic selectors as the kernel can match them: prefixes, and ports with a mask.

use crate::{ChildSa, PlaneError};
use evergate_model::{
    InterfaceId, Mark,
    selector::{MOBILITY, TrafficSelector, has_message_types, has_port_numbers},
};
use ipnet::{IpNet, Ipv4Subnets, Ipv6Subnets};
use netlink_packet_xfrm as xfrm;
use std::net::IpAddr;

evergate_catalog::limits! {
    /// Kernel policies per Child SA and direction. Peers propose the selectors, and each policy
    /// uses kernel memory.
    pub(super) const MAX_FLOWS: usize = 256;
}

/// The traffic that one policy matches, in either direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct PolicyFlow {
    pub(super) local: IpNet,
    pub(super) remote: IpNet,
    /// 0 is any.
    pub(super) protocol: u8,
    /// The local port, or the message type.
    pub(super) local_port: MaskedPort,
    /// The remote port, or the ICMP code.
    pub(super) remote_port: MaskedPort,
    /// The mark that packets must carry.
    pub(super) mark: Mark,
    /// The tunnel interface; `None` for the plane's own device.
    pub(super) interface: Option<InterfaceId>,
}

/// A Child SA's outbound and inbound flows, which differ in marks and message types.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ChildFlows {
    pub(super) sent: Vec<PolicyFlow>,
    pub(super) received: Vec<PolicyFlow>,
}

impl ChildFlows {
    pub(super) fn of(sa: &ChildSa) -> Result<Self, PlaneError> {
        let marked = |direction, mark| -> Result<Vec<PolicyFlow>, PlaneError> {
            let mut all = flows(&sa.local_ts, &sa.remote_ts, direction)?;
            for flow in &mut all {
                (flow.mark, flow.interface) = (mark, sa.interface);
            }
            Ok(all)
        };
        Ok(Self {
            sent: marked(PolicyDirection::Out, sa.marks.mark_out)?,
            received: marked(PolicyDirection::In, sa.marks.mark_in)?,
        })
    }
}

/// Ports that are equal under a mask.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct MaskedPort {
    value: u16,
    mask: u16,
}

impl MaskedPort {
    pub(super) const ANY: Self = Self { value: 0, mask: 0 };

    /// A field of one byte, which the kernel widens to a port.
    fn byte(value: u8, mask: u8) -> Self {
        match mask {
            0 => Self::ANY,
            _ => Self {
                value: value.into(),
                mask: u16::from_be_bytes([u8::MAX, mask]),
            },
        }
    }
}

/// The direction of a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum PolicyDirection {
    Out,
    /// To this host.
    In,
    /// Forwarded to hosts behind this one.
    Forward,
}

impl PolicyDirection {
    pub(super) fn number(self) -> u8 {
        match self {
            Self::Out => xfrm::XFRM_POLICY_OUT,
            Self::In => xfrm::XFRM_POLICY_IN,
            Self::Forward => xfrm::XFRM_POLICY_FWD,
        }
    }
}

impl PolicyFlow {
    /// The flow that matches a whole address family.
    pub(super) fn everything(ipv4: bool) -> Self {
        let any = match ipv4 {
            true => IpNet::V4(ipnet::Ipv4Net::default()),
            false => IpNet::V6(ipnet::Ipv6Net::default()),
        };
        Self {
            local: any,
            remote: any,
            protocol: 0,
            local_port: MaskedPort::ANY,
            remote_port: MaskedPort::ANY,
            mark: Mark::default(),
            interface: None,
        }
    }

    /// Returns the policy priority. Narrower flows get lower values and so take precedence; a mark
    /// weighs least.
    pub(super) fn priority(&self) -> u32 {
        let lens = u32::from(self.local.prefix_len()) + u32::from(self.remote.prefix_len());
        let ports = self.local_port.mask.count_ones() + self.remote_port.mask.count_ones();
        let protocol = u32::from(self.protocol != 0);
        let marked = u32::from(!self.mark.is_none());
        LOWEST_PRIORITY - 1 - (lens * 132 + protocol * 66 + ports * 2 + marked)
    }

    pub(super) fn selector(&self, direction: PolicyDirection) -> xfrm::Selector {
        let (source, destination) = match direction {
            PolicyDirection::Out => (self.local, self.remote),
            PolicyDirection::In | PolicyDirection::Forward => (self.remote, self.local),
        };
        // Type and code keep this order in both directions.
        let (source_port, destination_port) = match direction {
            _ if has_message_types(self.protocol) => (self.local_port, self.remote_port),
            PolicyDirection::Out => (self.local_port, self.remote_port),
            PolicyDirection::In | PolicyDirection::Forward => (self.remote_port, self.local_port),
        };
        xfrm::Selector {
            saddr: xfrm::Address::from_ip(&source.network()),
            daddr: xfrm::Address::from_ip(&destination.network()),
            prefixlen_s: source.prefix_len(),
            prefixlen_d: destination.prefix_len(),
            sport: source_port.value,
            sport_mask: source_port.mask,
            dport: destination_port.value,
            dport_mask: destination_port.mask,
            family: family(source.addr()),
            proto: self.protocol,
            ..xfrm::Selector::default()
        }
    }
}

/// A priority that ranks after every flow, for traffic without a Child SA.
pub(super) const LOWEST_PRIORITY: u32 = 1 << 16;

/// The kernel's number of an address family.
pub(super) fn family(address: IpAddr) -> u16 {
    match address {
        IpAddr::V4(_) => xfrm::AF_INET,
        IpAddr::V6(_) => xfrm::AF_INET6,
    }
}

/// Converts an address from the kernel's format.
pub(super) fn address(address: &xfrm::Address, family: u16) -> IpAddr {
    match family {
        xfrm::AF_INET => address.to_ipv4().into(),
        _ => address.to_ipv6().into(),
    }
}

/// Returns the flows for every combination of a local and a remote selector.
fn flows(
    local: &[TrafficSelector],
    remote: &[TrafficSelector],
    direction: PolicyDirection,
) -> Result<Vec<PolicyFlow>, PlaneError> {
    let mut all = Vec::new();
    for ours in local {
        for theirs in remote {
            pair(ours, theirs, direction, &mut all)?;
        }
    }
    all.sort_unstable();
    all.dedup();
    Ok(all)
}

fn pair(
    ours: &TrafficSelector,
    theirs: &TrafficSelector,
    direction: PolicyDirection,
    all: &mut Vec<PolicyFlow>,
) -> Result<(), PlaneError> {
    let protocol = match (ours.protocol, theirs.protocol) {
        (a, b) if a == b => a,
        (0, b) => b,
        (a, 0) => a,
        // No packet matches both protocols.
        _ => return Ok(()),
    };
    if ours.start.is_ipv4() != theirs.start.is_ipv4() {
        return Ok(());
    }
    let ports = match has_message_types(protocol) {
        true if direction == PolicyDirection::Out => types(protocol, ours, theirs)?,
        true => types(protocol, theirs, ours)?,
        false => {
            let theirs = ports(theirs)?;
            let both = ports(ours)?.into_iter();
            both.flat_map(|o| theirs.iter().map(move |t| (o, *t)).collect::<Vec<_>>())
                .collect()
        }
    };
    if ports.is_empty() {
        return Ok(());
    }
    for local in networks(ours) {
        for remote in networks(theirs) {
            for &(local_port, remote_port) in &ports {
                if all.len() >= MAX_FLOWS {
                    return Err(PlaneError::Limit("policies of a Child SA"));
                }
                all.push(PolicyFlow {
                    local,
                    remote,
                    protocol,
                    local_port,
                    remote_port,
                    mark: Mark::default(),
                    interface: None,
                });
            }
        }
    }
    Ok(())
}

/// Splits an address range into prefixes, stopping just past the limit.
fn networks(selector: &TrafficSelector) -> Vec<IpNet> {
    match (selector.start, selector.end) {
        (IpAddr::V4(start), IpAddr::V4(end)) => Ipv4Subnets::new(start, end, 0)
            .map(IpNet::from)
            .take(MAX_FLOWS + 1)
            .collect(),
        (IpAddr::V6(start), IpAddr::V6(end)) => Ipv6Subnets::new(start, end, 0)
            .map(IpNet::from)
            .take(MAX_FLOWS + 1)
            .collect(),
        _ => Vec::new(),
    }
}

/// A range of ports, as ports with masks.
fn ports(selector: &TrafficSelector) -> Result<Vec<MaskedPort>, PlaneError> {
    let start = selector.start_port;
    let end = selector.end_port;
    match selector.protocol {
        _ if start <= end => Ok(blocks(start, end)),
        // All packets of a protocol without ports are opaque (RFC 4301 §4.4.1.3).
        protocol if protocol != 0 && !has_port_numbers(protocol) => Ok(vec![MaskedPort::ANY]),
        _ => Err(OPAQUE),
    }
}

/// The aligned blocks that make up a range of numbers.
fn blocks(start: u16, end: u16) -> Vec<MaskedPort> {
    let mut next = u32::from(start);
    let end = u32::from(end);
    let mut all = Vec::new();
    while next <= end {
        let aligned = if next == 0 { 16 } else { next.trailing_zeros() };
        let fits = (end - next + 1).ilog2();
        let size = 1_u32 << aligned.min(fits);
        all.push(MaskedPort {
            value: u16::try_from(next).unwrap_or(u16::MAX),
            mask: u16::try_from(u32::from(u16::MAX) + 1 - size).unwrap_or(0),
        });
        next += size;
    }
    all
}

/// The error for opaque port selectors, which the kernel cannot match.
const OPAQUE: PlaneError =
    PlaneError::Unsupported("the kernel has no policies for packets without visible ports");

/// The error for types of the Mobility Header, which not every kernel supports.
const MOBILITY_TYPES: PlaneError =
    PlaneError::Unsupported("the kernel cannot select by the type of a Mobility Header");

/// The message types and codes that may go from one side to the other (RFC 4301 §4.4.1.3).
fn types(
    protocol: u8,
    from: &TrafficSelector,
    to: &TrafficSelector,
) -> Result<Vec<(MaskedPort, MaskedPort)>, PlaneError> {
    let Some((first, last)) = from.types_sent_to(to) else {
        return Ok(Vec::new());
    };
    if protocol == MOBILITY && (first, last) != (0, u16::MAX) {
        return Err(MOBILITY_TYPES);
    }
    let split = |block: MaskedPort| {
        let [kind, code] = block.value.to_be_bytes();
        let [of_kind, of_code] = block.mask.to_be_bytes();
        (
            MaskedPort::byte(kind, of_kind),
            MaskedPort::byte(code, of_code),
        )
    };
    Ok(blocks(first, last).into_iter().map(split).collect())
}

#[cfg(test)]
#[path = "tests/flows.rs"]
mod tests;
