//! The files of a configuration: the main one and those that it includes.
//!
//! Only [`Sources::read`] follows `include`. A document that arrives through the API brings the
//! texts of its included files along, so a caller cannot make a member parse, and quote in its
//! errors, a file of the member's own.
//!
//! The texts are laid end to end, so that one byte offset names a file and a place in it.

use crate::{ConfigLoadError, Problem, Severity, advice, bounds, problem::Place, tree};
use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read},
    ops::Range,
    path::{Path, PathBuf},
};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

/// The key that names further files.
pub(crate) const INCLUDE: &str = "include";
evergate_catalog::limits! {
    /// Nesting of includes. The same as in swanctl.conf.
    const MAX_DEPTH: usize = 10;
}
/// Maximum size of all files together, in bytes: far more than a policy that can be replicated.
const MAX_BYTES: usize = 64 << 20;

/// An included file. It may hold secrets, and therefore has no `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct IncludedFile {
    /// The file's path: absolute, or from the directory of the main file.
    pub name: String,
    /// The file's contents, without `include`.
    pub text: String,
}

/// The texts of a configuration.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Sources {
    /// The main file, without `include`.
    pub main: String,
    /// The other files, in the order in which their tables follow those of the main one.
    pub included: Vec<IncludedFile>,
}

impl Sources {
    /// Reads a file and all that it includes. Each `include` is replaced by blanks, which keeps
    /// lines and columns. A file is read once, however often it is named.
    ///
    /// # Errors
    /// If a file cannot be read, or has an `include` that is wrong or cannot be parsed.
    pub fn read(path: &Path) -> Result<Self, ConfigLoadError> {
        Self::read_listing(path).map(|(sources, _)| sources)
    }

    /// Like [`Self::read`], and lists the paths on which the includes depend.
    pub(crate) fn read_listing(path: &Path) -> Result<(Self, IncludePaths), ConfigLoadError> {
        let file = fs::File::open(path).map_err(|error| ConfigLoadError::Unreadable {
            path: path.display().to_string(),
            error,
        })?;
        Self::follow_includes(file, path)
    }

    /// Like [`Self::read`], but the main text comes from `input`. `path` names it in errors, and
    /// relative paths start beside it.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn read_from(input: impl Read, path: &Path) -> Result<Self, ConfigLoadError> {
        Self::follow_includes(input, path).map(|(sources, _)| sources)
    }

    fn follow_includes(
        input: impl Read,
        path: &Path,
    ) -> Result<(Self, IncludePaths), ConfigLoadError> {
        let shown = path.display().to_string();
        let mut reader = SourceReader {
            directory: directory_of(path),
            seen: BTreeSet::from_iter(path.canonicalize()),
            bytes: 0,
            included: Vec::new(),
            paths: Some(Vec::new()),
        };
        let main = reader.text(input).map_err(|error| {
            let path = shown.clone();
            ConfigLoadError::Unreadable { path, error }
        })?;
        let main = reader.follow(None, &main, 0).map_err(|problem| {
            let path = shown;
            let problems = vec![problem];
            ConfigLoadError::Invalid { path, problems }
        })?;
        let included = reader.included;
        Ok((Self { main, included }, reader.paths))
    }
}

impl From<String> for Sources {
    /// A document that includes nothing.
    fn from(main: String) -> Self {
        Self {
            main,
            included: Vec::new(),
        }
    }
}

/// The directory from which the relative paths in a file start.
pub(crate) fn directory_of(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new(""))
}

/// The included files, and the directories in which patterns match. `None` if a pattern spans
/// several directories.
type IncludePaths = Option<Vec<PathBuf>>;

/// The state of [`Sources::read`].
struct SourceReader<'a> {
    /// The directory of the main file.
    directory: &'a Path,
    /// The canonical paths of the files read so far.
    seen: BTreeSet<PathBuf>,
    bytes: usize,
    included: Vec<IncludedFile>,
    paths: IncludePaths,
}

