//! The remote networks that entries protect. One that moves to another entry must stay protected
//! while that entry waits.

use super::extent::{list, selectors};
use crate::policy::fragment::Entry;
use evergate_model::{
    alias::{Alias, Aliases},
    selector::{TrafficSelector, covers},
};
use toml::{Table, Value};

pub(super) fn is_pass(child: &Table) -> bool {
    child.get("mode").and_then(Value::as_str) == Some("pass")
}

fn networks(table: &Table, key: &str) -> Vec<TrafficSelector> {
    list(table, key)
        .into_iter()
        .filter_map(selectors)
        .flatten()
        .collect()
}

/// The networks that a child protects. A route-based one leaves that to its interface.
pub(super) fn remote_networks(child: &Table) -> Vec<TrafficSelector> {
    match is_pass(child) || child.contains_key("interface") {
        true => Vec::new(),
        false => aliases(child).translate_selectors(&networks(child, "remote_ts")),
    }
}

fn alias(real: &str, alias: &Value) -> Option<Alias> {
    Some(Alias {
        real: *selectors(real)?.first()?.networks().first()?,
        alias: alias.as_str()?.parse().ok()?,
    })
}

/// The aliases of a child, without those that the validation would refuse.
pub(super) fn aliases(child: &Table) -> Aliases {
    let entries = child.get("alias").and_then(Value::as_table);
    let mut all = Aliases::default();
    for one in (entries.into_iter().flatten()).filter_map(|(real, to)| alias(real, to)) {
        let _ = all.add(one);
    }
    all
}

/// Removes the aliases of networks that a child has lost, with which it would be invalid.
pub(super) fn drop_unused_aliases(child: &mut Table) {
    let remote = networks(child, "remote_ts");
    if let Some(Value::Table(entries)) = child.get_mut("alias") {
        let is_used = |one: Alias| remote.iter().any(|selector| one.concerns(selector));
        entries.retain(|real, to| alias(real, to).is_none_or(is_used));
    }
}

pub(super) fn meets(these: &[TrafficSelector], those: &[TrafficSelector]) -> bool {
    (these.iter()).any(|one| those.iter().any(|other| one.intersect(other).is_some()))
}

/// The networks that an entry protects, by the names of its children.
fn protected(entry: &Entry) -> Vec<(&str, Vec<TrafficSelector>)> {
    let children = entry.value.get("children").and_then(Value::as_table);
    match (entry.table, entry.value.as_table()) {
        ("interfaces", Some(interface)) => vec![("", networks(interface, "routes"))],
        ("connections", _) => (children.into_iter().flatten())
            .filter_map(|(name, child)| Some((&name[..], remote_networks(child.as_table()?))))
            .collect(),
        _ => Vec::new(),
    }
}

/// The networks that the children of a `new` entry protect, and those of the same names did not.
pub(super) fn gained_networks(former: Option<&Entry>, new: &Entry) -> Vec<TrafficSelector> {
    let before = former.map(protected).unwrap_or_default();
    let mut all = Vec::new();
    for (name, networks) in protected(new) {
        let had = before.iter().find(|(own, _)| *own == name);
        let had = had.map_or(&[][..], |(_, networks)| networks);
        all.extend(networks.into_iter().filter(|net| !covers(had, &[*net])));
    }
    all
}

/// Whether an entry protects any of these networks.
pub(super) fn has_any_network(entry: &Entry, these: &[TrafficSelector]) -> bool {
    protected(entry).iter().any(|(_, own)| meets(own, these))
}
