//! The changes that a running member makes to its own key file.
//!
//! A file is replaced by way of its directory. So that the member gains no access to anything else,
//! it may do that only if the key file is alone there.

use crate::keys;
use evergate_cluster::Replica;
use evergate_files::{Readers, write_anew};
use evergate_state::{KeyId, KeyNeeded, State};
use evergate_store::{ClusterKey, ClusterKeyError};
use evergate_sync::Mutex;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The prefix of a draft, which a crash may leave beside the file.
const DRAFT: &str = ".tmp";

/// The key file of a running member. Clones share it. All methods wait for the disk.
#[derive(Clone)]
pub struct KeyFile {
    path: PathBuf,
    replica: Replica,
    /// Held from reading the file until it is written, so that no change undoes another.
    turn: Arc<Mutex<()>>,
}

/// The reason why a key file was not changed.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file is unusable or full.
    #[error(transparent)]
    Unusable(#[from] ClusterKeyError),
    /// A key that was to be removed is needed.
    #[error(transparent)]
    Needed(#[from] KeyNeeded),
    /// The file would lack a key that is in use.
    #[error("{0} lacks cluster key {1}, with which the state is sealed: put it back")]
    Lacks(PathBuf, KeyId),
    /// The member may not write the file, or has failed to.
    #[error("cannot write {0} ({1})")]
    Unwritable(PathBuf, io::Error),
}

impl KeyFile {
    pub(crate) fn new(path: PathBuf, replica: Replica) -> Self {
        Self {
            path,
            replica,
            turn: Arc::new(Mutex::new(())),
        }
    }

    /// Loads what an operator has written since the file was last read.
    pub fn reload(&self) {
        let _turn = self.turn.lock();
        if self.path.is_file() {
            keys::reload(&self.replica, &self.path);
        }
    }

    /// Makes a key the first of the file, and so the one that this member prefers.
    ///
    /// # Errors
    /// If the file is unusable or full, or cannot be written.
    pub fn add(&self, key: &ClusterKey) -> Result<(), KeyFileError> {
        let _turn = self.turn.lock();
        self.check_regular()?;
        self.replace(&key.before_those_of(&self.path)?)
    }

    /// Removes those of these keys that the file has.
    ///
    /// # Errors
    /// If one of the keys is needed, or the file is unusable or cannot be written.
    pub fn remove(&self, retired: &[KeyId]) -> Result<(), KeyFileError> {
        let _turn = self.turn.lock();
        for key in retired {
            self.replica.read(|state| state.check_key_removal(*key))?;
        }
        self.check_regular()?;
        let mut keys = ClusterKey::all_from_file(&self.path)?;
        keys.retain(|key| !retired.contains(&key.id()));
        self.replace(&keys)
    }

    /// Reading a pipe would wait for its writer.
    fn check_regular(&self) -> Result<(), KeyFileError> {
        if self.path.exists() && !self.path.is_file() {
            let cause = io::Error::other("it is no regular file");
            return Err(KeyFileError::Unwritable(self.path.clone(), cause));
        }
        Ok(())
    }

    /// The file is written first: the member announces what it has loaded, and the others rely on
    /// that after a crash too.
    fn replace(&self, keys: &[ClusterKey]) -> Result<(), KeyFileError> {
        let ids = Vec::from_iter(keys.iter().map(ClusterKey::id));
        let (_, mut needed) = self.replica.keys();
        needed.extend(self.replica.read(State::sealing_key));
        if let Some(missing) = needed.into_iter().find(|key| !ids.contains(key)) {
            return Err(KeyFileError::Lacks(self.path.clone(), missing));
        }
        let present = ClusterKey::all_from_file(&self.path)?;
        if !present.iter().map(ClusterKey::id).eq(ids) {
            write(&self.path, keys).map_err(|e| KeyFileError::Unwritable(self.path.clone(), e))?;
        }
        keys::reload(&self.replica, &self.path);
        Ok(())
    }
}

/// The directory of the key file, after links, if it has nothing else.
pub(crate) fn own_directory(key_file: &Path) -> Option<PathBuf> {
    let file = key_file.canonicalize().ok()?;
    let directory = file.parent()?;
    let mut entries = fs::read_dir(directory).ok()?;
    let is_alone = entries.all(|entry| entry.is_ok_and(|e| e.path() == file || is_draft(&e)));
    is_alone.then(|| directory.to_owned())
}

fn is_draft(entry: &fs::DirEntry) -> bool {
    entry.file_name().to_string_lossy().starts_with(DRAFT)
}

fn write(path: &Path, keys: &[ClusterKey]) -> io::Result<()> {
    let directory = own_directory(path);
    let directory = directory.ok_or_else(|| io::Error::other("its directory has other files"))?;
    // A draft would keep the keys that are removed.
    for draft in fs::read_dir(directory)?.flatten().filter(is_draft) {
        fs::remove_file(draft.path())?;
    }
    let text = ClusterKey::reveal_all(keys);
    write_anew(&path.canonicalize()?, text.as_bytes(), Readers::Owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_is_alone_in_its_directory_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let old = ClusterKey::create_file(&path("keys/key")).unwrap();
        std::os::unix::fs::symlink("keys/key", path("link")).unwrap();
        fs::write(path("keys/.tmpAbc123"), "left by a crash").unwrap();
        let both = [ClusterKey::generate().unwrap(), old];
        write(&path("link"), &both).unwrap();
        assert!(path("link").is_symlink() && !path("keys/.tmpAbc123").exists());
        fs::write(path("keys/evergate.toml"), "").unwrap();
        assert_eq!(own_directory(&path("link")), None);
        assert!(write(&path("link"), &both[..1]).is_err());
        assert_eq!(ClusterKey::all_from_file(&path("link")).unwrap().len(), 2);
    }
}
