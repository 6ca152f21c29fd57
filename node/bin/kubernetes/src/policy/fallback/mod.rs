//! What stays in force of an object whose newest version is invalid.
//!
//! Such a version gives nothing, since the faulty part may be what restricts the rest. But taking
//! access away never waits: the former entries are [narrowed](narrowing) to what the new version
//! allows too, and get its [credentials].

mod credentials;
mod doubts;
mod extent;
mod narrowing;
mod networks;
mod placeholder;
mod subject;
#[cfg(test)]
mod tests;

pub(super) use credentials::secret_keys;
pub(super) use placeholder::placeholder;

use super::{
    files::{Files, UnreadFiles},
    fragment::{Entry, Fragment},
};
use doubts::Doubts;
use evergate_config::{PolicyTable, TEMPLATES, with_inherited};
use evergate_model::selector::TrafficSelector;
use narrowing::Terms;
use std::{
    collections::{BTreeMap, BTreeSet},
    iter::successors,
};
use subject::subject;
use toml::{Table, Value};

/// How much of the new version an entry takes. The next stage follows if the result is invalid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The narrower settings, and the credentials.
    #[default]
    Renewed,
    /// The narrower settings.
    Narrowed,
    /// Only its removal, or `disabled`.
    Unchanged,
}

impl Stage {
    pub(super) fn next(self) -> Option<Self> {
        match self {
            Self::Renewed => Some(Self::Narrowed),
            Self::Narrowed => Some(Self::Unchanged),
            Self::Unchanged => None,
        }
    }
}

/// What is known of an entry from the attempts so far.
#[derive(Clone, Copy)]
pub(super) struct Standing {
    pub(super) stage: Stage,
    /// Whether the fault of the new version may be in this entry.
    pub(super) is_faulty: bool,
}

