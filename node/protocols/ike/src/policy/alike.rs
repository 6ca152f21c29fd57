//! Groups the connections that are alike, so that a question about their settings is asked once for
//! all sites.
//!
//! Connections are *alike* if they differ only in their names and those of their children, in
//! `remote_addrs`, `remote_names`, an exact `remote_id`, the first round's pinned certificates and
//! raw keys, `remote_ts` and aliases. They agree in which of these they have, in whether a remote
//! address is a single one, and in whether there are fixed and `dynamic` remote selectors.

use super::{Connection, IndexKey, RemoteAuth, Resources, lookup::Key};
use crate::{encoding::encode, identity::IdPattern};
use evergate_model::selector::SelectorTemplate;
use std::mem::take;

impl Connection {
    /// A digest that is the same for connections that are alike.
    pub(super) fn settings_digest(&self) -> u64 {
        let mut shared = self.clone();
        let mut has = vec![self.remote_hosts().next().is_some()];
        shared.name.clear();
        has.push(take(&mut shared.remote_addrs).is_empty());
        has.push(take(&mut shared.remote_names).is_empty());
        has.push(self.remote_id.exact().is_some());
        if self.remote_id.exact().is_some() {
            shared.remote_id = IdPattern::Any;
        }
        if let RemoteAuth::Pubkey {
            certificates,
            raw_keys,
            ..
        } = &mut shared.auth.remote
        {
            has.extend([take(certificates).is_empty(), take(raw_keys).is_empty()]);
        }
        for child in &mut shared.children {
            let remote = take(&mut child.remote_ts);
            let is_fixed = |ts: &SelectorTemplate| matches!(ts, SelectorTemplate::Fixed(_));
            has.extend([remote.iter().any(is_fixed), remote.iter().all(is_fixed)]);
            has.push(take(&mut child.aliases).is_empty());
            child.name.clear();
        }
        IndexKey::of(&&encode(&(shared, has))[..]).0
    }
}

impl Resources<Connection> {
    /// The first of each group of connections that are alike, in order. The caller must not read
    /// what such connections differ in: their names, their peers' addresses, identities and keys,
    /// and their remote selectors. The time grows with the number of groups.
    pub fn representatives(&self) -> impl Iterator<Item = &Connection> + Clone {
        self.first_of_groups(&[Key::Settings.digest()]).into_iter()
    }

    /// The connections that meet a condition, in order. The condition is asked only of the
    /// [representatives](Self::representatives).
    pub fn with_settings(&self, is_meant: impl Fn(&Connection) -> bool) -> Vec<&Connection> {
        let found = self.in_groups(Key::Settings.digest(), &is_meant);
        debug_assert!(
            found.iter().all(|connection| is_meant(connection)),
            "the condition reads what sites differ in"
        );
        found
    }

    /// Changes the connections [with some settings](Self::with_settings). Those that stay as they
    /// are stay shared.
    pub fn update(
        &mut self,
        is_meant: impl Fn(&Connection) -> bool,
        change: impl FnMut(&mut Connection),
    ) {
        let meant = self.with_settings(is_meant).into_iter();
        let names = Vec::from_iter(meant.map(|connection| connection.name.clone()));
        self.change_each(&names, change);
    }
}
