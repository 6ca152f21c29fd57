//! The capabilities of a thread.

use caps::{CapSet, CapsHashSet};
use nix::sys::prctl;
use std::io;

pub use caps::Capability;

/// Drops all capabilities but `wanted` from every set, and sets `no_new_privs`. Returns the
/// remaining capabilities, in the kernel's order.
///
/// The bounding set shrinks only with `CAP_SETPCAP`. Under `no_new_privs` the bounding set grants
/// nothing.
///
/// # Errors
/// If the kernel refuses.
pub fn keep_only(wanted: &[Capability]) -> io::Result<Vec<Capability>> {
    for capability in caps::all().into_iter().filter(|c| !wanted.contains(c)) {
        // An older kernel does not know all of them.
        let _ = caps::drop(None, CapSet::Bounding, capability);
    }
    // The kernel keeps the ambient set within the last two.
    for set in [CapSet::Effective, CapSet::Inheritable, CapSet::Permitted] {
        let mut held = read(set)?;
        held.retain(|capability| wanted.contains(capability));
        write(set, &held)?;
    }
    prctl::set_no_new_privs()?;
    let mut left = Vec::from_iter(read(CapSet::Effective)?);
    left.sort_by_key(Capability::index);
    Ok(left)
}

/// Runs `attempt` without the capabilities that override the permissions of files.
///
/// # Errors
/// If the kernel refuses.
pub fn without_overrides<T>(attempt: impl FnOnce() -> T) -> io::Result<T> {
    let held = read(CapSet::Effective)?;
    let mut fewer = held.clone();
    fewer.remove(&Capability::CAP_DAC_OVERRIDE);
    fewer.remove(&Capability::CAP_DAC_READ_SEARCH);
    write(CapSet::Effective, &fewer)?;
    let result = attempt();
    write(CapSet::Effective, &held)?;
    Ok(result)
}

fn read(set: CapSet) -> io::Result<CapsHashSet> {
    caps::read(None, set).map_err(io::Error::other)
}

fn write(set: CapSet, value: &CapsHashSet) -> io::Result<()> {
    caps::set(None, set, value).map_err(io::Error::other)
}
