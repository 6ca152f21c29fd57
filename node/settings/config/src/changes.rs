//! Differences between two policies, by entry and by key.

use crate::{
    PolicyTable,
    exporter::Exporter,
    policy_tables::Entry,
    schema::Defaults,
    stored::{StoredValues, is_reference},
    tree,
};
use evergate_ike::policy::Policy;
use std::collections::{HashMap, HashSet};
use toml::{Table, Value};

/// Maximum number of names listed per kind of change.
const NAMES: usize = 12;

/// A changed part of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableChange {
    /// The kind of change.
    pub kind: ChangeKind,
    /// The part's table, in the singular: "connection".
    pub table: String,
    /// The part's name; empty if the table is meant as a whole.
    pub name: String,
    /// Number of IKE SAs of a removed virtual gateway or connection.
    pub ike_sas: u32,
}

impl TableChange {
    /// The table whose order this changes, if it does.
    pub fn reordered(&self) -> Option<PolicyTable> {
        let key = self.table.strip_prefix("order of [")?.strip_suffix(']')?;
        key.parse().ok()
    }
}

/// The kind of change to a part of a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// Present only in the new policy.
    Added,
    /// Present in both, with different contents.
    Changed,
    /// Present only in the old policy.
    Removed,
}

/// A key whose value differs between two policies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The key within its entry, as a file spells it: `children.net.local_ts`.
    pub key: String,
    /// The former value in TOML; empty if there was none.
    pub before: String,
    /// The new value in TOML; empty if there is none.
    pub after: String,
}

/// Lists the entries that are added, changed and removed between two policies.
pub fn between(before: &Policy, after: &Policy) -> Vec<TableChange> {
    let mut all = Vec::new();
    let mut add = |kind, table: &str, name: &str| {
        all.push(TableChange {
            kind,
            table: table.to_owned(),
            name: name.to_owned(),
            ike_sas: 0,
        });
    };
    // Connections come first, because they matter most and a summary may be cut.
    for &table in PolicyTable::ALL.iter().rev() {
        let ([old, new], is_reordered) = table.differing(before, after);
        let old_by_name: HashMap<&str, Entry<'_>> = old.iter().copied().collect();
        let new_names: HashSet<&str> = new.iter().map(|(name, _)| *name).collect();
        for (name, entry) in &new {
            match old_by_name.get(name) {
                None => add(ChangeKind::Added, table.noun(), name),
                Some(former) if former != entry => add(ChangeKind::Changed, table.noun(), name),
                Some(_) => {}
            }
        }
        let (kept, removed): (Vec<&str>, Vec<&str>) = old
            .iter()
            .map(|(name, _)| *name)
            .partition(|name| new_names.contains(name));
        for name in removed {
            add(ChangeKind::Removed, table.noun(), name);
        }
        // The order matters, because entries are tried in order.
        let names = new.iter().map(|(name, _)| *name);
        if is_reordered || names.filter(|name| old_by_name.contains_key(name)).ne(kept) {
            add(
                ChangeKind::Changed,
                &format!("order of [{}]", table.key()),
                "",
            );
        }
    }
    if all.is_empty() && before.managed != after.managed {
        all.push(TableChange {
            kind: ChangeKind::Changed,
            table: "owners of entries".to_owned(),
            name: String::new(),
            ike_sas: 0,
        });
    }
    all
}

/// For each of the `changes` between two policies, the keys that differ. They are listed for the
/// first `limit` entries that are added or changed. No secret is shown.
pub fn keys(
    before: &Policy,
    after: &Policy,
    changes: &[TableChange],
    limit: usize,
) -> Vec<Vec<KeyChange>> {
    let mut detailed = 0..limit;
    let mut keys_of = |change: &TableChange| {
        let table: PolicyTable = change.table.parse().ok()?;
        detailed.next()?;
        let [old, new] = [before, after].map(|policy| {
            let entry = table.entry(policy, &change.name);
            entry.map_or_else(Settings::default, |entry| Settings::of(policy, entry))
        });
        Some(differing_keys(&old, &new))
    };
    let all = changes.iter().map(|change| match change.kind {
        ChangeKind::Added | ChangeKind::Changed => keys_of(change).unwrap_or_default(),
        ChangeKind::Removed => Vec::new(),
    });
    all.collect()
}

