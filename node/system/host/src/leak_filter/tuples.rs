//! The division of the rules on five fields among hash sets. No I/O.
//!
//! Rules that differ only in their addresses share a set, whose elements serve both directions. A
//! packet costs one lookup for each kind of rule, however many sites there are (tuple space
//! search).

use super::layout::{NEIGHBOURS, length_of};
use crate::nftables::octets;
use evergate_model::packet_rule::{Action, Local, PacketRule, Service};
use ipnet::IpNet;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// What the elements of a set stand for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    /// Rules that let packets pass.
    Pass,
    /// Prefixes that are exempt from the wider ones.
    Exception,
    /// Rules that protect packets.
    Protect,
    /// The remote networks of those, which are routed into the tunnel.
    Routed,
}

/// A kind of rule. Kinds are ordered from the narrowest remote network to the widest, and an
/// exception comes before a rule for the same network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tuple {
    /// The [length](length_of) of the remote networks.
    pub(super) remote: Reverse<IpNet>,
    pub(super) role: Role,
    /// Likewise for the local networks. `None` if they are all addresses.
    pub(super) local: Option<Local>,
    pub(super) service: Service,
}

/// The key of an element: the remote address, and perhaps the local one.
pub(super) type Key = Vec<u8>;

/// A set in the kernel.
#[derive(Debug)]
pub(super) struct TupleSet {
    pub(super) name: String,
    /// Each key with the number of its users.
    keys: BTreeMap<Key, usize>,
}

/// What the kernel's sets hold.
#[derive(Debug)]
pub(super) struct Tuples {
    pub(super) sets: BTreeMap<Tuple, TupleSet>,
    exceptions: BTreeSet<IpNet>,
    /// The number of sets that were ever made.
    made: usize,
    steps: TupleSteps,
}

/// The changes of the kernel's sets, each with the name of its set.
#[derive(Debug, Default)]
pub(super) struct TupleSteps {
    pub(super) new_sets: Vec<(String, Tuple)>,
    pub(super) added: Vec<(String, Key)>,
    pub(super) removed: Vec<(String, Key)>,
    pub(super) former_sets: Vec<String>,
}

impl Tuple {
    fn of_prefix(role: Role, prefix: IpNet) -> (Self, Key) {
        let tuple = Self {
            remote: Reverse(length_of(prefix)),
            role,
            local: None,
            service: Service::ANY,
        };
        (tuple, octets(prefix.network()))
    }

    /// The elements that a rule needs.
    fn of_rule(rule: &PacketRule) -> impl Iterator<Item = (Self, Key)> + use<> {
        let (role, routed) = match rule.action {
            Action::Pass => (Role::Pass, None),
            Action::Protect => (
                Role::Protect,
                Some(Self::of_prefix(Role::Routed, rule.remote)),
            ),
        };
        let (mut tuple, mut key) = Self::of_prefix(role, rule.remote);
        tuple.service = rule.service;
        tuple.local = match rule.local {
            Local::Network(net) if net.prefix_len() == 0 => None,
            Local::Network(net) => {
                key.extend(octets(net.network()));
                Some(Local::Network(length_of(net)))
            }
            Local::Host => Some(Local::Host),
        };
        [(tuple, key)].into_iter().chain(routed)
    }
}

impl Tuples {
    /// Those of a new table.
    pub(super) fn new() -> Self {
        let mut tuples = Self {
            sets: BTreeMap::new(),
            exceptions: BTreeSet::new(),
            made: 0,
            steps: TupleSteps::default(),
        };
        for net in NEIGHBOURS.iter().filter_map(|net| net.parse().ok()) {
            tuples.take(Tuple::of_prefix(Role::Exception, net));
        }
        tuples
    }

    /// Whether any set has this role.
    pub(super) fn has(&self, role: Role) -> bool {
        self.sets.keys().any(|tuple| tuple.role == role)
    }

    /// Adds a rule that is not there yet.
    pub(super) fn add(&mut self, rule: &PacketRule) {
        Tuple::of_rule(rule).for_each(|element| self.take(element));
    }

    /// Removes a rule that is there.
    pub(super) fn remove(&mut self, rule: &PacketRule) {
        Tuple::of_rule(rule).for_each(|element| self.give_back(element));
    }

    /// The prefixes that [`Self::set_exception`] has made exceptions.
    pub(super) fn exceptions(&self) -> Vec<IpNet> {
        self.exceptions.iter().copied().collect()
    }

    pub(super) fn set_exception(&mut self, prefix: IpNet, is_so: bool) {
        if is_so && self.exceptions.insert(prefix) {
            self.take(Tuple::of_prefix(Role::Exception, prefix));
        } else if !is_so && self.exceptions.remove(&prefix) {
            self.give_back(Tuple::of_prefix(Role::Exception, prefix));
        }
    }

    /// What the kernel must do for the changes since the last call.
    pub(super) fn steps(&mut self) -> TupleSteps {
        let mut steps = std::mem::take(&mut self.steps);
        let empty = self.sets.extract_if(.., |_, set| set.keys.is_empty());
        steps.former_sets = empty.map(|(_, set)| set.name).collect();
        steps
    }

    fn take(&mut self, (tuple, key): (Tuple, Key)) {
        let set = self.sets.entry(tuple).or_insert_with(|| {
            self.made += 1;
            let name = format!("rules{}", self.made);
            self.steps.new_sets.push((name.clone(), tuple));
            let keys = BTreeMap::new();
            TupleSet { name, keys }
        });
        let users = set.keys.entry(key.clone()).or_default();
        *users += 1;
        if *users == 1 {
            let element = (set.name.clone(), key);
            self.steps.removed.retain(|gone| *gone != element);
            self.steps.added.push(element);
        }
    }

    fn give_back(&mut self, (tuple, key): (Tuple, Key)) {
        let Some(set) = self.sets.get_mut(&tuple) else {
            return;
        };
        match set.keys.remove(&key) {
            Some(users @ 2..) => drop(set.keys.insert(key, users - 1)),
            Some(_) => self.steps.removed.push((set.name.clone(), key)),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    fn site(number: u32) -> PacketRule {
        let net = |first: u32| IpNet::new_assert(Ipv4Addr::from(first + (number << 8)).into(), 24);
        PacketRule {
            remote: net(10 << 24),
            local: Local::Network(net(11 << 24)),
            service: Service::ANY,
            action: Action::Protect,
        }
    }

    #[test]
    fn one_more_site_among_many_is_two_elements_and_the_last_takes_the_sets_along() {
        let mut tuples = Tuples::new();
        (0..5000).for_each(|n| tuples.add(&site(n)));
        assert_eq!(tuples.steps().new_sets.len(), NEIGHBOURS.len() + 2);
        tuples.add(&site(5000));
        let steps = tuples.steps();
        assert_eq!((steps.new_sets.len(), steps.added.len()), (0, 2));
        (0..=5000).for_each(|n| tuples.remove(&site(n)));
        assert_eq!(tuples.steps().former_sets.len(), 2);
        assert!(!tuples.has(Role::Protect));
    }
}
