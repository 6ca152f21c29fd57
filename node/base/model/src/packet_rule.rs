//! Rules on the five fields of a packet (RFC 4301 §4.4.1), in the form that firewalls can test:
//! networks in place of ranges, and one protocol for both sides.

use crate::selector::{TrafficSelector, has_message_types, has_port_numbers};
use ipnet::IpNet;
use std::collections::BTreeSet;

/// The first and the last of a range of ports, or of message types with their codes. The range is
/// empty if the first is the greater.
pub type Ports = (u16, u16);

/// Every port, whether the packet shows it or not.
pub const ANY_PORT: Ports = (0, u16::MAX);
const NO_PORT: Ports = (u16::MAX, 0);

/// What a rule does with its packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// They follow the host's routes, whatever protects their addresses.
    Pass,
    /// They use a tunnel, or are dropped. Other packets of the remote network are not concerned.
    Protect,
}

/// The addresses on our side of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Local {
    /// A network.
    Network(IpNet),
    /// All addresses of this host and of the virtual gateways.
    Host,
}

/// The protocol and the ports of a rule. For a protocol with message types, each side has those
/// that it sends (RFC 4301 §4.4.1.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Service {
    /// The IP protocol; 0 is any.
    pub protocol: u8,
    /// The ports on our side.
    pub local: Ports,
    /// The ports on the other side.
    pub remote: Ports,
}

impl Service {
    /// All packets.
    pub const ANY: Self = Self {
        protocol: 0,
        local: ANY_PORT,
        remote: ANY_PORT,
    };

    /// Whether only some ports or types are meant, which later fragments do not show.
    pub fn has_ports(self) -> bool {
        [self.local, self.remote] != [ANY_PORT; 2]
    }

    /// What a pair of selectors has in common. Ports without a protocol are those of each protocol
    /// that has ports.
    fn between(local: &TrafficSelector, remote: &TrafficSelector) -> Vec<Self> {
        let with_ports = |protocol| Self {
            protocol,
            local: (local.start_port, local.end_port),
            remote: (remote.start_port, remote.end_port),
        };
        let protocol = match (local.protocol, remote.protocol) {
            (0, one) | (one, 0) => one,
            (one, other) if one == other => one,
            _ => return Vec::new(),
        };
        match protocol {
            0 if with_ports(0).has_ports() => {
                let all = (1..=u8::MAX).filter(|protocol| has_port_numbers(*protocol));
                all.map(with_ports).collect()
            }
            _ if has_message_types(protocol) => vec![Self {
                protocol,
                local: local.types_sent_to(remote).unwrap_or(NO_PORT),
                remote: remote.types_sent_to(local).unwrap_or(NO_PORT),
            }],
            _ if has_port_numbers(protocol) => vec![with_ports(protocol)],
            _ => vec![Self {
                protocol,
                ..Self::ANY
            }],
        }
    }

    fn contains(self, other: Self) -> bool {
        let has = |wide: Ports, narrow: Ports| {
            narrow == NO_PORT || (wide.0 <= narrow.0 && narrow.1 <= wide.1)
        };
        [0, other.protocol].contains(&self.protocol)
            && has(self.local, other.local)
            && has(self.remote, other.remote)
    }
}

/// A rule for the packets between two networks of one family, in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PacketRule {
    /// The network on the other side.
    pub remote: IpNet,
    /// The addresses on our side.
    pub local: Local,
    /// The protocol and the ports.
    pub service: Service,
    /// What happens to the packets.
    pub action: Action,
}

impl PacketRule {
    /// The rules for the packets between two selectors. There are none if no packet fits both.
    pub fn between(action: Action, local: &TrafficSelector, remote: &TrafficSelector) -> Vec<Self> {
        let mut all = Vec::new();
        if local.start.is_ipv4() != remote.start.is_ipv4() {
            return all;
        }
        let remote_networks = remote.networks();
        for service in Service::between(local, remote) {
            for local in local.networks() {
                all.extend(remote_networks.iter().map(|&remote| Self {
                    remote,
                    local: Local::Network(local),
                    service,
                    action,
                }));
            }
        }
        all
    }

    /// Whether all packets of another rule are ours too. A single address counts as the host's.
    pub fn contains(&self, other: &Self) -> bool {
        let has_local = match (self.local, other.local) {
            (Local::Network(wide), Local::Network(narrow)) => wide.contains(&narrow),
            (Local::Host, Local::Network(net)) => net.prefix_len() == net.max_prefix_len(),
            (own, Local::Host) => own == Local::Host,
        };
        has_local && self.remote.contains(&other.remote) && self.service.contains(other.service)
    }
}

/// Our side of all tunnels together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalSide {
    /// What packets from a protected prefix may reach only through a tunnel.
    pub destinations: BTreeSet<Local>,
    /// The networks of ours that are exceptions from a remote network. They are genuine only on
    /// their own link.
    pub exceptions: BTreeSet<IpNet>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::selector::SelectorTemplate;

    fn rules(local: &str, remote: &str) -> Vec<PacketRule> {
        let [local, remote] = [local, remote].map(|text| match text.parse().unwrap() {
            SelectorTemplate::Fixed(selector) => selector,
            SelectorTemplate::Dynamic { .. } => panic!("{text}"),
        });
        PacketRule::between(Action::Protect, &local, &remote)
    }

    #[test]
    fn a_pair_of_selectors_has_rules_for_what_fits_both() {
        assert_eq!(rules("10.0.0.1-10.0.0.3", "10.1.0.0/23[tcp]").len(), 2);
        assert_eq!(rules("10.0.0.1[udp]", "10.1.0.1[tcp]"), []);
        assert_eq!(rules("10.0.0.1", "fd00::1"), []);
        let of_any_protocol = rules("10.0.0.1", "10.1.0.1[/53]");
        let protocols = of_any_protocol.iter().map(|rule| rule.service.protocol);
        assert_eq!(Vec::from_iter(protocols), [6, 17, 33, 132, 136]);
    }

    #[test]
    fn each_side_has_the_types_that_it_sends() {
        let service = rules("10.0.0.1[icmp/8]", "10.1.0.1[icmp/opaque]")[0].service;
        assert_eq!((service.local.0 >> 8, service.remote), (8, NO_PORT));
    }

    #[test]
    fn a_rule_contains_those_that_are_narrower_in_every_field() {
        let wide = rules("10.0.0.0/24", "10.1.0.0/24[tcp/1-99]")[0];
        let has = |local, remote| wide.contains(&rules(local, remote)[0]);
        assert!(has("10.0.0.1[tcp/7]", "10.1.0.1[tcp/22]"));
        assert!(!has("10.0.1.1", "10.1.0.1[tcp/22]"));
        assert!(!has("10.0.0.1", "10.1.1.1[tcp/22]"));
        assert!(!has("10.0.0.1", "10.1.0.1[udp/22]"));
        assert!(!has("10.0.0.1", "10.1.0.1[tcp]"));
    }
}