/// The values of one version of an entry, by their dotted keys.
#[derive(Default)]
struct Settings {
    /// All values, defaults included.
    all: Vec<(String, Value)>,
    /// The values that a file would have to state.
    stated: Vec<(String, Value)>,
    stored: StoredValues,
}

impl Settings {
    fn of(policy: &Policy, entry: Entry<'_>) -> Self {
        let mut exporter = Exporter::new(policy, Defaults::Included);
        Self {
            all: flatten(&exporter.entry(entry)),
            stated: flatten(&Exporter::new(policy, Defaults::Omitted).entry(entry)),
            stored: exporter.stored,
        }
    }

    fn value(&self, key: &str) -> Option<Value> {
        let mut values = self.all.iter().chain(&self.stated);
        values
            .find(|(own, _)| own == key)
            .map(|(_, value)| value.clone())
    }

    /// The keys worth comparing with `other`. Of a table that `other` lacks, such as a new child,
    /// these are only the stated keys, or the table itself if it states none.
    fn keys_against<'s>(&'s self, other: &'s Self) -> impl Iterator<Item = &'s String> {
        let is_stated = |key: &str| self.stated.iter().any(|(own, _)| own == key);
        let values = self.all.iter().map(|(key, _)| key);
        let values = values.filter(move |key| is_stated(key) || other.value(key).is_some());
        let tables = self.stated.iter().filter(move |(key, value)| {
            let is_within = |(inner, _): &(String, Value)| inner.starts_with(&format!("{key}."));
            value.is_table() && self.all.iter().any(is_within) && !other.all.iter().any(is_within)
        });
        values.chain(tables.map(|(key, _)| key))
    }
}

/// The keys in which two versions of an entry differ.
fn differing_keys(old: &Settings, new: &Settings) -> Vec<KeyChange> {
    let gone = old.keys_against(new).filter(|key| new.value(key).is_none());
    let changes = new.keys_against(old).chain(gone).filter_map(|key| {
        let before = old.value(key);
        let after = new.value(key);
        let text = |value: Option<Value>| value.map(|v| v.to_string()).unwrap_or_default();
        let reference = after
            .as_ref()
            .and_then(Value::as_str)
            .filter(|text| is_reference(text));
        let has_new_secret =
            reference.is_some_and(|name| old.stored.get(name) != new.stored.get(name));
        let (before, after) = match before == after {
            true if has_new_secret => ("(hidden)".to_owned(), "(hidden)".to_owned()),
            true => return None,
            false => (text(before), text(after)),
        };
        // The policy does not know whether a secret was in the document or in a file.
        let key = key.strip_suffix("_file").unwrap_or(key).to_owned();
        Some(KeyChange { key, before, after })
    });
    changes.collect()
}

/// The values in a table, by their dotted keys. The tables of an array are numbered
/// from 1, as in `remote[2].id`. An empty table is a value.
pub fn flatten(table: &Table) -> Vec<(String, Value)> {
    let mut all = Vec::new();
    for (name, value) in table {
        let mut add = |key: String, value: &Value| match value {
            Value::Table(inner) if !inner.is_empty() => {
                let below = flatten(inner).into_iter();
                all.extend(below.map(|(inner, value)| (format!("{key}.{inner}"), value)));
            }
            _ => all.push((key, value.clone())),
        };
        let key = tree::dotted(&[name]);
        match value
            .as_array()
            .filter(|items| items.iter().any(Value::is_table))
        {
            Some(items) => (1..)
                .zip(items)
                .for_each(|(n, item)| add(format!("{key}[{n}]"), item)),
            None => add(key, value),
        }
    }
    all
}

/// Describes the removed virtual gateways that still have IKE SAs; `None` if there are none. The
/// SAs of a removed connection do not stand in the way, since their owners end them.
pub fn in_use(changes: &[TableChange]) -> Option<String> {
    let is_used = |c: &&TableChange| c.table == "gateway" && c.ike_sas > 0;
    let used: Vec<&TableChange> = changes.iter().filter(is_used).collect();
    (!used.is_empty()).then(|| names(&used))
}

/// A sentence without its subject: `adds connection "a"; removes gateway "west" (3 IKE SAs)`.
pub fn describe(changes: &[TableChange]) -> String {
    match changes {
        [] => "changes nothing".to_owned(),
        changes => by_kind(changes).join("; "),
    }
}

