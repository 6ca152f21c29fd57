//! The syntax of swanctl.conf, as in strongswan.conf(5): sections, includes and references.

use crate::{
    ImportError, SourceLocation,
    files::Files,
    tree::{Section, Setting},
};
use std::{collections::BTreeMap, path::Path, ptr};

/// Deepest nesting of sections, and of references. Only a cycle gets near it.
const MAX_DEPTH: usize = 32;
/// Sections visited while references are resolved. References can multiply a file exponentially.
const MAX_STEPS: usize = 1_000_000;

/// The sections that swanctl reads. All others are templates.
const GROUPS: [&str; 4] = ["connections", "secrets", "pools", "authorities"];

/// Reads a file, with its includes and references resolved.
pub(crate) fn read(files: &Files, file: &Path) -> Result<Section, ImportError> {
    read_groups(files, file, &GROUPS)
}

/// Reads these sections of any file in this syntax.
pub(crate) fn read_groups(
    files: &Files,
    file: &Path,
    groups: &[&str],
) -> Result<Section, ImportError> {
    let mut written = Section::new("", &SourceLocation::new(file, 0));
    parse_file(files, file, &mut written, 0, 0)?;
    let mut resolver = Resolver {
        root: &written,
        steps: 0,
    };
    let mut root = Section::new("", &written.origin);
    root.notes.clone_from(&written.notes);
    for section in &written.sections {
        if groups.contains(&section.name.as_str()) {
            root.sections.push(resolver.merge(section, &[section], 0)?);
        } else if let Some(meant) = groups.iter().find(|g| is_misspelt(&section.name, g)) {
            let problem = format!("expected {meant:?}, found {:?}", section.name);
            return Err(section.origin.error(problem));
        }
    }
    Ok(root)
}

/// Whether a name differs from that of a group only in case or in characters that do not show. The
/// section would be taken for a template, and all in it would be lost.
fn is_misspelt(name: &str, group: &str) -> bool {
    let visible = name.chars().filter(char::is_ascii_graphic);
    visible.collect::<String>().eq_ignore_ascii_case(group)
}

fn parse_file(
    files: &Files,
    file: &Path,
    into: &mut Section,
    includes: usize,
    depth: usize,
) -> Result<(), ImportError> {
    let text = files.read(file)?;
    let mut parser = Parser {
        files,
        rest: &text,
        at: SourceLocation::new(file, 1),
        includes,
        notes: Vec::new(),
    };
    parser.body(into, depth)?;
    into.notes.append(&mut parser.notes);
    match parser.rest.is_empty() {
        true => Ok(()),
        false => Err(parser.at.error("this } closes no section")),
    }
}

struct Parser<'a> {
    files: &'a Files,
    rest: &'a str,
    at: SourceLocation,
    /// The number of includes that led to this file.
    includes: usize,
    notes: Vec<crate::Note>,
}

impl<'a> Parser<'a> {
    /// Reads statements up to a closing brace or the end of the file.
    fn body(&mut self, into: &mut Section, depth: usize) -> Result<(), ImportError> {
        if depth > MAX_DEPTH {
            return Err(self.at.error("sections are nested too deeply"));
        }
        loop {
            self.skip_space();
            if self.rest.is_empty() || self.rest.starts_with('}') {
                return Ok(());
            }
            let at = self.at.clone();
            let name = self.name()?;
            self.take_while(|c| c == ' ' || c == '\t');
            if self.eat('=') {
                let value = self.value()?;
                into.set(Setting::new(name, &value, at));
            } else if name == "include" {
                let pattern = self.value()?;
                let found = self
                    .files
                    .included(&pattern, &at, self.includes, &mut self.notes)?;
                for file in found {
                    parse_file(self.files, &file, into, self.includes + 1, depth)?;
                }
            } else {
                self.section(into.section(name, &at), &at, depth)?;
            }
        }
    }

    /// Reads what follows the name of a section.
    fn section(
        &mut self,
        into: &mut Section,
        at: &SourceLocation,
        depth: usize,
    ) -> Result<(), ImportError> {
        self.skip_space();
        let mut separator = ':';
        while self.eat(separator) {
            self.skip_space();
            let reference = Setting::new("reference", self.name()?, at.clone());
            into.references.push(reference);
            self.skip_space();
            separator = ',';
        }
        if !self.eat('{') {
            return Err(at.error("expected = or { after the name"));
        }
        self.body(into, depth + 1)?;
        match self.eat('}') {
            true => Ok(()),
            false => Err(at.error("this section is not closed")),
        }
    }

