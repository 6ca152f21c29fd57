//! What each source has had to give up on the way to a valid document.

use super::{
    document::Blame,
    fallback::{Stage, Standing},
    fragment::Entry,
};
use std::collections::{BTreeMap, BTreeSet};

/// What a source contributes to a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Version(usize),
    /// The entries in force, less what the newest version takes away.
    Fallback,
    /// The entries in force, less those that the newest version removes or disables.
    Pinned,
    /// Only the placeholders of the connections in force.
    Nothing,
}

/// The source, the table and the name of an entry.
type EntryKey = (usize, &'static str, String);

fn key_of(source: usize, entry: &Entry) -> EntryKey {
    (source, entry.table, entry.name.clone())
}

impl Blame {
    fn key(&self) -> EntryKey {
        (self.source, self.table, self.name.clone())
    }
}

/// All that has been given up so far.
#[derive(Clone, Default)]
pub(super) struct Setbacks {
    /// The reasons against versions, by the index of the source and that of the version.
    versions: BTreeMap<(usize, usize), String>,
    /// The entries that are blamed for that. An empty table stands for the whole source.
    faulty: BTreeSet<EntryKey>,
    /// The entries of fallbacks that have turned out to be invalid at an earlier stage.
    stages: BTreeMap<EntryKey, Stage>,
    /// Entries in force that have become invalid, as when their pool is deleted.
    dropped: BTreeSet<EntryKey>,
    /// Those of them whose placeholders are refused too.
    abandoned: BTreeSet<EntryKey>,
    /// The sources that stay as they are in force, with the reasons.
    pub(super) pinned: BTreeMap<usize, String>,
}

/// A refusal that no source can answer by giving a version up.
#[derive(Debug)]
pub(super) struct Conflict {
    pub(super) reason: String,
    /// The entries in force that are blamed, if any.
    pub(super) blames: Vec<Blame>,
    /// By the index of the source.
    pub(super) choices: Vec<Choice>,
}

impl Setbacks {
    /// Gives up what is blamed for the `refusal` of a document with these choices.
    pub(super) fn give_up(
        &mut self,
        choices: &[Choice],
        blames: Vec<Blame>,
        refusal: &str,
    ) -> Result<(), Conflict> {
        let mut has_given_up = false;
        // An entry may have several errors, and takes one step for all of them.
        let mut stepped = BTreeSet::new();
        for blame in &blames {
            match choices[blame.source] {
                Choice::Version(version) => {
                    self.refuse(version, blame);
                    has_given_up = true;
                }
                Choice::Fallback if stepped.insert(blame.key()) => {
                    let stage = self.stages.entry(blame.key()).or_default();
                    if let Some(next) = stage.next() {
                        *stage = next;
                        has_given_up = true;
                    }
                }
                Choice::Fallback | Choice::Pinned | Choice::Nothing => {}
            }
        }
        has_given_up.ok_or_else(|| Conflict {
            reason: blames.first().map_or(refusal, |b| &b.reason).to_owned(),
            choices: choices.to_vec(),
            blames,
        })
    }

    /// Gives up a version of the source that is blamed.
    pub(super) fn refuse(&mut self, version: usize, blame: &Blame) {
        let reason = self.versions.entry((blame.source, version));
        reason.or_insert_with(|| blame.reason.clone());
        self.faulty.insert(blame.key());
    }

    /// Leaves the entries out that a conflict blames. Returns whether there are any.
    pub(super) fn drop_blamed(&mut self, conflict: &Conflict) -> bool {
        let blamed = BTreeSet::from_iter(conflict.blames.iter().map(Blame::key));
        let mut has_dropped = false;
        for key in blamed {
            has_dropped |= self.dropped.insert(key.clone()) || self.abandoned.insert(key);
        }
        has_dropped
    }

    pub(super) fn is_abandoned(&self, source: usize, entry: &Entry) -> bool {
        self.abandoned.contains(&key_of(source, entry))
    }

    pub(super) fn is_dropped(&self, source: usize, entry: &Entry) -> bool {
        self.dropped.contains(&key_of(source, entry))
    }

    pub(super) fn has_dropped(&self, source: usize) -> bool {
        let next = self.dropped.range((source, "", String::new())..).next();
        next.is_some_and(|(own, ..)| *own == source)
    }

    /// The first of so many versions of a source that has not been given up.
    pub(super) fn version(&self, source: usize, count: usize) -> Option<usize> {
        (0..count).find(|version| !self.versions.contains_key(&(source, *version)))
    }

    /// The standing of a `former` entry of a source, which may have a `new` version.
    pub(super) fn standing(&self, source: usize, former: &Entry, new: Option<&Entry>) -> Standing {
        let stage = match self.pinned.contains_key(&source) {
            true => Some(Stage::Unchanged),
            false => self.stages.get(&key_of(source, former)).copied(),
        };
        let is_blamed = new.is_some_and(|new| self.faulty.contains(&key_of(source, new)));
        Standing {
            stage: stage.unwrap_or_default(),
            is_faulty: is_blamed || self.faulty.contains(&(source, "", String::new())),
        }
    }

    /// The reason why the newest version of a source is not in force.
    pub(super) fn reason(&self, source: usize) -> Option<&String> {
        self.versions.get(&(source, 0)).or(self.pinned.get(&source))
    }
}
