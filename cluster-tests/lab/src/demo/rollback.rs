//! The demo's planted bug: a member restarts from an earlier state and so uses a reservation twice.
//! The IV reuse checker must detect this.

use anyhow::{Context, Result};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// A copy of a member's state directory, taken at its first kill.
pub(super) struct Rollback {
    state: PathBuf,
    kept: PathBuf,
}

impl Rollback {
    /// Creates a rollback for the member whose files are in this directory.
    pub(super) fn new(member: &Path) -> Self {
        Self {
            state: member.join(super::topology::STATE_DIR),
            kept: member.join("kept"),
        }
    }

    /// Saves the state on the first call and restores it on later ones. The member must not be
    /// running.
    pub(super) fn play(&self) -> Result<()> {
        if self.kept.exists() {
            fs::remove_dir_all(&self.state)
                .with_context(|| format!("cannot remove {}", self.state.display()))?;
            copy(&self.kept, &self.state)
        } else {
            copy(&self.state, &self.kept)
        }
    }
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}
