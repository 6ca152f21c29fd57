//! An index that finds the policy entries that may match an identity, without scanning all entries.

use super::name_of;
use crate::identity::{IdPattern, Identity};
use std::collections::BTreeMap;

/// The positions of entries, such as connections or secrets, by the identities that they name.
#[derive(Debug, Default)]
pub(crate) struct IdIndex {
    exact: BTreeMap<String, Vec<usize>>,
    /// The entries that have a pattern, or no identity.
    others: Vec<usize>,
}

impl IdIndex {
    /// Adds the entry at this position.
    pub(crate) fn add(&mut self, position: usize, ids: &[IdPattern]) {
        let name = |id: &IdPattern| match id {
            IdPattern::Exact(id) => Some(name_of(id)),
            _ => None,
        };
        let names: Option<Vec<String>> = ids.iter().map(name).collect();
        let Some(names) = names.filter(|names| !names.is_empty()) else {
            return self.others.push(position);
        };
        for name in names {
            self.exact.entry(name).or_default().push(position);
        }
    }

    /// The positions of all entries that match an identity, and of some that do not, in any order.
    pub(crate) fn candidates(&self, id: &Identity) -> impl Iterator<Item = usize> + use<'_> {
        let is_used = !self.exact.is_empty();
        let named = is_used.then(|| self.exact.get(&name_of(id))).flatten();
        named.into_iter().flatten().chain(&self.others).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_that_name_others_are_left_out() {
        let entries: [&[&str]; 5] = [
            &["a.example", "gw.example"],
            &["b.example"],
            &["c.example", "*.example"],
            &[],
            &["C=CH, CN=Branch"],
        ];
        let mut index = IdIndex::default();
        for (position, ids) in entries.into_iter().enumerate() {
            let ids: Vec<IdPattern> = ids.iter().map(|id| id.parse().unwrap()).collect();
            index.add(position, &ids);
        }
        let found = |id: Identity| Vec::from_iter(index.candidates(&id));
        assert_eq!(found(Identity::Fqdn("A.Example".into())), [0, 2, 3]);
        assert_eq!(found("C=CH, CN=branch".parse().unwrap()), [4, 2, 3]);
        assert_eq!(found("d.example".parse().unwrap()), [2, 3]);
    }
}
