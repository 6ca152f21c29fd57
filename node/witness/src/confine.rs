//! Takes from a witness what it does not need. All of it concerns only the calling thread, so a
//! witness that is the member's parent can still start the member.
#![allow(unsafe_code)]

use crate::{WitnessError, error::cannot};
use evergate_host::realtime::raise_thread;
use nix::{errno::Errno, sys::prctl};
use std::{
    os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
    ptr,
};
use tracing::debug;

/// `CAP_NET_ADMIN`, for the switch, the addresses and the mark.
const NET_ADMIN: u32 = 1 << 12;

/// `_LINUX_CAPABILITY_VERSION_3`.
const CAPABILITY_VERSION: u32 = 0x2008_0522;

/// All rights of Landlock's first version but writing to a file that exists, which removing an
/// address needs for a sysctl.
const FILE_RIGHTS: u64 = 0x1fff & !2;

/// Leaves the calling thread one capability and no file to read. If the system allows, it also runs
/// before all ordinary threads, which are busy tearing a process down when it is needed.
///
/// # Errors
/// If it does not have that capability.
pub(crate) fn confine() -> Result<(), WitnessError> {
    if let Err(error) = raise_thread() {
        debug!(%error, "the witness has no real-time priority");
    }
    keep_net_admin().map_err(cannot("keep CAP_NET_ADMIN, which a witness needs"))?;
    prctl::set_no_new_privs().map_err(cannot("give up privileges"))?;
    if let Err(error) = forbid_files() {
        debug!(%error, "the witness is not confined by Landlock");
    }
    Ok(())
}

fn keep_net_admin() -> nix::Result<()> {
    let mut header = [CAPABILITY_VERSION, 0];
    // Effective, permitted and inheritable, for the lower and the upper 32 capabilities.
    let sets = [NET_ADMIN, NET_ADMIN, 0, 0, 0, 0];
    // SAFETY: both arrays have the layout of this version, and outlive the call.
    let set = unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()) };
    Errno::result(set).map(drop)
}

fn forbid_files() -> nix::Result<()> {
    let (call, handled) = (libc::SYS_landlock_create_ruleset, FILE_RIGHTS);
    // SAFETY: the first version of `landlock_ruleset_attr` is this one number.
    let made = unsafe { libc::syscall(call, ptr::from_ref(&handled), size_of::<u64>(), 0) };
    let number = RawFd::try_from(Errno::result(made)?).map_err(|_| Errno::EBADF)?;
    // SAFETY: the descriptor is new, and nothing else has it.
    let rules = unsafe { OwnedFd::from_raw_fd(number) };
    // SAFETY: the call takes no pointer.
    let set = unsafe { libc::syscall(libc::SYS_landlock_restrict_self, rules.as_raw_fd(), 0) };
    Errno::result(set).map(drop)
}