    fn name(&mut self) -> Result<&'a str, ImportError> {
        match self.take_while(|c| !c.is_ascii_whitespace() && !"#{}=\":,".contains(c)) {
            "" => Err(self.at.error("expected the name of a setting or section")),
            name => Ok(name),
        }
    }

    /// Reads words and quoted strings, which are joined by single spaces.
    fn value(&mut self) -> Result<String, ImportError> {
        let mut parts = Vec::new();
        loop {
            self.take_while(|c| " \t\r".contains(c));
            if self.eat('"') {
                parts.push(self.quoted()?);
                continue;
            }
            match self.take_while(|c| !" \t\r\n#}\"".contains(c)) {
                "" => return Ok(parts.join(" ")),
                word => parts.push(word.to_owned()),
            }
        }
    }

    fn quoted(&mut self) -> Result<String, ImportError> {
        let (text, length) = unquote(self.rest).ok_or_else(|| self.at.error("unclosed quote"))?;
        self.advance(length);
        Ok(text)
    }

    /// Skips white space and comments.
    fn skip_space(&mut self) {
        self.take_while(|c| c.is_ascii_whitespace());
        while self.eat('#') {
            self.take_while(|c| c != '\n');
            self.take_while(|c| c.is_ascii_whitespace());
        }
    }

    fn eat(&mut self, wanted: char) -> bool {
        let found = self.rest.starts_with(wanted);
        if found {
            self.advance(wanted.len_utf8());
        }
        found
    }

    fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> &'a str {
        self.advance(self.rest.find(|c| !wanted(c)).unwrap_or(self.rest.len()))
    }

    fn advance(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.at.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }
}

/// Decodes a string whose opening quote was just read. Returns it, and the number of bytes up to
/// and including its closing quote.
pub(crate) fn unquote(rest: &str) -> Option<(String, usize)> {
    let mut text = String::new();
    let mut characters = rest.char_indices().filter(|(_, c)| *c != '\r');
    loop {
        match characters.next()? {
            (at, '"') => return Some((text, at + 1)),
            (_, '\\') => match characters.next()?.1 {
                '\n' => {}
                'n' => text.push('\n'),
                'r' => text.push('\r'),
                't' => text.push('\t'),
                other => text.push(other),
            },
            (_, other) => text.push(other),
        }
    }
}

/// Resolves references. A section is seen as layers: itself, then what it inherits from.
struct Resolver<'a> {
    root: &'a Section,
    steps: usize,
}

impl<'a> Resolver<'a> {
    /// Merges sections of the same name, of which `first` has priority.
    fn merge(
        &mut self,
        first: &Section,
        sections: &[&'a Section],
        depth: usize,
    ) -> Result<Section, ImportError> {
        let mut merged = Section::new(&first.name, &first.origin);
        let mut order = Vec::new();
        let mut inner: BTreeMap<&str, Vec<&Section>> = BTreeMap::new();
        for layer in self.layers(sections, depth)? {
            merged.notes.extend_from_slice(&layer.notes);
            for setting in &layer.settings {
                if merged.get(&setting.key).is_none() {
                    merged.settings.push(setting.clone());
                }
            }
            for section in &layer.sections {
                let same = inner.entry(&section.name).or_default();
                if same.is_empty() {
                    order.push(section);
                }
                same.push(section);
            }
        }
        // An empty value hides an inherited one, and stands for the default.
        merged.settings.retain(|s| !s.value.is_empty());
        for section in order {
            let same = &inner[section.name.as_str()];
            merged.sections.push(self.merge(section, same, depth + 1)?);
        }
        Ok(merged)
    }

    /// The sections, each followed by those it refers to.
    fn layers(
        &mut self,
        sections: &[&'a Section],
        depth: usize,
    ) -> Result<Vec<&'a Section>, ImportError> {
        let mut layers: Vec<&Section> = Vec::new();
        let mut pending: Vec<&Section> = sections.iter().rev().copied().collect();
        while let Some(section) = pending.pop() {
            self.steps += 1;
            if depth > MAX_DEPTH || self.steps > MAX_STEPS {
                return Err(section.origin.error("the references have no end"));
            }
            if !layers.iter().any(|seen| ptr::eq(*seen, section)) {
                layers.push(section);
                for reference in section.references.iter().rev() {
                    pending.extend(self.find(reference, depth + 1)?.into_iter().rev());
                }
            }
        }
        Ok(layers)
    }

    /// The sections with an absolute name, which may lead through inherited ones.
    fn find(&mut self, name: &Setting, depth: usize) -> Result<Vec<&'a Section>, ImportError> {
        let mut found = vec![self.root];
        for part in name.value.split('.') {
            let inner = self.layers(&found, depth)?.into_iter();
            let inner = inner.flat_map(|layer| &layer.sections);
            found = inner.filter(|section| section.name == part).collect();
        }
        if found.is_empty() {
            let problem = format!("there is no section {:?} to inherit from", name.value);
            return Err(name.origin.error(problem));
        }
        Ok(found)
    }
}
