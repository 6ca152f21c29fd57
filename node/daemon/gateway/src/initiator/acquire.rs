//! Acquires: packets that had no Child SA and trigger the creation of one (`trap`).
//!
//! The triggering packet is dropped; its retransmissions pass once the tunnel is up.

use crate::initiator::{down::Target, siblings};
use evergate_ike::{
    policy::{ChildConfig, Connection, Policy, StartAction},
    sa::TriggerFlow,
};
use evergate_model::{
    GatewayId, InterfaceId,
    selector::{SelectorTemplate, TrafficSelector, has_port_numbers},
};
use evergate_state::State;
use evergate_sync::Mutex;
use std::{collections::HashMap, net::IpAddr};
use tokio::sync::Notify;

evergate_catalog::limits! {
    /// Packets without a Child SA remembered per child. Further packets will trigger an acquire
    /// again later.
    const MAX_FLOWS: usize = 16;
}

/// The full port range, also used for unknown ports.
const ANY: (u16, u16) = (0, u16::MAX);

/// The header fields of a triggering packet.
#[derive(Clone, Copy, Debug)]
pub struct TriggerPacket {
    /// Inner source.
    pub src: IpAddr,
    /// Inner destination.
    pub dst: IpAddr,
    /// IP protocol.
    pub protocol: u8,
    /// Source and destination port, where they are known.
    pub ports: Option<(u16, u16)>,
    /// The tunnel interface that the packet was routed into.
    pub interface: Option<InterfaceId>,
}

impl TriggerPacket {
    /// Returns the child that matches the packet, if any, and the gateway that initiates it.
    pub fn target(&self, policy: &Policy, state: &State) -> Option<(GatewayId, Target)> {
        let (connection, child) = child_for(policy, self)?;
        let target = (connection.name.clone(), child.name.clone());
        let host = connection.is_mesh(child).then_some(self.dst);
        Some((siblings::acting((policy, state), connection, host), target))
    }

    /// Returns the narrowest selectors that match this packet.
    fn flow(&self) -> TriggerFlow {
        let selector = |address: IpAddr, port: Option<u16>| {
            let (start_port, end_port) = port.map_or(ANY, |port| (port, port));
            TrafficSelector {
                protocol: self.protocol,
                start_port,
                end_port,
                start: address,
                end: address,
            }
        };
        let has_ports = has_port_numbers(self.protocol);
        let (from, to) = self.ports.filter(|_| has_ports).unzip();
        TriggerFlow {
            local: selector(self.src, from),
            remote: selector(self.dst, to),
        }
    }
}

/// Unprocessed acquires, by child. The configuration bounds their number.
#[derive(Debug, Default)]
pub(crate) struct AcquireQueue {
    flows: Mutex<HashMap<Target, Vec<TriggerFlow>>>,
    notify: Notify,
}

impl AcquireQueue {
    /// Adds a triggering packet for a child.
    pub(crate) fn put(&self, target: Target, packet: &TriggerPacket) {
        let flow = packet.flow();
        let mut all = self.flows.lock();
        let flows = all.entry(target).or_default();
        if flows.len() < MAX_FLOWS && !flows.contains(&flow) {
            flows.push(flow);
        }
        drop(all);
        self.notify.notify_one();
    }

    /// Waits for an acquire.
    pub(crate) async fn wait(&self) {
        self.notify.notified().await;
    }

    /// Takes all queued acquires.
    pub(crate) fn take(&self) -> HashMap<Target, Vec<TriggerFlow>> {
        std::mem::take(&mut *self.flows.lock())
    }
}

/// Returns the child that matches a packet. Trap children take precedence: a wider always-on child
/// may not carry the packet, because its peer is down or has narrowed it.
fn child_for<'p>(
    policy: &'p Policy,
    packet: &TriggerPacket,
) -> Option<(&'p Connection, &'p ChildConfig)> {
    let all = policy.connections.reaching(packet.dst, packet.interface);
    let all = all.flat_map(|connection| connection.children.iter().map(move |c| (connection, c)));
    let mut fitting = all.filter(|(connection, c)| is_wanted(c) && is_for(connection, c, packet));
    let first = fitting.next()?;
    let mut both = std::iter::once(first).chain(fitting);
    Some(both.find(|(_, child)| traps(child)).unwrap_or(first))
}

/// Whether a Child SA may be waiting for traffic.
fn traps(child: &ChildConfig) -> bool {
    [child.start_action, child.close_action, child.dpd_action].contains(&StartAction::Trap)
}

/// Whether a Child SA may be waiting for traffic, or should be up even without traffic.
fn is_wanted(child: &ChildConfig) -> bool {
    let actions = [child.start_action, child.close_action, child.dpd_action];
    actions != [StartAction::None; 3]
}

