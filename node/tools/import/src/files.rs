//! Reading the source: paths, includes and their limits.

use crate::{ImportError, Note, NoteKind, SourceLocation};
use std::{
    cell::Cell,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
};

/// Deepest nesting of includes; both programs have the same limit.
const MAX_INCLUDE_DEPTH: usize = 10;
/// Bytes read in one import. Files that include each other several times multiply.
const MAX_BYTES: u64 = 64 << 20;
/// The minimum cost charged for each file, which bounds their number.
const MIN_COST: u64 = 1024;

/// The files of a source.
pub(crate) struct Files {
    root: Option<PathBuf>,
    bytes_left: Cell<u64>,
}

impl Files {
    pub(crate) fn new(root: Option<PathBuf>) -> Self {
        let bytes_left = Cell::new(MAX_BYTES);
        Self { root, bytes_left }
    }

    /// Reads a file. Bytes that are not UTF-8, as in old comments, become U+FFFD.
    pub(crate) fn read(&self, path: &Path) -> Result<String, ImportError> {
        let left = self.bytes_left.get();
        let mut bytes = Vec::new();
        fs::File::open(path)
            .and_then(|file| file.take(left + 1).read_to_end(&mut bytes))
            .map_err(|cause| unreadable(path, cause))?;
        let Some(left) = left.checked_sub((bytes.len() as u64).max(MIN_COST)) else {
            let problem = format!("the source is larger than {} MiB", MAX_BYTES >> 20);
            return Err(SourceLocation::new(path, 0).error(problem));
        };
        self.bytes_left.set(left);
        // Files that were joined have their byte order marks in the middle.
        let text = evergate_files::lossy_text(&bytes).replace('\u{feff}', "");
        if text.trim_end().contains('\r') && !text.contains('\n') {
            let problem = "the lines end in CR alone, expected LF or CR LF";
            return Err(SourceLocation::new(path, 1).error(problem));
        }
        Ok(text)
    }

    /// The file that `name` means, if relative names start from `directory`.
    pub(crate) fn resolve(&self, directory: &Path, name: &str) -> PathBuf {
        let (base, name) = self.split(directory, name);
        base.join(name)
    }

    fn split<'a>(&'a self, directory: &'a Path, name: &'a str) -> (&'a Path, &'a str) {
        match name.starts_with('/') {
            true => (
                self.root.as_deref().unwrap_or(Path::new("/")),
                name.trim_start_matches('/'),
            ),
            false => (directory, name),
        }
    }

    /// The files that an include statement names, in order. `depth` counts the includes around it.
    pub(crate) fn included(
        &self,
        pattern: &str,
        at: &SourceLocation,
        depth: usize,
        notes: &mut Vec<Note>,
    ) -> Result<Vec<PathBuf>, ImportError> {
        if depth >= MAX_INCLUDE_DEPTH {
            let problem = format!("includes are nested more than {MAX_INCLUDE_DEPTH} deep");
            return Err(at.error(problem));
        }
        let (base, name) = self.split(directory_of(&at.file), pattern);
        let base = glob::Pattern::escape(&base.to_string_lossy());
        let found = glob::glob(&format!("{}/{name}", base.trim_end_matches('/')))
            .map_err(|e| at.error(format!("invalid pattern: {}", e.msg)))?;
        let mut paths = Vec::new();
        for path in found {
            let path = path.map_err(|e| unreadable(e.path(), e.error().kind().into()))?;
            // As in a shell, wildcards skip hidden files, such as an editor's copies.
            if !path.is_dir() && (!is_hidden(&path) || is_hidden(Path::new(name))) {
                paths.push(path);
            }
        }
        if paths.is_empty() && !pattern.contains(['*', '?', '[']) {
            let text = format!("include {pattern}: there is no such file");
            notes.push(at.note(NoteKind::Changed, text));
        }
        Ok(paths)
    }
}

/// The files in a directory, sorted; none if it does not exist.
pub(crate) fn list(directory: &Path) -> Result<Vec<PathBuf>, ImportError> {
    let entries = match fs::read_dir(directory) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|cause| unreadable(directory, cause))?,
    };
    let paths: io::Result<Vec<PathBuf>> = entries.map(|entry| Ok(entry?.path())).collect();
    let mut paths = paths.map_err(|cause| unreadable(directory, cause))?;
    paths.retain(|path| path.is_file());
    paths.sort();
    Ok(paths)
}

pub(crate) fn absolute(path: &Path) -> Result<PathBuf, ImportError> {
    std::path::absolute(path).map_err(|cause| unreadable(path, cause))
}

pub(crate) fn directory_of(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new("/"))
}

fn is_hidden(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(b".")
}

fn unreadable(path: &Path, cause: io::Error) -> ImportError {
    let path = path.to_owned();
    ImportError::Unreadable { path, cause }
}
