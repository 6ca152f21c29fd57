//! Replaces the store in a directory by another, and keeps the former one.
//!
//! ```text
//! DIR/migrating/          the successor while it is made; discarded by the next attempt
//! DIR/migrated/           the successor once it is durable
//! DIR/before-migration/   the former store
//! ```
//! The rename from the first to the second decides. Whoever opens the directory next moves the
//! files, in steps that can be repeated.

use super::{StoreError, make_dir, snapshot_file::sync_dir};
use evergate_files::{Readers, write_anew};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

const UNFINISHED: &str = "migrating";
const FINISHED: &str = "migrated";

/// The directory, within a state directory, that has the store from before a migration.
pub const KEPT: &str = "before-migration";

const META: &str = "meta";

/// A store that is being made, to replace that of a directory.
#[derive(Debug)]
pub struct Successor {
    dir: PathBuf,
}

impl Successor {
    /// Begins with an empty directory. The caller has the present store open, and so locked.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub fn begin(dir: &Path) -> Result<Self, StoreError> {
        let dir = dir.to_owned();
        let successor = Self { dir };
        let path = successor.path();
        if path.exists() {
            fs::remove_dir_all(&path).map_err(StoreError::io(&path))?;
        }
        make_dir(&path)?;
        Ok(successor)
    }

    /// The directory in which to make the new store, and any files that belong beside it.
    pub fn path(&self) -> PathBuf {
        self.dir.join(UNFINISHED)
    }

    /// Makes the new store the one that the next opening finds. It must be durable and closed.
    ///
    /// # Errors
    /// If the directory cannot be written. The former store is then still in place.
    pub fn commit(self) -> Result<(), StoreError> {
        let dir = &self.dir;
        let commit = || {
            let kept = dir.join(KEPT);
            // An operator has put the files of an earlier migration back by copying them.
            if kept.exists() {
                let numbered = (1..u32::MAX).map(|n| kept.with_extension(n.to_string()));
                let free = numbered.into_iter().find(|path| !path.exists());
                fs::rename(&kept, free.ok_or(io::ErrorKind::AlreadyExists)?)?;
            }
            sync_dir(&self.path())?;
            sync_dir(dir)?;
            fs::rename(self.path(), dir.join(FINISHED))?;
            sync_dir(dir)
        };
        commit().map_err(StoreError::io(dir))
    }
}

/// Whether a committed successor has yet to be moved into place.
pub(super) fn is_pending(dir: &Path) -> bool {
    dir.join(FINISHED).exists()
}

/// Moves a committed successor into place, if there is one.
pub(super) fn finish(dir: &Path) -> Result<(), StoreError> {
    if !is_pending(dir) {
        return Ok(());
    }
    let meta = dir.join(META);
    let lock = fs::File::open(&meta).map_err(StoreError::io(&meta))?;
    lock.try_lock()
        .map_err(|_| StoreError::InUse(dir.to_owned()))?;
    make_dir(&dir.join(KEPT))?;
    move_files(dir).map_err(StoreError::io(dir))
}

fn move_files(dir: &Path) -> io::Result<()> {
    let new = dir.join(FINISHED);
    let kept = dir.join(KEPT);
    let sync = || [dir, &kept, &new].into_iter().try_for_each(sync_dir);
    sync()?;
    let entries = fs::read_dir(&new)?.map(|entry| Ok(entry?.file_name()));
    let mut names = entries.collect::<io::Result<Vec<_>>>()?;
    // The directory is never without this file, or it would count as empty.
    names.sort_by_key(|name| name == META);
    for name in names {
        let present = dir.join(&name);
        if present.exists() && !kept.join(&name).exists() {
            if name == META {
                write_anew(&kept.join(&name), &fs::read(&present)?, Readers::Owner)?;
            } else {
                fs::rename(&present, kept.join(&name))?;
            }
            sync()?;
        }
        fs::rename(new.join(&name), present)?;
        sync()?;
    }
    fs::remove_dir(&new)?;
    sync_dir(dir)
}
