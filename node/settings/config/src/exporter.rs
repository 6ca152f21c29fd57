//! The state of an export, which turns a policy back into declared tables. The rules for each table
//! are beside its declaration, in `tables`. They take the policy's structures apart without `..`,
//! so that a new field does not compile until it has its key.

use crate::{
    schema::{Defaults, unplaced},
    stored::{PREFIX, StoredValue, StoredValues},
    tree,
};
use evergate_ike::policy::Policy;
use std::{collections::HashMap, path::PathBuf};
use toml::Spanned;

/// The context of an export, and the values that it has referred to.
pub(crate) struct Exporter<'a> {
    pub(crate) policy: &'a Policy,
    pub(crate) defaults: Defaults,
    pub(crate) stored: StoredValues,
    /// The references to public values, by digest. Thousands of connections may share a
    /// certificate, which is then parsed once.
    public: HashMap<String, String>,
}

impl<'a> Exporter<'a> {
    pub(crate) fn new(policy: &'a Policy, defaults: Defaults) -> Self {
        Self {
            policy,
            defaults,
            stored: StoredValues::new(),
            public: HashMap::new(),
        }
    }

    /// The value for a key whose default depends on other keys; `None` if the key is left out.
    pub(crate) fn unless<T: PartialEq>(&self, value: T, default: &T) -> Option<T> {
        (self.defaults == Defaults::Included || value != *default).then_some(value)
    }

    /// The reference to a public value.
    pub(crate) fn store(&mut self, value: StoredValue) -> Spanned<PathBuf> {
        let reference = self
            .public
            .entry(value.digest())
            .or_insert_with_key(|digest| {
                let title = value.title().map(|title| format!(" ({title})"));
                let reference = format!("{PREFIX}{digest}{}", title.unwrap_or_default());
                self.stored.insert(reference.clone(), value);
                reference
            });
        unplaced(reference.as_str().into())
    }

    /// The reference to the secret at a place, such as `["secrets", "branch"]`.
    pub(crate) fn store_secret(&mut self, place: &[&str], value: StoredValue) -> Spanned<PathBuf> {
        let reference = format!("{PREFIX}{}", tree::dotted(place));
        self.stored.insert(reference.clone(), value);
        unplaced(reference.into())
    }
}
