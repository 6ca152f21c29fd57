//! What remains of a connection that has lost its CA, its pool or its Secret. As long as its object
//! exists, packets for its networks must not leave in the clear.

use super::{extent::list, networks::is_pass};
use crate::policy::fragment::Entry;
use std::collections::BTreeSet;
use toml::{Table, Value};

/// A disabled connection refuses the peers that it matches, and those may belong to a later one.
/// Nobody has this name (RFC 6761 §6.4).
const NOBODY: &str = "closed.invalid";

/// The keys that decide which IKE_SA_INIT requests a connection gets.
const OF_CONNECTION: [&str; 3] = ["local_addrs", "remote_addrs", "proposals"];

/// The keys that decide which packets a child protects.
const OF_CHILD: [&str; 6] = [
    "local_ts",
    "remote_ts",
    "alias",
    "mode",
    "mark_out",
    "pass_other_traffic",
];

fn only(table: &Table, keys: &[&str]) -> Table {
    let mut kept = table.clone();
    kept.retain(|key, _| keys.contains(&key));
    kept
}

/// A disabled connection with the networks of an entry, if that has any. It names no file, and no
/// other entry but those of its pools that are still `offered`, so it is valid whatever is gone.
pub(in crate::policy) fn placeholder(entry: &Entry, offered: &BTreeSet<&str>) -> Option<Entry> {
    let former = (entry.value.as_table()).filter(|_| entry.table == "connections")?;
    let mut pools = list(former, "pools");
    // A dynamic selector stands for the pools, or else for the peer's address.
    let is_host = pools.is_empty() && former.contains_key("remote_addrs");
    pools.retain(|name| offered.contains(name));
    let protects = |child: &Table| {
        let has_networks = is_host || !pools.is_empty() || child.contains_key("remote_ts");
        // An interface keeps its routes by itself.
        has_networks && !child.contains_key("interface")
    };
    let children = former.get("children")?.as_table()?.iter();
    let children = Table::from_iter(children.filter_map(|(name, child)| {
        let child = child.as_table().filter(|child| protects(child))?;
        let mut kept = only(child, &OF_CHILD);
        // Without its pool or its NAT, a child must not let more pass than it did.
        let has_nat = ["snat", "netmap"]
            .iter()
            .any(|key| child.contains_key(*key));
        if !is_pass(child) && (has_nat || !kept.contains_key("pass_other_traffic")) {
            kept.insert("pass_other_traffic".to_owned(), false.into());
        }
        Some((name.clone(), kept.into()))
    }));
    if children.is_empty() {
        return None;
    }
    let remote = Table::from_iter([("id".to_owned(), Value::from(NOBODY))]);
    let mut settings = only(former, &OF_CONNECTION);
    settings.insert("remote".to_owned(), remote.into());
    settings.insert("pools".to_owned(), pools.into());
    settings.insert("children".to_owned(), children.into());
    Some(Entry::new(entry.table, entry.name.clone(), settings).disabled())
}
