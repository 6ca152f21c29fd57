//! Sections and settings as read. They may hold secrets, so they do not implement `Debug`.

use crate::{Note, NoteKind, SourceLocation, values};

/// A key with its value.
#[derive(Clone)]
pub(crate) struct Setting {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) origin: SourceLocation,
    /// The setting's name in notes: in the words of the source, even once it is reworded.
    cited: String,
}

impl Setting {
    pub(crate) fn new(key: &str, value: &str, origin: SourceLocation) -> Self {
        // Raw public keys fill many lines.
        let shown: String = value.chars().take(80).collect();
        let more = if shown.len() < value.len() { "…" } else { "" };
        Self {
            key: key.to_owned(),
            value: value.to_owned(),
            origin,
            cited: format!("{key} = {shown}{more}"),
        }
    }

    /// The same setting in other words.
    pub(crate) fn reworded(&self, key: &str, value: impl Into<String>) -> Self {
        Self {
            key: key.to_owned(),
            value: value.into(),
            ..self.clone()
        }
    }

    /// The key in the words of the source, unless it may be the last line of a secret in Base64.
    fn safe_name(&self) -> &str {
        let is_padding = self.value.chars().all(|c| c == '=');
        let key = self.cited.split(' ').next().unwrap_or_default();
        if is_padding { "a setting" } else { key }
    }

    /// A note that quotes the setting. Not for secrets.
    pub(crate) fn note(&self, kind: NoteKind, why: &str) -> Note {
        self.origin.note(kind, format!("{}: {why}", self.cited))
    }

    /// The items of a list with commas. One in single quotes may contain commas itself.
    pub(crate) fn items(&self) -> impl Iterator<Item = &str> {
        let mut is_quoted = false;
        let items = self.value.split(move |letter| {
            is_quoted ^= letter == '\'';
            letter == ',' && !is_quoted
        });
        let items = items.map(|item| item.trim().trim_matches('\''));
        items.filter(|item| !item.is_empty())
    }
}

/// A named group of settings and sections, each in the order of the source.
#[derive(Clone)]
pub(crate) struct Section {
    pub(crate) name: String,
    pub(crate) origin: SourceLocation,
    pub(crate) settings: Vec<Setting>,
    pub(crate) sections: Vec<Section>,
    /// The sections that this section inherits from, until they are resolved.
    pub(crate) references: Vec<Setting>,
    pub(crate) notes: Vec<Note>,
}

/// The treatment of settings that have no counterpart: their keys, separated by spaces, the
/// consequence, and its reason. A setting needs no note if it is switched off or, where the key is
/// listed as `KEY=VALUE`, if it has that value.
pub(crate) type Unsupported = (&'static str, NoteKind, &'static str);

