//! Each entry has one of two owners: the Kubernetes controller, or the operator. A change replaces
//! only the entries of its own side.

mod controller;
mod operator;

use crate::{Change, Origin, ReadState, Refused};
use evergate_config::PolicyTable;
use evergate_ike::policy::Policy;
use std::collections::HashSet;

/// The table and the name of an entry.
type Key<'a> = (PolicyTable, &'a str);

/// The policy that results from a change, and warnings about entries that it leaves as they are.
pub(crate) fn resulting(
    state: &impl ReadState,
    change: &Change,
) -> Result<(Policy, Vec<String>), Refused> {
    match change.origin {
        Origin::Controller => controller::resulting(state, change),
        // A certificate is renewed whoever owns its entry, and such a user is in no table.
        Origin::Upkeep | Origin::User => Ok((change.merged(), Vec::new())),
        _ if change.before.managed.is_empty() => Ok((change.merged(), Vec::new())),
        Origin::Rollback => operator::rolled_back(change),
        Origin::Edit | Origin::Addition | Origin::Document | Origin::Reload | Origin::Start => {
            Ok((operator::resulting(change)?, Vec::new()))
        }
    }
}

/// The entries of a policy. A table without names counts if it differs from its default.
fn keys(policy: &Policy) -> HashSet<Key<'_>> {
    let empty = Policy::default();
    let is_set = |table: &PolicyTable| table.has_names() || !table.is_unchanged("", &empty, policy);
    let tables = PolicyTable::ALL.iter().copied().filter(is_set);
    let of_table = |table: PolicyTable| {
        let names = table.names(policy).into_iter();
        names.map(move |name| (table, name))
    };
    tables.flat_map(of_table).collect()
}

/// An entry in words: `connection "branch"`, or `alerts table`.
fn described((table, name): Key<'_>) -> String {
    match table.has_names() {
        true => format!("{} {name:?}", table.noun()),
        false => table.noun().to_owned(),
    }
}
