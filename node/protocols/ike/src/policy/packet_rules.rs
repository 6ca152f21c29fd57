//! The children that are about some packets of their remote networks only, as rules on five fields.
//! All others [protect or exempt whole prefixes](crate::protected_prefixes).

use super::{ChildConfig, Connection};
use crate::record::ChildRecord;
use evergate_model::{
    packet_rule::{ANY_PORT, Action, Local, PacketRule},
    selector::{SelectorTemplate, TrafficSelector},
};
use std::{collections::BTreeSet, net::IpAddr};

impl ChildConfig {
    /// Whether the child has `mode = "pass"`. Its destinations are then in `local_ts`.
    pub fn is_pass(&self) -> bool {
        self.remote_ts.is_empty()
    }

    /// Whether a selector names a protocol or a port.
    pub fn names_a_service(&self) -> bool {
        let mut all = self.local_ts.iter().chain(&self.remote_ts);
        all.any(SelectorTemplate::names_a_service)
    }

    /// Whether [rules](Connection::packet_rules) say which packets the child is about.
    pub fn is_selective(&self) -> bool {
        match self.is_pass() {
            true => !self.pass_from.is_empty() || self.names_a_service(),
            false => self.pass_other_traffic,
        }
    }

    /// The local selectors, and the networks that are translated into them. NAT may change ports.
    fn local_selectors_before_nat(&self) -> Vec<SelectorTemplate> {
        let mut all = self.local_ts.clone();
        let hidden = self.nat.snat.iter().map(|(real, to)| (real, *to, true));
        let mapped = self.nat.netmap.iter();
        let mapped = mapped.map(|(real, to)| (real, to.addr(), false));
        for (real, apparent, changes_ports) in hidden.chain(mapped) {
            let fixed = self.local_ts.iter().flat_map(|ts| ts.resolve(&[]));
            for mut selector in fixed.filter(|ts| ts.range().contains(&apparent)) {
                (selector.start, selector.end) = (real.network(), real.broadcast());
                if changes_ports {
                    (selector.start_port, selector.end_port) = ANY_PORT;
                }
                all.push(SelectorTemplate::Fixed(selector));
            }
        }
        all
    }
}

impl Connection {
    /// The rules of the [selective](ChildConfig::is_selective) children, whether SAs exist or not.
    pub fn packet_rules(&self) -> BTreeSet<PacketRule> {
        let selective = self.children.iter().filter(|child| child.is_selective());
        selective.flat_map(|child| self.rules_of(child)).collect()
    }

    fn rules_of(&self, child: &ChildConfig) -> Vec<PacketRule> {
        let anybody = ["0.0.0.0/0", "::/0"].iter();
        let (action, local, remote) = match child.is_pass() {
            false => {
                let local = child.local_selectors_before_nat();
                (Action::Protect, local, &child.remote_ts)
            }
            true if child.pass_from.is_empty() => {
                let local = anybody.filter_map(|net| net.parse().ok()).collect();
                (Action::Pass, local, &child.local_ts)
            }
            true => (Action::Pass, child.pass_from.clone(), &child.local_ts),
        };
        let peers: Vec<IpAddr> = self.remote_hosts().collect();
        let remote = remote.iter().flat_map(|ts| ts.resolve(&peers));
        let pairs = remote.flat_map(|remote| local.iter().map(move |local| (local, remote)));
        pairs
            .flat_map(|(local, remote)| rules_between(action, local, &remote))
            .collect()
    }

    /// The rules that a Child SA needs beside the [connection's](Self::packet_rules): its peer's
    /// address was not known in advance, or an earlier policy has allowed its selectors.
    pub fn further_rules(&self, sa: &ChildRecord) -> Vec<PacketRule> {
        let is_meant = |child: &&ChildConfig| child.pass_other_traffic && sa.interface.is_none();
        let Some(child) = self.child(&sa.name).filter(is_meant) else {
            return Vec::new();
        };
        let known = self.rules_of(child);
        let mut all = Vec::new();
        for local in &sa.local_ts {
            for remote in &sa.remote_ts {
                all.extend(PacketRule::between(Action::Protect, local, remote));
            }
        }
        all.retain(|rule| !known.iter().any(|wide| wide.contains(rule)));
        all
    }
}

fn rules_between(
    action: Action,
    local: &SelectorTemplate,
    remote: &TrafficSelector,
) -> Vec<PacketRule> {
    // For `dynamic`, any address of the right family gives the protocol and the ports.
    let selectors = local.resolve(&[remote.start]);
    let rules = selectors
        .iter()
        .flat_map(|own| PacketRule::between(action, own, remote));
    let of_host = |rule| PacketRule {
        local: Local::Host,
        ..rule
    };
    match local {
        SelectorTemplate::Fixed(_) => rules.collect(),
        SelectorTemplate::Dynamic { .. } => rules.map(of_host).collect(),
    }
}
