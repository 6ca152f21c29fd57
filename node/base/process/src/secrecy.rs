//! Keeps the files and the memory of the process private.

use anyhow::Context;
use nix::sys::{
    resource::{Resource, setrlimit},
    stat::{Mode, umask},
};

/// Makes this process's new files and its memory private. Called before any thread is spawned.
///
/// # Errors
/// If core dumps cannot be forbidden.
pub fn keep_secrets() -> anyhow::Result<()> {
    umask(Mode::from_bits_truncate(0o077));
    forbid_dumps().context("cannot disable core dumps")
}

/// Keys must not reach a disk by a core dump, nor another process by a debugger (invariant 7).
fn forbid_dumps() -> nix::Result<()> {
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    nix::sys::prctl::set_dumpable(false)
}