/// The new version of an object, beside its former entries.
pub(super) struct Fallback {
    former: Vec<Entry>,
    /// The new entries, with what they inherit.
    new: BTreeMap<(&'static str, String), Entry>,
    /// The keys in `new` of the entries that are added, by their tables and subjects.
    added: BTreeMap<(&'static str, Vec<String>), String>,
    doubts: Doubts,
    /// Whether any entry may have the fault.
    is_faulty: bool,
    /// The remote networks that the new version gives to another child or an interface.
    moved: Vec<TrafficSelector>,
}

impl Fallback {
    /// Of a ConfigMap's key. `new` is `None` if that is not TOML.
    pub(super) fn of_config_map(
        former: &[Entry],
        new: Option<&Fragment>,
        templates: &Table,
    ) -> Self {
        let Some(new) = new else {
            return Self::new(former, Vec::new(), Doubts::total());
        };
        let entries = resolved(&new.entries, templates);
        let doubts = Doubts::of(&entries, &new.unknown);
        Self::new(former, entries, doubts)
    }

    /// Of a custom resource. One that trades its key for a certificate or a password takes nothing
    /// away, so what it lacks counts only if it adds nothing to the version that was `accepted`.
    pub(super) fn of_resource(
        former: &[Entry],
        accepted: Option<&Fragment>,
        new: Option<&Fragment>,
    ) -> Self {
        let only_removes = accepted.zip(new).is_some_and(|(accepted, new)| {
            let is_known = |entry: &Entry| accepted.entries.iter().any(|e| e.key() == entry.key());
            new.fault.is_none()
                && new.files.is_subset(&accepted.files)
                && new.entries.iter().all(is_known)
        });
        let entries = new.map_or_else(Vec::new, |own| own.entries.clone());
        let doubts = if only_removes {
            Doubts::default()
        } else {
            Doubts::total()
        };
        Self {
            is_faulty: true,
            ..Self::new(former, entries, doubts)
        }
    }

    fn new(former: &[Entry], new: Vec<Entry>, doubts: Doubts) -> Self {
        let known = BTreeMap::from_iter(former.iter().map(|entry| (entry.key(), entry)));
        let mut added = BTreeMap::new();
        let mut moved = Vec::new();
        for entry in &new {
            let before = known.get(&entry.key()).copied();
            moved.extend(networks::gained_networks(before, entry));
            if before.is_none()
                && let Some(subject) = subject(entry)
            {
                added.insert((entry.table, subject), entry.key().1);
            }
        }
        Self {
            former: former.to_vec(),
            new: new.into_iter().map(|entry| (entry.key(), entry)).collect(),
            added,
            doubts,
            is_faulty: false,
            moved,
        }
    }

    /// The entries that stay. `standing` gets a former entry, and its new version if it has one.
    pub(super) fn entries(
        &self,
        standing: impl Fn(&Entry, Option<&Entry>) -> Standing,
        files: &dyn Files,
    ) -> Vec<Entry> {
        let kept = self.former.iter().filter_map(|former| {
            let new = self.successor(former);
            self.kept(former, new, standing(former, new), files)
        });
        let known = BTreeSet::from_iter(self.former.iter().map(Entry::key));
        let added = self.new.iter().filter(|(key, _)| !known.contains(*key));
        let harmless = added
            .filter(|(_, new)| standing(new, None).stage == Stage::Renewed)
            .filter_map(|(_, new)| harmless_part(new, files));
        kept.chain(harmless).collect()
    }

    /// The new version of an entry, perhaps under another name.
    fn successor(&self, former: &Entry) -> Option<&Entry> {
        self.new.get(&former.key()).or_else(|| {
            let name = self.added.get(&(former.table, subject(former)?))?;
            self.new.get(&(former.table, name.clone()))
        })
    }

    fn kept(
        &self,
        former: &Entry,
        new: Option<&Entry>,
        Standing { stage, is_faulty }: Standing,
        files: &dyn Files,
    ) -> Option<Entry> {
        if new.is_none() && former.grants_access() && !self.doubts.may_hide(former) {
            // Without its connection, a network that has moved would leave in the clear.
            let has_moved = networks::has_any_network(former, &self.moved);
            return has_moved.then(|| former.disabled());
        }
        let terms = Terms {
            is_faulty: is_faulty || self.is_faulty,
            is_complete: new.is_some_and(|new| !self.doubts.may_hide_key_of(new)),
            moved: &self.moved,
        };
        let mut entry = match new.is_some_and(Entry::is_disabled) && former.can_be_disabled() {
            true => former.disabled(),
            false => former.clone(),
        };
        let narrows = new.filter(|_| stage != Stage::Unchanged);
        let admits_anybody = narrows.is_none_or(|new| narrowing::narrow(&mut entry, new, terms))
            && credentials::renew(&mut entry, new, (stage, terms.is_complete), files);
        match admits_anybody {
            true => Some(entry),
            false if former.can_be_disabled() => Some(former.disabled()),
            false => (!former.grants_access()).then(|| former.clone()),
        }
    }
}

/// The versions of a custom resource that are tried if its `new` one is invalid, and it has nothing
/// in force to fall back to: the one that was `accepted` last, at each stage.
pub(super) fn versions(accepted: &Fragment, new: Option<&Fragment>) -> Vec<Fragment> {
    let fallback = Fallback::of_resource(&accepted.entries, Some(accepted), new);
    let stages = successors(Some(Stage::Renewed), |stage| stage.next());
    let mut all = Vec::from_iter(stages.map(|stage| {
        let is_faulty = true;
        accepted.with_entries(fallback.entries(|_, _| Standing { stage, is_faulty }, &UnreadFiles))
    }));
    all.dedup();
    all
}

/// What a new entry has that admits nobody.
fn harmless_part(new: &Entry, files: &dyn Files) -> Option<Entry> {
    match new.table {
        // The connections of other objects may inherit from it.
        TEMPLATES => new
            .paths()
            .into_iter()
            .all(|path| files.has(path))
            .then(|| new.clone()),
        // It bars the name, for which a certificate or a RADIUS server may vouch.
        "users" if new.is_disabled() => {
            Some(Entry::new(new.table, new.name.clone(), Table::new()).disabled())
        }
        _ => None,
    }
}

/// The entries of a ConfigMap, with what its connections inherit.
pub(super) fn resolved(entries: &[Entry], templates: &Table) -> Vec<Entry> {
    let is_connection = |entry: &Entry| entry.table == PolicyTable::Connections.key();
    let mut connections = Table::new();
    if !templates.is_empty() {
        let own = entries.iter().filter(|entry| is_connection(entry));
        let own = own.map(|entry| (entry.name.clone(), entry.value.clone()));
        connections = with_inherited(own.collect(), templates).unwrap_or_default();
    }
    let complete = |entry: &Entry| match connections.get(&entry.name) {
        Some(value) if is_connection(entry) => Entry {
            value: value.clone(),
            ..entry.clone()
        },
        _ => entry.clone(),
    };
    entries.iter().map(complete).collect()
}

/// The tables of a connection's `remote`: one for each round of authentication.
fn rounds(remote: Option<&Value>) -> Vec<&Table> {
    match remote {
        Some(Value::Array(all)) => all.iter().filter_map(Value::as_table).collect(),
        one => Vec::from_iter(one.and_then(Value::as_table)),
    }
}

/// The same, to be changed.
fn rounds_mut(remote: Option<&mut Value>) -> Vec<&mut Table> {
    match remote {
        Some(Value::Array(all)) => all.iter_mut().filter_map(Value::as_table_mut).collect(),
        one => Vec::from_iter(one.and_then(Value::as_table_mut)),
    }
}
