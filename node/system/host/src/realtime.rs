//! Protection from other load on the machine, for threads whose delay could make a lease expire.

use crate::sys;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};
use std::io;

/// Above every ordinary thread, and below the kernel's interrupt threads, which have 50.
const PRIORITY: u32 = 10;

/// Lets the calling thread run before all ordinary ones (`SCHED_FIFO`). Threads and processes that
/// it starts are ordinary.
///
/// # Errors
/// Without `CAP_SYS_NICE` or an `RLIMIT_RTPRIO` of 10, or if the control group has no real-time
/// budget.
pub fn raise_thread() -> io::Result<()> {
    sys::schedule_fifo(PRIORITY)
}

/// Keeps every page of this process in memory once it has been used, the program's code included.
///
/// # Errors
/// Without `CAP_IPC_LOCK` or an unlimited `RLIMIT_MEMLOCK`.
pub fn lock_memory() -> io::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_MEMLOCK)?;
    if hard == RLIM_INFINITY {
        setrlimit(Resource::RLIMIT_MEMLOCK, hard, hard)?;
        return sys::lock_pages();
    }
    // Under a limit, allocations would fail once the process has grown. With a limit of zero, the
    // kernel agrees only if the process is exempt from limits.
    setrlimit(Resource::RLIMIT_MEMLOCK, 0, hard)?;
    let locked = sys::lock_pages();
    setrlimit(Resource::RLIMIT_MEMLOCK, soft, hard)?;
    locked
}
