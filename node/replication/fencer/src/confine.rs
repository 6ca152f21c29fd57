//! Drops the privileges that a fencer does not need. The restrictions apply to only the calling
//! thread, so a fencer that is the member's parent can still start the member.

use crate::{FencerError, error::cannot};
use evergate_confinement::{
    calls,
    capabilities::{Capability, keep_only},
    files,
};
use evergate_host::realtime::raise_thread;
use std::io;
use tracing::debug;

/// Leaves the calling thread one capability, no file to read and no program to run. If the system
/// allows, the thread also gets real-time priority, because ordinary threads are busy tearing down
/// the dead process just when the fencer is needed.
///
/// # Errors
/// If the thread does not have that capability.
pub(crate) fn confine() -> Result<(), FencerError> {
    if let Err(error) = raise_thread() {
        debug!(%error, "the fencer has no real-time priority");
    }
    keep_net_admin().map_err(cannot("keep CAP_NET_ADMIN, which a fencer needs"))?;
    if let Err(error) = files::read_nothing() {
        debug!(%error, "the fencer is not confined by Landlock");
    }
    if let Err(error) = calls::deny_unneeded().and_then(|()| calls::deny_programs()) {
        debug!(%error, "the fencer is not confined by seccomp");
    }
    Ok(())
}

/// Keeps the capability for the switch, the addresses and the mark.
fn keep_net_admin() -> io::Result<()> {
    match keep_only(&[Capability::CAP_NET_ADMIN])?.is_empty() {
        true => Err(io::ErrorKind::PermissionDenied.into()),
        false => Ok(()),
    }
}
