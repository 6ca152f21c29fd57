//! The packet that a question is about.

use evergate_api::AdminError;
use evergate_model::{
    rights::{Payload, Rights, TCP_HEADER_LEN, UDP, Way},
    selector::{ICMP, ICMPV6, SelectorTemplate, TrafficSelector, has_port_numbers},
};
use evergate_proto::admin::ExplainAccessRequest;
use std::net::IpAddr;

/// The far end of the packet that opens a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) address: IpAddr,
    protocol: u8,
    /// For ICMP, the type and the code.
    port: Option<u16>,
    way: Way,
}

impl Destination {
    pub(super) fn of(request: &ExplainAccessRequest) -> Result<Self, AdminError> {
        let address = request.address.parse::<IpAddr>();
        let address = address.map_err(|error| AdminError::field("address", error))?;
        let port = request.port.map(u16::try_from).transpose();
        let port = port.map_err(|_| AdminError::field("port", "a port is at most 65535"))?;
        let name = match request.protocol.as_str() {
            "" if port.is_some() => "tcp",
            "" | "icmp" if address.is_ipv6() => "58",
            "" => "icmp",
            name => name,
        };
        let protocol = match format!("[{name}]").parse::<SelectorTemplate>() {
            Ok(SelectorTemplate::Dynamic { protocol, .. }) if !name.contains('/') => protocol,
            _ => return Err(AdminError::field("protocol", "not an IP protocol")),
        };
        let port = match (protocol, port) {
            // An echo request.
            (ICMP, None) => Some(8 << 8),
            (ICMPV6, None) => Some(128 << 8),
            (_, None) if has_port_numbers(protocol) => {
                return Err(AdminError::field("port", "this protocol needs a port"));
            }
            (_, Some(_)) if !has_port_numbers(protocol) => {
                return Err(AdminError::field("port", "this protocol has no ports"));
            }
            _ => port,
        };
        Ok(Self {
            address,
            protocol,
            port,
            way: if request.inbound {
                Way::ToClient
            } else {
                Way::FromClient
            },
        })
    }

    /// Whether the source port matters too, which a question does not name.
    pub(super) fn is_inbound_udp(self) -> bool {
        (self.way, self.protocol) == (Way::ToClient, UDP)
    }

    /// Asks the code that decides about packets.
    pub(super) fn passes(self, rights: &Rights) -> bool {
        const SYN: u8 = 0x02;
        let port = self.port.unwrap_or(0).to_be_bytes();
        let mut header = [0; TCP_HEADER_LEN];
        match has_port_numbers(self.protocol) {
            true => header[2..4].copy_from_slice(&port),
            false => header[..2].copy_from_slice(&port),
        }
        header[13] = SYN;
        rights.allow(
            self.way,
            self.address,
            self.protocol,
            Payload::Start(&header),
        )
    }

    /// Whether local traffic selectors carry the packet.
    pub(super) fn is_in(self, selectors: &[TrafficSelector]) -> bool {
        if self.way == Way::ToClient {
            return selectors.iter().any(|s| s.range().contains(&self.address));
        }
        let port = |s: &TrafficSelector| {
            // A selector for any protocol names ports, and no types.
            self.port
                .filter(|_| s.protocol != 0 || has_port_numbers(self.protocol))
        };
        selectors
            .iter()
            .any(|s| s.matches(self.address, self.protocol, port(s)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to(address: &str, protocol: &str, port: Option<u32>) -> Option<(u8, Option<u16>)> {
        let request = ExplainAccessRequest {
            user: "alice".into(),
            address: address.into(),
            protocol: protocol.into(),
            port,
            ..ExplainAccessRequest::default()
        };
        let to = Destination::of(&request).ok()?;
        Some((to.protocol, to.port))
    }

    #[test]
    fn the_protocol_defaults_to_tcp_with_a_port_and_to_ping_without() {
        assert_eq!(to("10.0.0.1", "", Some(443)), Some((6, Some(443))));
        assert_eq!(to("10.0.0.1", "udp", Some(53)), Some((17, Some(53))));
        assert_eq!(to("10.0.0.1", "", None), Some((ICMP, Some(0x0800))));
        assert_eq!(to("fd00::1", "", None), Some((ICMPV6, Some(0x8000))));
        assert_eq!(to("10.0.0.1", "47", None), Some((47, None)));
    }

    #[test]
    fn an_impossible_destination_is_refused() {
        assert_eq!(to("wiki", "", None), None);
        assert_eq!(to("10.0.0.1", "tcp", None), None);
        assert_eq!(to("10.0.0.1", "icmp", Some(8)), None);
        assert_eq!(to("10.0.0.1", "tcp/1", Some(1)), None);
        assert_eq!(to("10.0.0.1", "", Some(65536)), None);
    }
}