impl Section {
    pub(crate) fn new(name: &str, origin: &SourceLocation) -> Self {
        Self {
            name: name.to_owned(),
            origin: origin.clone(),
            settings: Vec::new(),
            sections: Vec::new(),
            references: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Setting> {
        self.settings.iter().find(|s| s.key == key)
    }

    pub(crate) fn value(&self, key: &str) -> Option<&str> {
        self.get(key).map(|s| s.value.as_str())
    }

    /// Adds a setting, or replaces the one with its key.
    pub(crate) fn set(&mut self, setting: Setting) {
        match self.settings.iter_mut().find(|s| s.key == setting.key) {
            Some(old) => *old = setting,
            None => self.settings.push(setting),
        }
    }

    /// Adds a setting that the source implies, unless there is one with this key.
    pub(crate) fn imply(&mut self, key: &str, value: &str) {
        if self.get(key).is_none() {
            self.set(Setting::new(key, value, self.origin.clone()));
        }
    }

    /// Adds those of these settings whose keys this section lacks.
    pub(crate) fn inherit<'a>(&mut self, settings: impl IntoIterator<Item = &'a Setting>) {
        for setting in settings {
            if self.get(&setting.key).is_none() {
                self.settings.push(setting.clone());
            }
        }
    }

    /// Consumes a setting.
    pub(crate) fn take(&mut self, key: &str) -> Option<Setting> {
        let at = self.settings.iter().position(|s| s.key == key)?;
        Some(self.settings.remove(at))
    }

    /// Consumes a setting and parses it. If it is malformed, the section is left out.
    pub(crate) fn take_as<T>(&mut self, key: &str, parse: fn(&str) -> Option<T>) -> Option<T> {
        let setting = self.take(key)?;
        let parsed = parse(&setting.value);
        if parsed.is_none() {
            self.note(&setting, NoteKind::LeftOut, "the value is not understood");
        }
        parsed
    }

    /// The subsection of this name, which is added if there is none.
    pub(crate) fn section(&mut self, name: &str, origin: &SourceLocation) -> &mut Self {
        let found = self.sections.iter().position(|s| s.name == name);
        let at = found.unwrap_or_else(|| {
            self.sections.push(Self::new(name, origin));
            self.sections.len() - 1
        });
        &mut self.sections[at]
    }

    /// The sections in a subsection that only groups others.
    pub(crate) fn group_mut(&mut self, name: &str) -> impl Iterator<Item = &mut Self> {
        let group = self.sections.iter_mut().find(|s| s.name == name);
        group.into_iter().flat_map(|group| &mut group.sections)
    }

    /// Consumes the subsections whose names begin with `prefix`.
    pub(crate) fn take_sections(&mut self, prefix: &str) -> Vec<Self> {
        let taken = self.sections.extract_if(.., |s| s.name.starts_with(prefix));
        taken.collect()
    }

    /// Consumes a subsection that only groups others, and returns those.
    pub(crate) fn take_group(&mut self, name: &str) -> Vec<Self> {
        let Some(at) = self.sections.iter().position(|s| s.name == name) else {
            return Vec::new();
        };
        let group = self.sections.remove(at);
        self.notes.extend(group.notes);
        for stray in group.settings {
            let text = format!("{}: {name} holds sections, not settings", stray.safe_name());
            self.notes.push(stray.origin.note(NoteKind::Changed, text));
        }
        group.sections
    }

    pub(crate) fn note(&mut self, setting: &Setting, kind: NoteKind, why: &str) {
        self.notes.push(setting.note(kind, why));
    }

    /// Adds a note on the section as a whole.
    pub(crate) fn remark(&mut self, kind: NoteKind, why: &str) {
        let text = format!("{}: {why}", self.name);
        self.notes.push(self.origin.note(kind, text));
    }

    /// Returns all notes, with one for everything that was not consumed. An unknown setting
    /// leaves the section out.
    pub(crate) fn finish(self, unsupported: &[Unsupported]) -> Vec<Note> {
        let unknown = (NoteKind::LeftOut, "not known, and it may be a restriction");
        self.finish_or(unsupported, unknown)
    }

    /// The same with another consequence and reason for what is unknown.
    pub(crate) fn finish_or(
        mut self,
        unsupported: &[Unsupported],
        (otherwise, reason): (NoteKind, &str),
    ) -> Vec<Note> {
        for setting in &self.settings {
            let listed = |rule: &Unsupported| Some((is_neutral(setting, rule.0)?, *rule));
            match unsupported.iter().find_map(listed) {
                Some((true, _)) => {}
                Some((false, (_, kind, why))) => self.notes.push(setting.note(kind, why)),
                None => {
                    // The value is not quoted: a misspelt key may hold a secret.
                    let text = format!("{}: {reason}", setting.safe_name());
                    self.notes.push(setting.origin.note(otherwise, text));
                }
            }
        }
        for section in &self.sections {
            let text = format!("section {}: {reason}", section.name);
            self.notes.push(section.origin.note(otherwise, text));
        }
        self.notes
    }
}

/// Whether a setting has the value that needs no note; `None` if it is not among `keys`.
fn is_neutral(setting: &Setting, keys: &str) -> Option<bool> {
    keys.split(' ')
        .find_map(|entry| match entry.split_once('=') {
            Some((key, value)) => {
                (key == setting.key).then(|| values::are_same(value, &setting.value))
            }
            None => (entry == setting.key).then(|| values::is_off(&setting.value)),
        })
}
