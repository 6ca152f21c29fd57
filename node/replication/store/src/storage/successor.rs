//! Replaces the store in a directory by another, and keeps the former one.
//!
//! ```text
//! DIR/migrating/          the successor while it is made; discarded by the next attempt
//! DIR/migrated/           the successor once it is durable
//! DIR/before-migration/   the former store
//! ```
//! The rename from the first to the second decides. Whoever opens the directory next puts the
//! files in place, in steps that can be repeated. They are copied, because before Linux 5.19
//! Landlock forbids a confined member to move a file to another directory.

use super::{
    StoreError,
    copy::{copy_all, remove_all},
    make_dir,
    snapshot_file::sync_dir,
};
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
        remove_all(&path).map_err(StoreError::io(&path))?;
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

/// Whether a committed successor has yet to be put in place.
pub(super) fn is_pending(dir: &Path) -> bool {
    dir.join(FINISHED).exists()
}

/// Puts a committed successor in place, if there is one.
pub(super) fn finish(dir: &Path) -> Result<(), StoreError> {
    if !is_pending(dir) {
        return Ok(());
    }
    // The first file is replaced below, so only the second excludes another such call to the end.
    let _locks = [lock(dir)?, lock(&dir.join(FINISHED))?];
    make_dir(&dir.join(KEPT))?;
    install(dir).map_err(StoreError::io(dir))
}

fn lock(store: &Path) -> Result<fs::File, StoreError> {
    let meta = store.join(META);
    let file = fs::File::open(&meta).map_err(StoreError::io(&meta))?;
    file.try_lock()
        .map_err(|_| StoreError::InUse(store.to_owned()))?;
    Ok(file)
}

fn install(dir: &Path) -> io::Result<()> {
    let new = dir.join(FINISHED);
    let kept = dir.join(KEPT);
    let entries = fs::read_dir(&new)?.map(|entry| Ok(entry?.file_name()));
    let names = entries.collect::<io::Result<Vec<_>>>()?;
    for name in &names {
        if dir.join(name).exists() && !kept.join(name).exists() {
            replace(&kept.join(name), &dir.join(name))?;
        }
    }
    // Nothing is replaced before the whole former store is durable in its new place.
    sync_dir(&kept)?;
    sync_dir(dir)?;
    for name in &names {
        replace(&dir.join(name), &new.join(name))?;
    }
    // The successor must be whole for as long as it has this name.
    let spent = dir.join(UNFINISHED);
    sync_dir(dir)?;
    fs::rename(&new, &spent)?;
    sync_dir(dir)?;
    remove_all(&spent)
}

/// Puts a copy of `source` at `place`, where it appears whole or not at all. A file that is there
/// stays until then: without its `meta`, a store would count as empty.
fn replace(place: &Path, source: &Path) -> io::Result<()> {
    let draft = place.with_extension("part");
    remove_all(&draft)?;
    copy_all(source, &draft)?;
    if place.is_dir() {
        remove_all(place)?;
    }
    fs::rename(draft, place)
}
