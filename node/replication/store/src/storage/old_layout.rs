//! Rewrites a log that a release up to 0.2.0 has used. Those releases can read the result.
//!
//! Their records are so large that sled puts pages into files of their own, in `blobs`, which a
//! power cut can lose. sled does so even when it only reads, so it gets a copy to read.
//!
//! 0.2.0 also replaced its database at times. The former one then waited in the subdirectory `old`,
//! and is the valid one while its data file is there.

use super::{
    StoreError,
    copy::remove_all,
    database::{DATA_FILE, Database, INDEX, remove_indexes},
    make_dir,
    snapshot_file::sync_dir,
};
use std::{
    fs,
    io::{self, ErrorKind},
    path::Path,
};

const BLOBS: &str = "blobs";
const OLD: &str = "old";

/// The directory for the copy, and then for the new database.
const SCRATCH: &str = "scratch";

/// The new data file, until it is durable.
const DRAFT: &str = "db.new";

/// Replaces the database in `log` by one with the same entries after `purged`. After an
/// interruption, the directory has either of the two, and the call can be repeated.
pub(super) fn rewrite(log: &Path, purged: Option<u64>) -> Result<(), StoreError> {
    let io = || StoreError::io(log);
    let old = log.join(OLD);
    let is_replacing = old.join(DATA_FILE).try_exists().map_err(io())?;
    let source = if is_replacing { &old } else { log };
    let data_file = match fs::File::open(source.join(DATA_FILE)) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(io())?,
    };
    // A running 0.1.0 holds only this lock.
    if let Err(fs::TryLockError::WouldBlock) = data_file.try_lock() {
        return Err(StoreError::InUse(log.to_owned()));
    }
    let drafted = draft(log, source, purged);
    remove_all(&log.join(SCRATCH)).map_err(io())?;
    drafted?;
    switch(log).map_err(io())
}

/// Writes the new data file, and changes nothing of the old database.
fn draft(log: &Path, source: &Path, purged: Option<u64>) -> Result<(), StoreError> {
    let scratch = log.join(SCRATCH);
    let io = || StoreError::io(&scratch);
    remove_all(&scratch).map_err(io())?;
    make_dir(&scratch.join(BLOBS))?;
    copy_database(log, source, &scratch).map_err(io())?;
    let (_, batches) = Database::open(&scratch)?;
    remove_all(&scratch).map_err(io())?;
    make_dir(&scratch)?;
    let (mut database, _) = Database::open(&scratch)?;
    database.fill(batches.iter().filter(|batch| Some(batch.last()) > purged))?;
    drop(database);
    // The first version of Landlock forbids moving a file to another directory.
    let draft = log.join(DRAFT);
    copy(&scratch.join(DATA_FILE), &draft)
        .and_then(|()| fs::File::open(&draft)?.sync_all())
        .map_err(StoreError::io(&draft))
}

fn copy_database(log: &Path, source: &Path, to: &Path) -> io::Result<()> {
    let is_needed = |name: &str| name == DATA_FILE || name.starts_with(INDEX);
    copy_files(source, to, is_needed)?;
    // A replacement moved the data file first, and `blobs` in a second step.
    for blobs in [source.join(BLOBS), log.join(BLOBS)] {
        if blobs.try_exists()? {
            return copy_files(&blobs, &to.join(BLOBS), |_| true);
        }
    }
    Ok(())
}

/// Makes the draft the valid data file. Each step must be durable before the next.
fn switch(log: &Path) -> io::Result<()> {
    remove_indexes(log)?;
    sync_dir(log)?;
    fs::rename(log.join(DRAFT), log.join(DATA_FILE))?;
    sync_dir(log)?;
    let old = log.join(OLD);
    if old.join(DATA_FILE).try_exists()? {
        fs::remove_file(old.join(DATA_FILE))?;
        sync_dir(&old)?;
    }
    remove_all(&old)?;
    remove_all(&log.join(BLOBS))
}

fn copy_files(from: &Path, to: &Path, which: impl Fn(&str) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if name.to_str().is_some_and(&which) {
            copy(&from.join(&name), &to.join(&name))?;
        }
    }
    Ok(())
}

/// Unlike `fs::copy`, uses only plain writes, which the test of power cuts can follow.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::write(to, fs::read(from)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::records::{pack, record};

    fn entries(first: u64) -> Vec<Vec<u8>> {
        vec![first.to_be_bytes().repeat(4000)]
    }

    /// A log of 20 batches in one record each.
    fn old_log() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let db = sled::open(dir.path()).unwrap();
        for first in 0..20 {
            let (key, value) = record(first, 0, 0, &pack(&entries(first)).unwrap());
            db.insert(key, value).unwrap();
        }
        db.flush().unwrap();
        drop(db);
        let data_file = fs::File::open(dir.path().join(DATA_FILE)).unwrap();
        data_file.lock().unwrap();
        assert!(dir.path().join(BLOBS).read_dir().unwrap().count() > 0);
        dir
    }

    fn assert_is_rewritten(log: &Path) {
        rewrite(log, Some(2)).unwrap();
        for name in [OLD, BLOBS, SCRATCH, DRAFT] {
            assert!(!log.join(name).exists(), "{name}");
        }
        let batches = Database::open(log).unwrap().1.into_iter();
        let found = batches.map(|batch| (batch.first, batch.entries));
        assert!(found.eq((3..20).map(|first| (first, entries(first)))));
        assert_eq!(log.join(BLOBS).read_dir().unwrap().count(), 0);
    }

    #[test]
    fn a_log_with_files_of_pages_keeps_its_entries() {
        let log = old_log();
        assert_is_rewritten(log.path());
        assert_is_rewritten(log.path());
    }

    #[test]
    fn an_interrupted_replacement_loses_no_entry() {
        for (moved, has_new_database) in [(0, false), (1, false), (2, false), (2, true)] {
            let log = old_log();
            let log = log.path();
            fs::create_dir(log.join(OLD)).unwrap();
            remove_indexes(log).unwrap();
            for name in &[DATA_FILE, BLOBS][..moved] {
                fs::rename(log.join(name), log.join(OLD).join(name)).unwrap();
            }
            if has_new_database {
                Database::open(log)
                    .unwrap()
                    .0
                    .insert(3, &entries(3))
                    .unwrap();
            }
            assert_is_rewritten(log);
        }
    }

    #[test]
    fn a_log_that_is_in_use_stays() {
        let log = old_log();
        let _running = sled::open(log.path()).unwrap();
        let refused = rewrite(log.path(), None);
        assert!(matches!(refused, Err(StoreError::InUse(_))));
    }
}
