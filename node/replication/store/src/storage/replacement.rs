//! The steps on disk by which a new database replaces the one in a directory.
//!
//! The directory itself stays, since it may be a mount point or a symbolic link. The former
//! database waits in its subdirectory `old`, and is the valid one while its data file is there.

use super::{
    database::{BLOBS, DATA_FILE, remove_indexes},
    snapshot_file::sync_dir,
};
use std::{fs, io, path::Path};

const OLD: &str = "old";

/// Moves the database aside, so that sled makes a new one.
pub(super) fn begin(dir: &Path) -> io::Result<()> {
    let old = dir.join(OLD);
    fs::create_dir(&old)?;
    remove_indexes(dir)?;
    move_entry(DATA_FILE, dir, &old)?;
    move_entry(BLOBS, dir, &old)
}

/// Makes the new database the valid one. It must be durable.
pub(super) fn commit(dir: &Path) -> io::Result<()> {
    let old = dir.join(OLD);
    fs::remove_file(old.join(DATA_FILE))?;
    // Before the new database gets entries that the former one lacks.
    sync_dir(&old)?;
    remove_dir(&old)
}

/// Undoes or completes a replacement that was interrupted, if there is one.
pub(super) fn recover(dir: &Path) -> io::Result<()> {
    let old = dir.join(OLD);
    if old.join(DATA_FILE).try_exists()? {
        remove_indexes(dir)?;
        if old.join(BLOBS).try_exists()? {
            remove_dir(&dir.join(BLOBS))?;
            move_entry(BLOBS, &old, dir)?;
        }
        move_entry(DATA_FILE, &old, dir)?;
    }
    remove_dir(&old)
}

/// Moves a file or a directory durably.
fn move_entry(name: &str, from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from.join(name), to.join(name))?;
    sync_dir(to)?;
    sync_dir(from)
}

/// Removes a directory with its contents, if it exists.
fn remove_dir(dir: &Path) -> io::Result<()> {
    match dir.try_exists()? {
        true => fs::remove_dir_all(dir),
        false => Ok(()),
    }
}
