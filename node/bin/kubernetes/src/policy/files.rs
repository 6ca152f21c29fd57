//! The keys of Secrets, as the files that a document names.

use super::fragment::SecretFile;
use aws_lc_rs::digest::{SHA256, digest};
use evergate_config::certificates_in;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// Tells which files there are, and which certificates they have.
pub(super) trait Files {
    /// Whether a path names a key of a Secret that exists.
    fn has(&self, path: &str) -> bool;

    /// The fingerprints of the certificates in such a file; `None` if it has something else.
    fn certificates(&self, path: &str) -> Option<BTreeSet<String>>;
}

/// The files below a directory.
pub(super) struct WrittenFiles<'a> {
    directory: &'a Path,
    missing: &'a BTreeMap<SecretFile, String>,
    /// Thousands of connections may name one file.
    known: RefCell<BTreeMap<String, Option<BTreeSet<String>>>>,
}

impl<'a> WrittenFiles<'a> {
    pub(super) fn new(directory: &'a Path, missing: &'a BTreeMap<SecretFile, String>) -> Self {
        Self {
            directory,
            missing,
            known: RefCell::default(),
        }
    }

    fn read(&self, path: &str) -> Option<BTreeSet<String>> {
        let contents = fs::read(self.directory.join(SecretFile::parse(path)?.to_string())).ok()?;
        // To empty a file is to trust nobody, whereas other contents may be a mistake.
        if contents.trim_ascii().is_empty() {
            return Some(BTreeSet::new());
        }
        let fingerprint =
            |der: &Vec<u8>| base16ct::lower::encode_string(&digest(&SHA256, der).as_ref()[..16]);
        Some(
            certificates_in(&contents)
                .ok()?
                .iter()
                .map(fingerprint)
                .collect(),
        )
    }
}

impl Files for WrittenFiles<'_> {
    fn has(&self, path: &str) -> bool {
        SecretFile::parse(path).is_some_and(|file| !self.missing.contains_key(&file))
    }

    fn certificates(&self, path: &str) -> Option<BTreeSet<String>> {
        let mut known = self.known.borrow_mut();
        let entry = known.entry(path.to_owned());
        entry.or_insert_with(|| self.read(path)).clone()
    }
}

/// Takes every well-formed path for a file, before any Secret has been read.
pub(super) struct UnreadFiles;

impl Files for UnreadFiles {
    fn has(&self, path: &str) -> bool {
        SecretFile::parse(path).is_some()
    }

    fn certificates(&self, _: &str) -> Option<BTreeSet<String>> {
        None
    }
}