/// The parts of that sentence.
pub fn by_kind(changes: &[TableChange]) -> Vec<String> {
    let kinds = [
        (ChangeKind::Added, "adds"),
        (ChangeKind::Changed, "changes"),
        (ChangeKind::Removed, "removes"),
    ];
    let parts = kinds.into_iter().filter_map(|(kind, verb)| {
        let those: Vec<&TableChange> = changes.iter().filter(|c| c.kind == kind).collect();
        (!those.is_empty()).then(|| format!("{verb} {}", names(&those)))
    });
    parts.collect()
}

fn names(changes: &[&TableChange]) -> String {
    let name = |change: &&TableChange| {
        let TableChange { table, name, .. } = change;
        match (&name[..], change.ike_sas) {
            ("", _) => format!("the {table}"),
            (name, 0) => format!("{table} {name:?}"),
            (name, count) => format!("{table} {name:?} ({count} IKE SAs)"),
        }
    };
    // Sort parts with SAs first, so that they survive truncation.
    let mut sorted = changes.to_vec();
    sorted.sort_by_key(|c| c.ike_sas == 0);
    let mut said: Vec<String> = sorted.iter().take(NAMES).map(name).collect();
    let more = changes.len().saturating_sub(NAMES);
    if more > 0 {
        said.push(format!("{more} more"));
    }
    said.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse;
    use std::path::Path;

    const BEFORE: &str = "[gateways.east]\nouter = ['192.0.2.2/24']\n[gateways.west]\nouter = ['192.0.2.3/24']\n\
                          [connections.a.children.x]\n[connections.b.children.x]\n[secrets.s]\nsecret = 'k'\n";

    fn policy(text: &str) -> Policy {
        parse(text, Path::new(".")).unwrap().policy
    }

    #[test]
    fn what_is_different_is_named() {
        let said = |after: &str| describe(&between(&policy(BEFORE), &policy(after)));
        assert_eq!(said(BEFORE), "changes nothing");
        let other = BEFORE
            .replace("gateways.west", "gateways.south")
            .replace("'k'", "'l'")
            .replace(
                "[connections.b.children.x]",
                "[retransmit]\ntries = 3\n[connections.c]",
            );
        assert_eq!(
            said(&other),
            "adds connection \"c\", gateway \"south\"; changes secret \"s\", the retransmit table; removes connection \"b\", gateway \"west\""
        );
        let order = BEFORE
            .replace(".a.", ".z.")
            .replace(".b.", ".a.")
            .replace(".z.", ".b.");
        assert!(said(&order).starts_with("changes the order of [connections]"));
        let many: String = (0..20)
            .map(|n| format!("[connections.n{n:02}]\n"))
            .collect();
        let many = said(&format!("{BEFORE}{many}"));
        assert!(many.ends_with("connection \"n11\", 8 more"), "{many}");
    }

    #[test]
    fn of_a_new_entry_or_child_only_the_stated_keys_are_listed() {
        let listed = |added: &str| {
            let before = policy(BEFORE);
            let after = policy(&format!("{BEFORE}{added}"));
            let all = keys(&before, &after, &between(&before, &after), 9).concat();
            Vec::from_iter(all.iter().map(|c| format!("{} = {}", c.key, c.after)))
        };
        assert_eq!(listed("[connections.a.children.y]"), ["children.y = {}"]);
        assert_eq!(
            listed("[connections.a.children.y]\nlocal_ts = ['10.1.0.0/16']"),
            ["children.y.local_ts = [\"10.1.0.0/16\"]"]
        );
        assert_eq!(
            listed("[connections.c]\nmobike = false"),
            ["mobike = false"]
        );
    }

    #[test]
    fn what_is_removed_is_described_with_its_sas() {
        let before = policy(BEFORE);
        let after = BEFORE.replace("[gateways.west]\nouter = ['192.0.2.3/24']\n", "");
        let after = policy(&after.replace("[connections.b.children.x]\n", ""));
        let mut changes = between(&before, &after);
        assert_eq!(in_use(&changes), None);
        for change in &mut changes {
            change.ike_sas = 2;
        }
        let said = in_use(&changes).unwrap();
        assert_eq!(said, "gateway \"west\" (2 IKE SAs)");
        assert!(describe(&changes).contains("connection \"b\" (2 IKE SAs)"));
    }
}
