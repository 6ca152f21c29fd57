//! The programs of earlier releases, for the tests of upgrades.

use crate::Result;
use anyhow::ensure;
use std::path::{Path, PathBuf};

/// The commit of the previous release, from which a cluster is upgraded one member at a time.
pub const PREVIOUS: &str = "d4914a92";

/// The commit of the release before that, whose state must be migrated.
pub const OLDER: &str = "9f8c8ab6";

/// The environment variable that names a directory with ready-made programs. It has a directory for
/// each commit, whose name is the first eight digits of the hash.
pub const PROGRAMS: &str = "EVERGATE_EARLIER";

/// The directory for the programs of a commit.
#[must_use]
pub fn directory(commit: &str) -> PathBuf {
    let kept = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/cluster-tests/earlier");
    let all = std::env::var_os(PROGRAMS).map_or_else(kept, PathBuf::from);
    all.join(commit)
}

/// The `evergate` of a commit, which must have been built.
pub fn program(commit: &str) -> Result<PathBuf> {
    let path = directory(commit).join("evergate");
    ensure!(
        path.exists(),
        "{} is missing: run `cargo xtask build-earlier {commit}`, or set {PROGRAMS}",
        path.display()
    );
    Ok(path)
}
