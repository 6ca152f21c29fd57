//! Copies the files of a store.

use super::snapshot_file::sync_dir;
use evergate_files::{Readers, write_anew};
use std::{fs, io, os::unix::fs::DirBuilderExt, path::Path};

/// Copies a file, or a directory with its contents, to a place that does not exist. The contents
/// are durable afterwards.
pub(super) fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return write_anew(to, &fs::read(from)?, Readers::Owner);
    }
    fs::DirBuilder::new().mode(0o700).create(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        copy_all(&from.join(&name), &to.join(&name))?;
    }
    sync_dir(to)
}

/// Removes a file, or a directory with its contents, if it exists.
pub(super) fn remove_all(path: &Path) -> io::Result<()> {
    let removed = match path.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    };
    match removed {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