impl SourceReader<'_> {
    fn text(&mut self, input: impl Read) -> io::Result<String> {
        let mut bytes = Vec::new();
        let room = MAX_BYTES.saturating_sub(self.bytes);
        self.bytes += input.take(room as u64 + 1).read_to_end(&mut bytes)?;
        if self.bytes > MAX_BYTES {
            let what = format!("the configuration is longer than {MAX_BYTES} bytes");
            return Err(io::Error::other(what));
        }
        Ok(std::mem::take(&mut *evergate_files::text(&bytes)?))
    }

    /// Reads the files that a text includes, and returns the text without its `include`.
    fn follow(&mut self, name: Option<&str>, text: &str, depth: usize) -> Result<String, Problem> {
        // A large file is not parsed twice without need. Only an escape could hide the key.
        if !text.contains(INCLUDE) && !text.contains('\\') {
            return Ok(text.to_owned());
        }
        let source = Source::new(name, text, 0);
        let wrong = |at: usize, what: String| source.place(at).problem(Severity::Error, what);
        let table = source.parse()?;
        let Some((key, value)) = table.get_key_value(INCLUDE) else {
            return Ok(text.to_owned());
        };
        let statement = key.span().start..value.span().end;
        let patterns = tree::texts(value).ok_or_else(|| {
            let what = "expected a list of paths or patterns, such as [\"conf.d/*.toml\"]";
            wrong(value.span().start, what.to_owned())
        })?;
        for pattern in patterns {
            let at = pattern.span().start;
            let path = source.beside(pattern.get_ref());
            if depth == MAX_DEPTH {
                let what = format!("includes are nested more than {MAX_DEPTH} deep");
                return Err(wrong(at, what));
            }
            for file in self.matching(&path).map_err(|what| wrong(at, what))? {
                let text = self.unseen(&file).map_err(|what| wrong(at, what))?;
                if let Some(text) = text {
                    let name = file.display().to_string();
                    let position = self.included.len();
                    let text = self.follow(Some(&name), &text, depth + 1)?;
                    self.included.insert(position, IncludedFile { name, text });
                }
            }
        }
        let blank = |byte| if byte == b'\n' { '\n' } else { ' ' };
        let blanks: String = text[statement.clone()].bytes().map(blank).collect();
        Ok([&text[..statement.start], &blanks, &text[statement.end..]].concat())
    }

    /// The text of a file, unless it has been read already.
    fn unseen(&mut self, file: &Path) -> Result<Option<String>, String> {
        let path = self.directory.join(file);
        let unreadable = |e| format!("cannot read {}: {e}", path.display());
        let canonical = path.canonicalize().map_err(unreadable)?;
        if let Some(paths) = &mut self.paths {
            paths.push(path.clone());
        }
        if !self.seen.insert(canonical) {
            return Ok(None);
        }
        let text = fs::File::open(&path).and_then(|file| self.text(file));
        text.map(Some).map_err(unreadable)
    }

    /// The files that a pattern matches, sorted. Its fixed part must exist: a misspelt directory
    /// would otherwise remove all connections in it.
    fn matching(&mut self, pattern: &Path) -> Result<Vec<PathBuf>, String> {
        let is_fixed = |part: &Path| !part.to_string_lossy().contains(['*', '?', '[']);
        let fixed = pattern.ancestors().find(|part| is_fixed(part));
        let fixed = fixed.unwrap_or(Path::new(""));
        if fixed == pattern {
            return Ok(vec![pattern.to_owned()]);
        }
        let base = self.directory.join(fixed);
        let listed = Path::new(".").join(&base);
        match &mut self.paths {
            Some(paths) if pattern.parent() == Some(fixed) => paths.push(listed.clone()),
            paths => *paths = None,
        }
        let listed = listed.canonicalize();
        let base = listed.map_err(|e| format!("cannot read {}: {e}", base.display()))?;
        let escaped = glob::Pattern::escape(&base.to_string_lossy());
        let whole = Path::new(&escaped).join(pattern.strip_prefix(fixed).unwrap_or(pattern));
        // Editors and Kubernetes keep their own copies under names that begin with a dot.
        let options = glob::MatchOptions {
            require_literal_leading_dot: true,
            ..glob::MatchOptions::new()
        };
        let found = glob::glob_with(&whole.to_string_lossy(), options)
            .map_err(|e| format!("{} is not a pattern: {}", pattern.display(), e.msg))?;
        let found: Vec<PathBuf> = found.collect::<Result<_, _>>().map_err(|e| e.to_string())?;
        let files = found.iter().filter(|path| !path.is_dir());
        let named = files.map(|path| fixed.join(path.strip_prefix(&base).unwrap_or(path)));
        Ok(named.collect())
    }
}

/// One file of a [`SourceMap`].
struct Source<'a> {
    /// `None` for the main file.
    name: Option<&'a str>,
    text: &'a str,
    /// The offset of the file's first byte among all files.
    start: usize,
    /// The offsets of the file's lines in the text.
    lines: Vec<usize>,
}

