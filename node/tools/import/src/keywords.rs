//! Reads and applies the table of all keywords, `keywords.txt`, which describes its own form.

use crate::{
    Format::{self, Libreswan, StrongSwan, Swanctl},
    NoteKind::{self, Changed, Ignored, LeftOut},
    translate::Same,
    tree::{Section, Setting, Unsupported},
    values,
};
use std::{mem, sync::LazyLock};

/// The part of a source that a key is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// `config setup`; for [`Format::Swanctl`], the section `charon` of any strongswan.conf.
    Daemon,
    /// A connection, or a `conn`.
    Connection,
    /// A `conn`, after `left` or `right`. Those two words alone are the key `host`.
    End,
    /// A `conn`, after the `left` or `right` that stands for the peer.
    Peer,
    /// A child of a connection.
    Child,
    /// An authentication round.
    Round,
    /// A pool.
    Pool,
    /// An authority, a `ca`, or the section of a certificate in a round.
    Certificate,
    /// A secret in swanctl.conf.
    Secret,
}

/// Whether the table of keywords has a row for this one in this very dialect.
#[must_use]
pub fn has_keyword(format: Format, place: Place, key: &str) -> bool {
    rows(format, place).any(|row| row.has(key))
}

/// Keywords of one dialect that are treated alike.
pub(crate) struct Row {
    pub(crate) format: Format,
    pub(crate) place: Place,
    /// Each as `KEY` or `KEY=VALUE`, separated by spaces.
    pub(crate) entries: &'static str,
    pub(crate) treatment: Treatment,
    /// The values, or the text of the note.
    pub(crate) detail: &'static str,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Treatment {
    Alias(&'static str),
    To(Place, &'static str),
    Code,
    Same(Same),
    Note(NoteKind),
    Untranslated,
    Reveals,
}

/// The table is a constant, so a malformed row fails every test of this crate.
pub(crate) static ROWS: LazyLock<Vec<Row>> = LazyLock::new(|| {
    let text: &str = include_str!("keywords.txt").replace("\n   ", " ").leak();
    let mut place = Place::Daemon;
    let lines = text
        .lines()
        .filter(|l| !l.is_empty() && !l.starts_with('#'));
    let read = |line| parse(line, &mut place).unwrap_or_else(|| panic!("keywords.txt: {line}"));
    lines.flat_map(read).collect()
});

pub(crate) fn rows(format: Format, place: Place) -> impl Iterator<Item = &'static Row> {
    ROWS.iter()
        .filter(move |row| row.format == format && row.place == place)
}

/// Resolves the aliases of a section, adds its defaults, and puts its values in our words.
pub(crate) fn normalise(section: &mut Section, format: Format, place: Place) {
    // Settings are in the order of their precedence, which holds across the names of a keyword.
    for mut setting in mem::take(&mut section.settings) {
        if let Some(Treatment::Alias(key)) = find(format, place, &setting).map(|r| r.treatment) {
            setting.key = key.to_owned();
        }
        section.inherit([&setting]);
    }
    for (key, default) in rows(format, place).flat_map(Row::defaults) {
        section.imply(key, default);
    }
    for mut setting in mem::take(&mut section.settings) {
        if let Some(row) = find(format, place, &setting).filter(|row| row.maps_values()) {
            match row.our_word(&setting.value) {
                Some("") => continue,
                Some(ours) => setting.value = ours.to_owned(),
                // A value that moves on is checked where it arrives.
                None if row.detail.ends_with('*') || row.treatment != Treatment::Code => {}
                None => section.note(&setting, LeftOut, "the value is not understood"),
            }
        }
        section.settings.push(setting);
    }
}

/// Moves the settings that only get another name to `to`, which is this `part` of a swanctl.conf.
pub(crate) fn transfer(
    from: &mut Section,
    format: Format,
    place: Place,
    to: &mut Section,
    part: Place,
) {
    for setting in mem::take(&mut from.settings) {
        match find(format, place, &setting).map(|row| row.treatment) {
            Some(Treatment::To(target, key)) if target == part => {
                to.set(setting.reworded(key, &setting.value));
            }
            _ => from.settings.push(setting),
        }
    }
}

/// The notes for settings that remain after translation.
pub(crate) fn unsupported(format: Format, place: Place) -> Vec<Unsupported> {
    let note = |row: &Row| match row.treatment {
        Treatment::Note(kind @ (Changed | LeftOut)) => Some((row.entries, kind, row.detail)),
        _ => None,
    };
    with_fallback(format, place).filter_map(note).collect()
}

/// The dialects of ipsec.conf have a common ancestor, so old files have keywords of both.
fn with_fallback(format: Format, place: Place) -> impl Iterator<Item = &'static Row> {
    let formats: &[Format] = match format {
        Swanctl => &[Swanctl],
        StrongSwan => &[StrongSwan, Libreswan],
        Libreswan => &[Libreswan, StrongSwan],
    };
    formats.iter().flat_map(move |format| rows(*format, place))
}

