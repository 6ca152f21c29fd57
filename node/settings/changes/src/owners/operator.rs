//! The operator's changes of a policy that has managed entries.

use super::{Key, described, keys};
use crate::{Change, Origin, Refused};
use evergate_config::{
    PolicyTable, PresentTables,
    changes::{TableChange, between},
    keep_entries,
};
use evergate_ike::policy::{Connection, Managed, Policy, User};
use std::cell::LazyCell;

/// The tables from which some settings of every connection are derived.
const OF_ALL_CONNECTIONS: [PolicyTable; 3] = [
    PolicyTable::Ppks,
    PolicyTable::Radius,
    PolicyTable::Algorithms,
];

/// Refuses a change of a managed entry, unless it only disables the entry or undoes that.
pub(super) fn resulting(change: &Change) -> Result<Policy, Refused> {
    let before = &*change.before;
    let mut after = change.merged();
    if matches!(
        change.origin,
        Origin::Document | Origin::Reload | Origin::Start
    ) {
        let given = keys(&after);
        after = keep_entries(&after, before, |table, name| {
            let is_left_out = table.has_names() && !given.contains(&(table, name));
            is_left_out && before.managed.has(table.key(), name)
        });
    }
    let changes = between(before, &after);
    if let Some(refusal) = moved(&changes, before, &after) {
        return Err(refusal);
    }
    let untouched = LazyCell::new(|| PresentTables::of(&OF_ALL_CONNECTIONS).merge(&after, before));
    let mut holds = Vec::new();
    for (key @ (table, name), record) in managed(&changes, before) {
        if table == PolicyTable::Connections && table.is_unchanged(name, &untouched, &after) {
            continue;
        }
        // A file may be an export from before the entry was disabled.
        let may_enable = !record.object_disables && change.origin == Origin::Edit;
        match switched(key, &untouched, &after) {
            Some(disables) if disables || may_enable => holds.push((key, disables)),
            _ => return Err(refusal(key, record)),
        }
    }
    drop(untouched);
    for ((table, name), disables) in holds {
        after.hold_down(table.key(), name, disables);
    }
    // An entry that its object has disabled too does not change, so the edit marks its record.
    for (table, name) in change.given.managed.held_down_since(&before.managed) {
        after.hold_down(table, name, true);
    }
    Ok(after)
}

/// An earlier version with the present managed entries.
pub(super) fn rolled_back(change: &Change) -> Result<(Policy, Vec<String>), Refused> {
    let before = &*change.before;
    // All its entries would come back as the operator's, also those of deleted objects.
    if change.given.managed.is_empty() {
        return Err(Refused::BeforeAdoption);
    }
    let mut earlier = change.given.clone();
    earlier.keep_managed(before);
    let mut after = change.tables.merge(&earlier, before);
    after.managed = earlier.managed;
    let left = between(&change.merged(), &after);
    let mut left = managed(&left, before).chain(managed(&left, &change.given));
    let Some((key, record)) = left.next() else {
        return Ok((after, Vec::new()));
    };
    if after == *before {
        return Err(refusal(key, record));
    }
    let warning = format!(
        "warning: what Kubernetes objects define is not rolled back, such as the {} of {}",
        described(key),
        record.object
    );
    Ok((after, vec![warning]))
}

/// The changed entries that are managed in a policy.
fn managed<'a>(
    changes: &'a [TableChange],
    policy: &'a Policy,
) -> impl Iterator<Item = (Key<'a>, &'a Managed)> {
    changes.iter().filter_map(|change| {
        let table: PolicyTable = change.table.parse().ok()?;
        let record = policy.managed.get(table.key(), &change.name)?;
        Some(((table, &change.name[..]), record))
    })
}

/// Refuses another order of the managed entries among themselves, which the controller would undo.
fn moved(changes: &[TableChange], before: &Policy, after: &Policy) -> Option<Refused> {
    let mut reordered = changes.iter().filter_map(TableChange::reordered);
    reordered.find_map(|table| {
        let [old, new] = [before, after].map(|policy| {
            let names = table.names(policy).into_iter();
            names.filter(move |name| before.managed.has(table.key(), name))
        });
        let (name, next) = old.zip(new).find(|(old, new)| old != new)?;
        Some(Refused::Managed {
            entry: format!("place of the {} before {next:?}", described((table, name))),
            object: before.managed.get(table.key(), name)?.object.clone(),
            advice: "",
        })
    })
}

/// The new value of `disabled`, if an entry differs in nothing else.
fn switched((table, name): Key<'_>, before: &Policy, after: &Policy) -> Option<bool> {
    let disabled = after.is_disabled(table.key(), name)?;
    let is_same = match table {
        PolicyTable::Connections => {
            let old = before.connection(name)?.clone();
            after.connection(name) == Some(&Connection { disabled, ..old })
        }
        _ => {
            let old = before.users.get(name)?.clone();
            after.users.get(name) == Some(&User { disabled, ..old })
        }
    };
    is_same.then_some(disabled)
}

fn refusal(key: Key<'_>, record: &Managed) -> Refused {
    let can_disable = matches!(key.0, PolicyTable::Connections | PolicyTable::Users);
    Refused::Managed {
        entry: described(key),
        object: record.object.clone(),
        advice: match can_disable && !record.object_disables {
            true if record.operator_disables => ", or enable it by `ctl set` with disabled=false",
            true => ", or only disable the entry here",
            false => "",
        },
    }
}