impl<'a> Source<'a> {
    fn new(name: Option<&'a str>, text: &'a str, start: usize) -> Self {
        let later = text.match_indices('\n').map(|(at, _)| at + 1);
        Self {
            name,
            text,
            start,
            lines: [0].into_iter().chain(later).collect(),
        }
    }

    /// The place of an offset in the text.
    fn place(&self, at: usize) -> Place {
        let line = self.lines.partition_point(|start| *start <= at);
        let rest = &self.text[self.lines[line - 1]..];
        let before = rest.get(..at - self.lines[line - 1]).unwrap_or(rest);
        Place {
            file: self.name.map(str::to_owned),
            line,
            column: before.chars().count() + 1,
            offset: self.start + at,
        }
    }

    /// A path that this file names, from the directory of the main file.
    fn beside(&self, path: impl AsRef<Path>) -> PathBuf {
        directory_of(Path::new(self.name.unwrap_or_default())).join(path)
    }

    fn parse(&self) -> Result<DeTable<'a>, Problem> {
        bounds::check(self.text).map_err(|excess| {
            let place = self.place(excess.offset);
            place.problem(Severity::Error, excess.message)
        })?;
        let parsed = DeTable::parse(self.text).map(Spanned::into_inner);
        parsed.map_err(|error| {
            let place = self.place(error.span().unwrap_or_default().start);
            let line = self.text.lines().nth(place.line - 1).unwrap_or_default();
            let advice = advice::for_syntax(line);
            let message = advice.unwrap_or_else(|| error.message().to_owned());
            place.problem(Severity::Error, message)
        })
    }
}

/// Maps offsets to files, lines and columns.
pub(crate) struct SourceMap<'a> {
    /// The directory of the main file.
    directory: &'a Path,
    files: Vec<Source<'a>>,
}

impl<'a> SourceMap<'a> {
    pub(crate) fn new(sources: &'a Sources, directory: &'a Path) -> Self {
        let mut files = vec![Source::new(None, &sources.main, 0)];
        // An error may point just behind the end of a text.
        let mut start = sources.main.len() + 1;
        for file in &sources.included {
            files.push(Source::new(Some(&file.name), &file.text, start));
            start += file.text.len() + 1;
        }
        Self { directory, files }
    }

    fn file_at(&self, offset: usize) -> &Source<'a> {
        &self.files[self.files.partition_point(|file| file.start <= offset) - 1]
    }

    pub(crate) fn place(&self, offset: usize) -> Place {
        let file = self.file_at(offset);
        file.place(offset - file.start)
    }

    pub(crate) fn error(&self, span: Range<usize>, message: impl Into<String>) -> Problem {
        self.place(span.start).problem(Severity::Error, message)
    }

    /// Resolves a path against the directory of the file that names it.
    pub(crate) fn path(&self, path: &Spanned<PathBuf>) -> PathBuf {
        let file = self.file_at(path.span().start);
        self.directory.join(file.beside(path.get_ref()))
    }

    /// The paths of the included files.
    pub(crate) fn included_paths(&self) -> Vec<PathBuf> {
        let names = self.files.iter().filter_map(|file| file.name);
        names.map(|name| self.directory.join(name)).collect()
    }

    /// Parses all files into one table.
    pub(crate) fn merged(&self) -> Result<DeTable<'a>, Problem> {
        let mut all = DeTable::new();
        for file in &self.files {
            let table = tree::shifted(file.parse()?, file.start);
            self.merge(&mut all, table)?;
        }
        match all.get_key_value(INCLUDE) {
            None => Ok(all),
            Some((key, _)) => {
                let what = "include is followed only in files, and this document was sent as text; \
                            `evergate ctl config apply` sends the included files along";
                Err(self.error(key.span(), what))
            }
        }
    }

    /// Adds the keys of another file. Files may share a table, but not a setting.
    fn merge(&self, all: &mut DeTable<'a>, more: DeTable<'a>) -> Result<(), Problem> {
        for (key, value) in more {
            let Some(earlier) = all.get_mut(&key) else {
                all.insert(key, value);
                continue;
            };
            let first = earlier.span().start;
            let (DeValue::Table(earlier), DeValue::Table(later)) =
                (earlier.get_mut(), value.into_inner())
            else {
                let Place { file, line, .. } = self.place(first);
                let file = file.unwrap_or_else(|| "the main file".to_owned());
                let what = format!("`{key}` is already set in line {line} of {file}");
                return Err(self.error(key.span(), what));
            };
            self.merge(earlier, later)?;
        }
        Ok(())
    }
}
