//! The syntax of ipsec.conf: sections, includes, `also` and `%default`.

use crate::{
    Format, ImportError, Note, NoteKind, SourceLocation,
    files::Files,
    swanctl::unquote,
    tree::{Section, Setting},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

const DEFAULT: &str = "%default";
/// Deepest nesting of `also`, which bounds the recursion.
const MAX_DEPTH: usize = 32;

/// The type of a section, and its name.
type Heading = (&'static str, String);

/// The sections of a file as written: with repeated keys, and with `also`.
pub(super) struct Source {
    format: Format,
    origin: SourceLocation,
    pub(super) sections: BTreeMap<Heading, Section>,
    order: Vec<Heading>,
    /// The section that further settings belong to.
    current: Option<Heading>,
    pub(super) notes: Vec<Note>,
}

pub(super) fn read(files: &Files, file: &Path, format: Format) -> Result<Source, ImportError> {
    let mut source = Source {
        format,
        origin: SourceLocation::new(file, 0),
        sections: BTreeMap::new(),
        order: Vec::new(),
        current: None,
        notes: Vec::new(),
    };
    source.parse(files, file, 0)?;
    Ok(source)
}

impl Source {
    fn parse(&mut self, files: &Files, file: &Path, depth: usize) -> Result<(), ImportError> {
        let text = files.read(file)?;
        let mut rest = text.as_str();
        let mut at = SourceLocation::new(file, 1);
        while let Some(line) = rest.split_inclusive('\n').next() {
            let code = without_comment(line);
            let mut length = line.len();
            match code.split_whitespace().collect::<Vec<_>>()[..] {
                [] | ["version", _] => {}
                ["include", pattern] => {
                    let pattern = pattern.trim_matches('"');
                    for file in files.included(pattern, &at, depth, &mut self.notes)? {
                        self.parse(files, &file, depth + 1)?;
                    }
                }
                ["conn", name] => self.begin("conn", name, &at),
                ["ca", name] => self.begin("ca", name, &at),
                ["config", "setup"] => self.begin("config", "setup", &at),
                _ if code.contains('=') => length = self.setting(rest, line, &at)?,
                _ => return Err(at.error("expected conn, ca, config, include or KEY=VALUE")),
            }
            at.line += rest[..length].matches('\n').count();
            rest = &rest[length..];
        }
        Ok(())
    }

    fn begin(&mut self, kind: &'static str, name: &str, at: &SourceLocation) {
        let heading = (kind, name.trim_matches('"').to_owned());
        if !self.sections.contains_key(&heading) {
            let section = Section::new(&heading.1, at);
            self.sections.insert(heading.clone(), section);
            self.order.push(heading.clone());
        }
        self.current = Some(heading);
    }

    /// Reads the setting in `line`, with which `rest` begins. Returns the bytes that it covers.
    fn setting(
        &mut self,
        rest: &str,
        line: &str,
        at: &SourceLocation,
    ) -> Result<usize, ImportError> {
        let (key, written) = line.split_once('=').unwrap_or_default();
        let mut key = key.trim().to_ascii_lowercase();
        let is_libreswan = self.format == Format::Libreswan;
        if is_libreswan {
            key = key.replace('_', "-");
        }
        let (value, length) = match written.trim_start().strip_prefix('"') {
            Some(inside) => {
                let start = line.len() - inside.len();
                // Only strongSwan has escapes, and values of several lines.
                let found = match is_libreswan {
                    true => inside.split_once('"').map(|(v, _)| (v.into(), v.len() + 1)),
                    false => unquote(&rest[start..]),
                };
                let (value, length) = found.ok_or_else(|| at.error("unclosed quote"))?;
                let after = &rest[start + length..];
                let tail = after.split_inclusive('\n').next().unwrap_or_default();
                if !without_comment(tail).trim().is_empty() {
                    return Err(at.error("expected nothing after the closing quote"));
                }
                (value, start + length + tail.len())
            }
            None => {
                let words: Vec<&str> = without_comment(written).split_whitespace().collect();
                (words.join(" "), line.len())
            }
        };
        let section = self.current.as_ref().and_then(|h| self.sections.get_mut(h));
        let section = section.ok_or_else(|| at.error("this setting is in no section"))?;
        if !key.starts_with("x-") {
            section
                .settings
                .push(Setting::new(&key, &value, at.clone()));
        }
        Ok(length)
    }

    /// The section `config setup`.
    pub(super) fn setup(&self) -> Result<Section, ImportError> {
        match self.sections.get(&("config", "setup".to_owned())) {
            Some(section) => self.resolve("config", section),
            None => Ok(Section::new("setup", &self.origin)),
        }
    }

    /// The sections of a type that the daemon loads, with all that they inherit.
    pub(super) fn loaded(
        &self,
        kind: &'static str,
        notes: &mut Vec<Note>,
    ) -> Result<Vec<Section>, ImportError> {
        let settings = self.sections.values().flat_map(|section| &section.settings);
        let templates = settings.filter(|s| is_also(s)).flat_map(Setting::items);
        let templates: BTreeSet<&str> = templates.collect();
        let mut loaded = Vec::new();
        for heading in self.order.iter().filter(|h| h.0 == kind && h.1 != DEFAULT) {
            let section = self.resolve(kind, &self.sections[heading])?;
            if section.value("auto").is_some_and(|auto| auto != "ignore") {
                loaded.push(section);
            } else if !templates.contains(section.name.as_str()) {
                let text = format!("{kind} {}: without auto, it is not loaded", section.name);
                notes.push(section.origin.note(NoteKind::Ignored, text));
            }
        }
        Ok(loaded)
    }

    fn resolve(&self, kind: &'static str, section: &Section) -> Result<Section, ImportError> {
        let mut resolved = Section::new(&section.name, &section.origin);
        let mut seen = BTreeSet::from([section.name.clone()]);
        let mut candidates = self.candidates(kind, section, &mut seen, 0)?;
        if let Some(defaults) = self.sections.get(&(kind, DEFAULT.to_owned())) {
            candidates.extend(self.candidates(kind, defaults, &mut seen, 0)?);
        }
        for setting in candidates {
            if resolved.get(&setting.key).is_none() {
                resolved.settings.push(setting);
            }
        }
        // An empty value hides an inherited one, and stands for the default.
        resolved.settings.retain(|s| !s.value.is_empty());
        Ok(resolved)
    }

    /// The settings of a section and of those it names in `also`; the first of each key counts.
    fn candidates(
        &self,
        kind: &'static str,
        section: &Section,
        seen: &mut BTreeSet<String>,
        depth: usize,
    ) -> Result<Vec<Setting>, ImportError> {
        let mut ordered: Vec<&Setting> = section.settings.iter().collect();
        // In Libreswan the first definition counts, with `also` expanded in place. In strongSwan
        // the last one does, and a section's own ones beat inherited ones.
        if self.format == Format::StrongSwan || section.name == DEFAULT {
            ordered.reverse();
            ordered.sort_by_key(|setting| is_also(setting));
        }
        let mut all = Vec::new();
        for setting in ordered {
            if !is_also(setting) {
                all.push(setting.clone());
                continue;
            }
            for name in setting.items() {
                let Some(other) = self.sections.get(&(kind, name.to_owned())) else {
                    return Err(setting.origin.error(format!("there is no {kind} {name:?}")));
                };
                if depth >= MAX_DEPTH {
                    return Err(setting.origin.error("also is nested too deeply"));
                }
                if seen.insert(name.to_owned()) {
                    let inherited = self.candidates(kind, other, seen, depth + 1)?.into_iter();
                    let flips = setting.key == "alsoflip";
                    all.extend(inherited.map(|s| if flips { flipped(s) } else { s }));
                }
            }
        }
        Ok(all)
    }
}

fn is_also(setting: &Setting) -> bool {
    matches!(setting.key.as_str(), "also" | "alsoflip")
}

fn flipped(mut setting: Setting) -> Setting {
    if let Some(rest) = setting.key.strip_prefix("left") {
        setting.key = format!("right{rest}");
    } else if let Some(rest) = setting.key.strip_prefix("right") {
        setting.key = format!("left{rest}");
    }
    setting
}

/// A comment begins with a `#` at the start of a word, unlike the one in `@#0a0b`.
fn without_comment(line: &str) -> &str {
    let begins_word = |at: &usize| *at == 0 || line[..*at].ends_with([' ', '\t']);
    let comment = line.match_indices('#').map(|(at, _)| at).find(begins_word);
    &line[..comment.unwrap_or(line.len())]
}
