//! Tracks the rules on five fields: those of the policy, and those that SAs need beside them.

use super::{Records, report};
use evergate_dataplane::DataPlane;
use evergate_host::rule_set::RuleChange;
use evergate_ike::{policy::Connection, protected_prefixes::ProtectedPrefixes, record::Record};
use evergate_model::{
    SaId,
    packet_rule::{LocalSide, PacketRule},
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem::take,
    sync::Arc,
};

/// The rules, and what the data plane has not been told yet.
#[derive(Debug, Default)]
pub(super) struct RuleTracker {
    /// Each rule with the number of connections and SAs that have it.
    users: BTreeMap<PacketRule, usize>,
    of_sas: HashMap<SaId, Vec<PacketRule>>,
    local_side: LocalSide,
    has_new_side: bool,
    added: BTreeSet<PacketRule>,
    removed: BTreeSet<PacketRule>,
}

impl RuleTracker {
    /// Follows a change of the policy, at a cost that depends on what has changed.
    pub(super) fn follow_policy(&mut self, former: &ProtectedPrefixes, now: &ProtectedPrefixes) {
        let difference = former.connections().difference(now.connections());
        let rules = |all: Vec<&Connection>| {
            Vec::from_iter(all.into_iter().flat_map(Connection::packet_rules))
        };
        self.exchange(rules(difference.old), &rules(difference.new));
        let side = now.local_side();
        self.has_new_side |= side != self.local_side;
        self.local_side = side;
    }

    /// Follows changes of IKE SAs. If these are `all`, the others have ended.
    pub(super) fn follow_sas(&mut self, policy: &ProtectedPrefixes, records: &Records, all: bool) {
        let needed = |record: &Record| {
            let connection = policy.connections().get(&record.connection);
            let children = record.children().iter();
            let each = children.filter_map(|child| Some(connection?.further_rules(child)));
            Vec::from_iter(each.flatten())
        };
        let former = if all {
            take(&mut self.of_sas)
        } else {
            HashMap::new()
        };
        for (id, record) in records {
            let new = record.as_deref().map(needed).unwrap_or_default();
            let old = self.of_sas.remove(id).unwrap_or_default();
            self.exchange(old, &new);
            if !new.is_empty() {
                self.of_sas.insert(*id, new);
            }
        }
        self.exchange(former.into_values().flatten().collect(), &[]);
    }

    fn exchange(&mut self, old: Vec<PacketRule>, new: &[PacketRule]) {
        for rule in new {
            let users = self.users.entry(*rule).or_default();
            *users += 1;
            if *users == 1 && !self.removed.remove(rule) {
                self.added.insert(*rule);
            }
        }
        for rule in old {
            if let Some(users @ 2..) = self.users.remove(&rule) {
                self.users.insert(rule, users - 1);
            } else if !self.added.remove(&rule) {
                self.removed.insert(rule);
            }
        }
    }

    /// Gives the data plane the new rules and our side. Returns whether it has accepted them.
    pub(super) fn add(&mut self, plane: &Arc<dyn DataPlane>) -> bool {
        let change = RuleChange {
            added: take(&mut self.added).into_iter().collect(),
            removed: Vec::new(),
            local_side: take(&mut self.has_new_side).then(|| self.local_side.clone()),
        };
        tell(plane, &change)
    }

    /// The same for the rules that have ended.
    pub(super) fn remove(&mut self, plane: &Arc<dyn DataPlane>) -> bool {
        let change = RuleChange {
            removed: take(&mut self.removed).into_iter().collect(),
            ..RuleChange::default()
        };
        tell(plane, &change)
    }
}

fn tell(plane: &Arc<dyn DataPlane>, change: &RuleChange) -> bool {
    *change == RuleChange::default() || report(plane.change_rules(change))
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::{
        record::{ChildRecord, Phase},
        samples,
    };
    use evergate_model::selector::TrafficSelector;

    fn policy(connections: &str) -> ProtectedPrefixes {
        let config = evergate_config::parse(connections, ".".as_ref());
        ProtectedPrefixes::of(&config.unwrap().policy)
    }

    fn told(tracker: &mut RuleTracker) -> [Vec<String>; 2] {
        [&mut tracker.added, &mut tracker.removed].map(|all| {
            take(all)
                .iter()
                .map(|rule| rule.remote.to_string())
                .collect()
        })
    }

    #[test]
    fn a_rule_lasts_as_long_as_a_connection_or_an_sa_has_it() {
        let site = |name: &str, net: &str| {
            format!(
                "[connections.{name}.children.net]\nlocal_ts = ['10.1.0.0/16']\n\
                 remote_ts = ['{net}']\npass_other_traffic = true\n"
            )
        };
        let network = |text: &str| [TrafficSelector::network(text.parse().unwrap())];
        let child = ChildRecord {
            local_ts: network("10.1.0.0/16").into_iter().collect(),
            remote_ts: network("10.2.0.0/16").into_iter().collect(),
            ..samples::child(256)
        };
        let phase = Phase::Established(Box::new(samples::established(vec![child])));
        let record = Record {
            connection: "a".into(),
            ..samples::record(1, phase)
        };
        let records = vec![(record.id, Some(Arc::new(record)))];
        let both = policy(&(site("a", "10.2.0.0/16") + &site("b", "10.2.0.0/16")));
        let moved = policy(&site("a", "10.3.0.0/16"));
        let mut tracker = RuleTracker::default();
        tracker.follow_policy(&ProtectedPrefixes::default(), &both);
        tracker.follow_sas(&both, &records, true);
        assert_eq!(told(&mut tracker), [vec!["10.2.0.0/16"], vec![]]);
        tracker.follow_policy(&both, &moved);
        tracker.follow_sas(&moved, &records, false);
        assert_eq!(told(&mut tracker), [vec!["10.3.0.0/16"], vec![]]);
        tracker.follow_sas(&moved, &Vec::new(), true);
        assert_eq!(told(&mut tracker), [vec![], vec!["10.2.0.0/16"]]);
    }
}
