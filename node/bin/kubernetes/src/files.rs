//! The directory that the containers of a pod share.

use anyhow::Context;
use evergate_config::OPENING_PERMIT;
use std::{
    env, fs,
    io::Write,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// A directory in memory that lives as long as the pod.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RunDirectory {
    /// The directory that this program shares with the member
    #[arg(long = "run-dir", default_value = "/run/evergate")]
    path: PathBuf,
}

impl RunDirectory {
    /// The member's configuration file.
    pub(crate) fn configuration(&self) -> PathBuf {
        self.path.join("evergate.toml")
    }

    /// The member's administration socket.
    pub(crate) fn admin_socket(&self) -> PathBuf {
        self.path.join("admin.sock")
    }

    /// The file that lets the member open its node when it stops.
    pub(crate) fn opening_permit(&self) -> PathBuf {
        self.admin_socket().with_file_name(OPENING_PERMIT)
    }

    /// The socket on which the controller hears that the pod stops.
    pub(crate) fn controller_socket(&self) -> PathBuf {
        self.path.join("controller.sock")
    }

    /// The token with which the member joins.
    pub(crate) fn join_token(&self) -> PathBuf {
        self.path.join("join-token")
    }

    /// The arbiter's copy of `evergated`.
    pub(crate) fn program(&self) -> PathBuf {
        self.path.join("evergated")
    }

    /// The gateways that the hook has announced.
    pub(crate) fn announced(&self) -> PathBuf {
        self.path.join("announced.json")
    }

    /// The files of a policy while it is applied.
    pub(crate) fn policy(&self) -> PathBuf {
        self.path.join("policy")
    }
}

/// Copies a program. The image's own file has capabilities, and the kernel refuses to run it in a
/// container that has none. A copy has no file capabilities.
pub(crate) fn copy_program(name: &str, copy: &Path) -> anyhow::Result<()> {
    let original = env::current_exe()?.with_file_name(name);
    // The copy for an earlier run.
    let _ = fs::remove_file(copy);
    fs::copy(&original, copy)
        .map(drop)
        .with_context(|| format!("cannot copy {} to {}", original.display(), copy.display()))
}

/// Replaces a file in one step by one that only its owner can read, and creates its directory.
pub(crate) fn write_private(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let write = || {
        let directory = path.parent().unwrap_or(Path::new("."));
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700).create(directory)?;
        // No key of a Secret has this name.
        let beside = path.with_added_extension("~");
        let mut options = fs::OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(&beside)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&beside, path)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}
