//! Access rules that can match no packet.

use super::Fault;
use evergate_config::PolicyTable;
use evergate_ike::policy::{AccessRule, Policy};
use evergate_model::selector::TrafficSelector;
use ipnet::IpNet;

pub(super) fn added<'a>(before: &'a Policy, after: &'a Policy) -> impl Iterator<Item = Fault> {
    let is_new = move |rule: &&AccessRule| {
        let mut former = before.access.rules.iter();
        !former.any(|old| old.name == rule.name && is_void(old))
    };
    let void = after.access.rules.iter().filter(|rule| is_void(rule));
    void.filter(is_new).map(|AccessRule { name, .. }| {
        let text = format!("rule {name:?} allows nothing: except covers all of to and from");
        Fault::new(PolicyTable::Access, name, &["except"], text)
    })
}

fn is_void(rule: &AccessRule) -> bool {
    let except = IpNet::aggregate(&rule.except);
    let named = rule.to.iter().chain(&rule.from);
    let mut networks = named.flat_map(TrafficSelector::networks);
    networks.all(|net| except.iter().any(|left_out| left_out.contains(&net)))
}
