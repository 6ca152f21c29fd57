//! The rules on five fields, which a member has beside its protected prefixes. No I/O.

use evergate_model::{
    packet_rule::{Action, Local, LocalSide, PacketRule, Service},
    prefix::PrefixMap,
};
use ipnet::IpNet;
use std::collections::BTreeSet;

/// A change of the rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleChange {
    /// The new rules.
    pub added: Vec<PacketRule>,
    /// The rules that end.
    pub removed: Vec<PacketRule>,
    /// Our side of the tunnels, if that has changed.
    pub local_side: Option<LocalSide>,
}

/// The rules in force, by their remote networks.
#[derive(Debug, Default)]
pub struct RuleSet {
    protecting: PrefixMap<BTreeSet<PacketRule>>,
    passing: PrefixMap<BTreeSet<PacketRule>>,
}

impl RuleSet {
    /// Makes a change.
    pub fn apply(&mut self, change: &RuleChange) {
        for rule in &change.added {
            self.of(rule.action).or_default(rule.remote).insert(*rule);
        }
        for rule in &change.removed {
            let all = self.of(rule.action);
            let same = all.or_default(rule.remote);
            same.remove(rule);
            if same.is_empty() {
                all.remove(rule.remote);
            }
        }
    }

    fn of(&mut self, action: Action) -> &mut PrefixMap<BTreeSet<PacketRule>> {
        match action {
            Action::Protect => &mut self.protecting,
            Action::Pass => &mut self.passing,
        }
    }

    /// All rules.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &PacketRule> {
        let all = self.protecting.iter().chain(self.passing.iter());
        all.flat_map(|(_, rules)| rules)
    }

    /// The remote networks of which some packets are protected.
    pub fn networks(&self) -> impl Iterator<Item = IpNet> {
        self.protecting.iter().map(|(net, _)| net)
    }

    /// Whether this very prefix is among the [networks](Self::networks).
    pub(crate) fn has(&self, prefix: IpNet) -> bool {
        self.protecting.get(prefix).is_some()
    }

    /// Those of the [networks](Self::networks) that contain this one, or lie within it.
    pub fn overlapping(&self, net: IpNet) -> impl Iterator<Item = IpNet> {
        let all = self
            .protecting
            .around(net)
            .chain(self.protecting.within(net));
        all.map(|(net, _)| net)
    }

    /// Whether a rule lets some packets of this prefix pass.
    pub fn passes_some_of(&self, prefix: IpNet) -> bool {
        let mut overlapping = self
            .passing
            .around(prefix)
            .chain(self.passing.within(prefix));
        overlapping.next().is_some()
    }

    /// Whether the host's own packets to this very prefix should get the source that its tunnel
    /// prefers. Not for a tunnel of a network that carries only some of them: the others would
    /// leave in the clear with an inner address.
    pub(crate) fn wants_hint(&self, prefix: IpNet) -> bool {
        let mut rules = self.protecting.get(prefix).into_iter().flatten();
        rules.any(|rule| rule.local == Local::Host || rule.service == Service::ANY)
    }

    /// The local networks from which all packets to this very prefix are protected.
    pub(crate) fn sources_for(&self, prefix: IpNet) -> impl Iterator<Item = IpNet> {
        let rules = self.protecting.get(prefix).into_iter().flatten();
        rules.filter_map(|rule| match rule.local {
            Local::Network(net) if rule.service == Service::ANY => Some(net),
            _ => None,
        })
    }
}
