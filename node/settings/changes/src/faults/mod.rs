//! Faults of a policy: entries that are valid one by one, but would misdeliver packets, do
//! nothing, or reward the loss of a group.
//!
//! A stored policy may have such faults and goes on working. Only a change that adds one is
//! refused, so each search compares two versions, and looks only at what differs.

mod addresses;
mod groups;
mod networks;
mod rules;

pub(crate) use rules::{partly_shadowed, shadowed};

use crate::Guard;
use evergate_config::{Ambiguity, Config, PolicyTable, Problem, edit::FieldError};
use evergate_ike::policy::Policy;

evergate_catalog::limits! {
    /// Faults that are reported of one policy. Sites that all have one network make a fault of
    /// each pair.
    const MAX_FAULTS: usize = 20;
}

/// A fault, and the entry that is to blame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The guard that has found it.
    pub guard: Guard,
    /// The table of the entry.
    pub table: PolicyTable,
    /// The name of the entry.
    pub name: String,
    /// The keys that lead from the entry to the setting.
    pub keys: Vec<String>,
    /// The fault and its remedy, with the names of all entries involved.
    pub text: String,
}

impl Fault {
    pub(crate) fn new(
        guard: Guard,
        table: PolicyTable,
        name: &str,
        keys: &[&str],
        text: String,
    ) -> Self {
        Self {
            guard,
            table,
            name: name.to_owned(),
            keys: keys.iter().copied().map(str::to_owned).collect(),
            text,
        }
    }

    /// The fault as an error of a key.
    pub fn into_field_error(self) -> FieldError {
        let path = [vec![self.table.key().to_owned(), self.name], self.keys].concat();
        FieldError::at(&path, self.text)
    }

    /// The fault as an error in a document; `None` if the entry is not in that document.
    pub fn located_in(&self, document: &Config) -> Option<Problem> {
        let text = self.text.clone();
        document.locations.error(self.table, &self.name, text)
    }
}

/// The first faults that one version of a policy has, and the version before it has not.
pub fn added_faults(before: &Policy, after: &Policy) -> Vec<Fault> {
    let all = networks::added(before, after)
        .chain(rules::added(before, after))
        .chain(groups::added(before, after))
        .chain(addresses::added(before, after));
    all.take(MAX_FAULTS).collect()
}

/// The first faults of a policy.
pub fn faults_of(policy: &Policy) -> Vec<Fault> {
    added_faults(&Policy::default(), policy)
}

/// The first faults of a file.
pub fn faults_of_file(config: &Config) -> Vec<Fault> {
    let mut all = faults_of(&config.policy);
    all.extend(of_ambiguities(&config.ambiguities, &Policy::default()));
    all
}

/// The ambiguous settings that a policy does not have yet.
pub(crate) fn of_ambiguities(all: &[Ambiguity], before: &Policy) -> Vec<Fault> {
    let new = all.iter().filter(|found| found.is_new_to(before));
    let fault = |found: &Ambiguity| {
        let (table, kind) = found.table();
        let text = format!("{kind} {:?}: {}", found.name, found.text);
        Fault::new(Guard::Ambiguity, table, &found.name, &[], text)
    };
    new.take(MAX_FAULTS).map(fault).collect()
}