fn find(format: Format, place: Place, setting: &Setting) -> Option<&'static Row> {
    with_fallback(format, place).find(|row| row.has(&setting.key))
}

impl Row {
    pub(crate) fn keys(&self) -> impl Iterator<Item = &'static str> {
        self.entries.split(' ').filter_map(|e| e.split('=').next())
    }

    fn has(&self, key: &str) -> bool {
        self.treatment != Treatment::Reveals && self.keys().any(|listed| listed == key)
    }

    fn defaults(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let pairs = self.entries.split(' ').filter_map(|e| e.split_once('='));
        pairs.filter(|_| !matches!(self.treatment, Treatment::Note(_) | Treatment::Reveals))
    }

    fn maps_values(&self) -> bool {
        matches!(self.treatment, Treatment::To(..) | Treatment::Code) && !self.detail.is_empty()
    }

    fn our_word(&self, value: &str) -> Option<&'static str> {
        let value = value.replace(' ', "").to_ascii_lowercase();
        self.detail.split(' ').find_map(|word| {
            let (theirs, ours) = word.split_once('>').unwrap_or((word, word));
            values::are_same(theirs, &value).then_some(ours)
        })
    }
}

/// The rows of a line, one for each of its dialects. A heading has none, and sets the place.
fn parse(line: &'static str, place: &mut Place) -> Option<Vec<Row>> {
    if let Some(heading) = line.strip_prefix('[') {
        *place = parse_place(heading.strip_suffix(']')?)?;
        return Some(Vec::new());
    }
    let (dialects, rest) = line.split_once(' ')?;
    let mut columns = rest.split(" | ").map(str::trim);
    let entries = columns.next()?;
    let words = Vec::from_iter(columns.next()?.split(' '));
    let detail = columns.next().unwrap_or_default();
    let treatment = match words[..] {
        ["alias", key] => Treatment::Alias(key),
        ["to", part, key] => Treatment::To(parse_place(part)?, key),
        ["code", _] => Treatment::Code,
        ["boolean"] => Treatment::Same(Same::Boolean),
        ["time"] => Treatment::Same(Same::Time),
        ["amount"] => Treatment::Same(Same::Amount),
        ["list"] => Treatment::Same(Same::List),
        ["text"] => Treatment::Same(Same::Text),
        ["word"] => Treatment::Same(Same::Word(detail)),
        ["changed"] => Treatment::Note(Changed),
        ["left-out"] => Treatment::Note(LeftOut),
        ["ignored"] => Treatment::Note(Ignored),
        ["untranslated"] => Treatment::Untranslated,
        ["reveals"] => Treatment::Reveals,
        _ => return None,
    };
    let row = |letter| {
        Some(Row {
            format: [StrongSwan, Libreswan, Swanctl]["SLW".find(letter)?],
            place: *place,
            entries,
            treatment,
            detail,
        })
    };
    dialects.chars().map(row).collect()
}

fn parse_place(name: &str) -> Option<Place> {
    Some(match name {
        "daemon" => Place::Daemon,
        "connection" => Place::Connection,
        "end" => Place::End,
        "peer" => Place::Peer,
        "child" => Place::Child,
        "round" => Place::Round,
        "pool" => Place::Pool,
        "certificate" => Place::Certificate,
        "secret" => Place::Secret,
        _ => return None,
    })
}
