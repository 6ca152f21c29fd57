//! The keys that are called ignored: with or without them, the source's daemon treats peers and
//! traffic alike. Tests add each to a source, and compare what results.

use crate::{
    Format, NoteKind,
    keywords::{Place, ROWS, Row, Treatment},
    tree::Section,
};
use std::sync::LazyLock;

/// Keys that have no effect on peers and traffic, for the same reason.
#[derive(Clone, Copy, Debug)]
pub struct IgnoredKeys {
    /// The format that has the keys.
    pub format: Format,
    /// The part of the source that has the keys.
    pub place: Place,
    /// Each as `KEY=VALUE`, separated by spaces. A key with dots stands for its whole section.
    examples: &'static str,
    /// Why the keys have no effect.
    pub reason: &'static str,
}

/// All keys that get a note of the kind [`NoteKind::Ignored`].
pub static IGNORED: LazyLock<Vec<IgnoredKeys>> = LazyLock::new(|| {
    let is_ignored = |row: &&Row| row.treatment == Treatment::Note(NoteKind::Ignored);
    let keys = |row: &Row| IgnoredKeys {
        format: row.format,
        place: row.place,
        examples: row.entries,
        reason: row.detail,
    };
    ROWS.iter().filter(is_ignored).map(keys).collect()
});

impl IgnoredKeys {
    /// Each key, with a value for tests.
    pub fn examples(&self) -> impl Iterator<Item = (&'static str, &'static str)> + use<> {
        self.examples.split(' ').filter_map(|e| e.split_once('='))
    }

    fn has(&self, key: &str) -> bool {
        let mut examples = self.examples();
        examples.any(|(listed, _)| listed.split('.').next() == key.split('.').next())
    }
}

/// Consumes the ignored keys of a section, and notes them.
pub(crate) fn take(section: &mut Section, format: Format, place: Place) {
    let is_here = |keys: &&IgnoredKeys| (keys.format, keys.place) == (format, place);
    for keys in IGNORED.iter().filter(is_here) {
        let settings = section.settings.extract_if(.., |s| keys.has(&s.key));
        let notes = settings.map(|setting| setting.note(NoteKind::Ignored, keys.reason));
        section.notes.extend(notes);
    }
}
