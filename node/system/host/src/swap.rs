//! Keeps the memory of this process, and so its keys, out of swap (invariant 7).
//!
//! A control group without swap costs nothing, so the memory is locked only where the process could
//! be swapped. Pages are locked as they are used, and only if no limit applies, so the lock neither
//! makes pages resident nor lets an allocation fail.

use crate::{realtime, sys};
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use std::{
    fs, io,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

/// Whether [`keep_out`] has locked the memory.
static IS_KEPT_OUT: AtomicBool = AtomicBool::new(false);

/// Whether the host has swap on a disk, and the control groups of this process may use it.
pub fn is_possible() -> bool {
    is_possible_by(read)
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn is_possible_by(read: impl Fn(&Path) -> String) -> bool {
    let areas = read(Path::new("/proc/swaps"));
    let mut areas = areas.lines().skip(1);
    let groups = read(Path::new("/proc/self/cgroup"));
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"));
    let forbids = |group: &Path| {
        let limit = Path::new("/sys/fs/cgroup")
            .join(group)
            .join("memory.swap.max");
        read(&limit).trim() == "0"
    };
    areas.any(|area| !area.starts_with("/dev/zram"))
        && !own.is_some_and(|own| Path::new(own).ancestors().any(forbids))
}

/// Whether locked memory needs `CAP_IPC_LOCK`, for as long as the process allocates.
pub fn needs_capability() -> bool {
    !matches!(getrlimit(Resource::RLIMIT_MEMLOCK), Ok((_, RLIM_INFINITY)))
}

/// Locks the memory of this process.
///
/// # Errors
/// Without `CAP_IPC_LOCK` or an unlimited `RLIMIT_MEMLOCK`.
pub fn keep_out() -> io::Result<()> {
    realtime::lock_memory()?;
    IS_KEPT_OUT.store(true, Ordering::Relaxed);
    Ok(())
}

/// Lifts the lock of [`keep_out`] while the allocator returns free pages, which the kernel does not
/// take back while they are locked.
pub fn unlocked_for(release: impl FnOnce()) {
    let is_lifted = IS_KEPT_OUT.load(Ordering::Relaxed) && sys::unlock_pages().is_ok();
    release();
    if is_lifted {
        IS_KEPT_OUT.store(sys::lock_pages().is_ok(), Ordering::Relaxed);
    }
}

/// Whether memory of this process can be swapped now. Swap may have been added since its start.
pub fn is_exposed() -> bool {
    let status = read(Path::new("/proc/self/status"));
    let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:"));
    let is_locked = locked.is_some_and(|size| size.trim() != "0 kB");
    is_possible() && !is_locked && !IS_KEPT_OUT.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swap_counts_if_it_is_on_a_disk_and_no_control_group_forbids_it() {
        let service = "0::/system.slice/evergate.service";
        for (areas, groups, without_swap, expected) in [
            ("", service, "none", false),
            ("/dev/zram0 partition", service, "none", false),
            ("/dev/zram0 partition\n/swap file", service, "none", true),
            (
                "/swap file",
                service,
                "system.slice/evergate.service",
                false,
            ),
            ("/swap file", service, "system.slice", false),
            ("/swap file", service, "user.slice", true),
            // A container sees its own group as the root.
            ("/swap file", "0::/", "", false),
            ("/swap file", "9:memory:/evergate", "evergate", true),
        ] {
            let zero = Path::new("/sys/fs/cgroup")
                .join(without_swap)
                .join("memory.swap.max");
            let read = |path: &Path| match path.to_str().unwrap() {
                "/proc/swaps" => format!("Filename Type Size Used Priority\n{areas}"),
                "/proc/self/cgroup" => groups.to_owned(),
                _ if path == zero => "0\n".to_owned(),
                _ => "max\n".to_owned(),
            };
            assert_eq!(
                is_possible_by(read),
                expected,
                "{areas} {groups} {without_swap}"
            );
        }
    }
}