fn is_for(connection: &Connection, child: &ChildConfig, packet: &TriggerPacket) -> bool {
    let (from, to) = packet.ports.unzip();
    // `dynamic` is our own address, or a virtual one that we do not have yet.
    let ours = child.local_ts.iter().flat_map(|t| t.resolve(&[packet.src]));
    let mut sources = ours.filter(|ts| ts.matches(packet.src, packet.protocol, from));
    let may_be_theirs = |t: &&SelectorTemplate| {
        matches!(t, SelectorTemplate::Fixed(_))
            || connection.remote_hosts().any(|a| a == packet.dst)
    };
    let is_received = |source: TrafficSelector| {
        let theirs = child.remote_ts.iter().filter(may_be_theirs);
        let mut theirs = theirs.flat_map(|t| t.resolve(&[packet.dst]));
        theirs.any(|ts| ts.receives(&source, packet.dst, packet.protocol, to))
    };
    child.interface_id() == packet.interface && sources.any(is_received)
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_config::parse;
    use std::path::Path;

    fn connection(child: &str) -> Connection {
        let text = format!(
            "[connections.c]\nremote_addrs = ['192.0.2.1']\n[connections.c.children.x]\n{child}"
        );
        parse(&text, Path::new("."))
            .unwrap()
            .policy
            .connections
            .remove(0)
    }

    fn packet(src: &str, dst: &str, port: u16) -> TriggerPacket {
        TriggerPacket {
            src: src.parse().unwrap(),
            dst: dst.parse().unwrap(),
            protocol: 6,
            ports: Some((50_000, port)),
            interface: None,
        }
    }

    #[test]
    fn a_packet_finds_the_child_that_it_is_for() {
        let c = connection(
            "local_ts = ['10.2.0.0/16']\nremote_ts = ['10.1.0.0/16[tcp/443]', '2001:db8::/64']\nstart_action = 'trap'",
        );
        let child = &c.children[0];
        assert!(is_wanted(child));
        let fits = |src, dst, port| is_for(&c, child, &packet(src, dst, port));
        assert!(fits("10.2.0.1", "10.1.0.1", 443));
        assert!(!fits("10.2.0.1", "10.1.0.1", 80));
        assert!(!fits("10.3.0.1", "10.1.0.1", 443));
        assert!(!fits("10.2.0.1", "10.4.0.1", 443));
    }

    #[test]
    fn what_waits_for_traffic_comes_before_what_is_wider_and_always_up() {
        let child = |to: &str, action: &str| {
            connection(&format!(
                "local_ts = ['10.2.0.0/16']\nremote_ts = ['{to}']\nstart_action = '{action}'"
            ))
        };
        let policy = Policy {
            connections: vec![child("10.0.0.0/8", "start"), child("10.1.0.0/16", "trap")].into(),
            ..Policy::default()
        };
        let action = |dst| {
            let found = child_for(&policy, &packet("10.2.0.1", dst, 80));
            found.map(|(_, child)| child.start_action)
        };
        assert_eq!(action("10.1.0.1"), Some(StartAction::Trap));
        assert_eq!(action("10.3.0.1"), Some(StartAction::Start));
        assert_eq!(action("192.0.2.1"), None);
    }

    #[test]
    fn dynamic_selectors_are_for_the_addresses_of_both_ends() {
        let c = connection("start_action = 'trap'");
        let fits = |dst| is_for(&c, &c.children[0], &packet("192.0.2.2", dst, 80));
        assert!(fits("192.0.2.1"));
        assert!(!fits("192.0.2.3"));
    }

    #[test]
    fn only_what_is_to_be_up_sometime_is_wanted() {
        assert!(!is_wanted(&connection("").children[0]));
        assert!(is_wanted(&connection("start_action = 'start'").children[0]));
        assert!(is_wanted(&connection("dpd_action = 'trap'").children[0]));
    }

    #[test]
    fn a_flow_has_only_what_is_known_of_a_packet() {
        let mut packet = packet("10.2.0.1", "10.1.0.1", 443);
        let flow = packet.flow();
        assert_eq!(flow.remote.to_string(), "10.1.0.1/32[tcp/443]");
        assert_eq!(flow.local.to_string(), "10.2.0.1/32[tcp/50000]");
        packet.protocol = 1;
        assert_eq!(packet.flow().remote.to_string(), "10.1.0.1/32[icmp]");
    }

    #[test]
    fn a_packet_triggers_the_child_for_its_port_or_message_type() {
        let fits = |child: &str, packet: &TriggerPacket| {
            let c = connection(child);
            is_for(&c, &c.children[0], packet)
        };
        let to_port = |port| packet("192.0.2.2", "192.0.2.1", port);
        assert!(fits("remote_ts = ['dynamic[/80]']", &to_port(80)));
        assert!(!fits("remote_ts = ['dynamic[/80]']", &to_port(81)));
        assert!(!fits("local_ts = ['dynamic[sctp]']", &to_port(80)));
        let icmp = |kind| TriggerPacket {
            protocol: 1,
            ports: Some((kind, kind)),
            ..to_port(0)
        };
        let pings = "local_ts = ['dynamic[icmp/8]']\nremote_ts = ['dynamic[icmp/0]']";
        assert!(fits(pings, &icmp(0x0800)) && !fits(pings, &icmp(0)));
    }
}
