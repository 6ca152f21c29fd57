//! Runs the threads of many processes one at a time, in virtual time and in an order determined by
//! a seed.
//!
//! Simulated processes are not OS processes: their threads are ordinary threads of this one,
//! running unmodified production code. They observe the outside world through a few libc functions,
//! which `interpose` replaces: clocks, waits on futexes and descriptors, sleeps, random numbers and
//! thread creation. A thread that blocks switches to another, chosen from the seed, so exactly one
//! runs at any moment. When all are blocked, virtual time jumps to the next deadline.
//!
//! A process can therefore be *killed* between any two system calls (its threads never resume and
//! no destructors run, as with `kill -9`), *paused* for any length of time, and given its own
//! clocks that drift and jump.

mod interpose;
mod random;
mod threads;

pub(crate) use interpose::{fail, real, simulated};
pub(crate) use random::Random;
pub(crate) use threads::{Pid, WORLD};

use std::cell::UnsafeCell;
use threads::Core;

/// A second of virtual time.
pub(crate) const SECOND: u64 = 1_000_000_000;
/// A millisecond of virtual time.
pub(crate) const MILLI: u64 = 1_000_000;
/// A microsecond of virtual time.
pub(crate) const MICRO: u64 = 1_000;

struct CoreCell(UnsafeCell<Option<Core>>);

// SAFETY: only the single running thread accesses it, and a thread switch is a release-acquire
// pair.
#[allow(unsafe_code)]
unsafe impl Sync for CoreCell {}

static CORE: CoreCell = CoreCell(UnsafeCell::new(None));

/// Returns the conductor's state. Call it only from simulated threads, and never hold the reference
/// across a possible thread switch.
#[allow(unsafe_code)]
fn core() -> &'static mut Core {
    // SAFETY: see `CoreCell`. No reference is held while another thread runs.
    let core = unsafe { &mut *CORE.0.get() };
    core.as_mut().expect("a simulation runs")
}

/// Starts a simulation. The calling thread becomes the first thread of the process [`WORLD`].
#[allow(unsafe_code)]
pub(crate) fn begin(seed: u64) {
    // SAFETY: no other simulated thread is running yet.
    unsafe { *CORE.0.get() = Some(Core::new(seed)) };
    threads::adopt(0);
}

/// Ends a simulation. The calling thread returns to the real world, and no other ever runs again.
pub(crate) fn end() {
    threads::release();
}

/// Virtual time, in nanoseconds since the simulation began.
pub(crate) fn now() -> u64 {
    core().now
}

/// A digest of all that has happened: which thread ran when.
pub(crate) fn digest() -> u64 {
    core().digest
}

/// Mixes an event into the digest.
pub(crate) fn note(bytes: &[u8]) {
    for byte in bytes {
        core().fold(u64::from(*byte));
    }
}

/// The process of this thread.
pub(crate) fn process() -> Pid {
    core().process()
}

/// Creates a process with accurate clocks.
pub(crate) fn new_process() -> Pid {
    core().new_process()
}

/// Starts the first thread of a process.
pub(crate) fn spawn(process: Pid, name: String, work: impl FnOnce() + Send + 'static) {
    core().spawn_as = Some(process);
    let spawned = std::thread::Builder::new().name(name).spawn(work);
    drop(spawned.expect("a thread"));
}

/// Ends a process at once. Does not return if it is the caller's own.
pub(crate) fn kill(process: Pid) {
    core().kill(process);
    if core().process() == process {
        threads::hand_over();
        unreachable!("a dead thread was continued");
    }
}

/// Pauses all threads of a process until `until`; its clocks keep running.
pub(crate) fn pause(process: Pid, until: u64) {
    core().pause(process, until);
}

/// Marks a preemption point, at which another thread may run.
pub(crate) fn point() {
    threads::maybe_hand_over();
}

/// Sets the clock drift of a process from now on, in parts per million.
pub(crate) fn drift(process: Pid, ppm: i64) {
    core().drift(process, ppm);
}

/// Shifts the wall clock of a process; `by` is in nanoseconds.
pub(crate) fn jump(process: Pid, by: i64) {
    core().jump(process, by);
}

/// Waits until a virtual time, or until [`wake_world`].
pub(crate) fn sleep_until(at: u64) {
    threads::sleep_until(at);
}

/// Wakes the world's first thread no later than `at`.
pub(crate) fn wake_world(at: u64) {
    core().wake_world(at);
}

/// Converts a duration on a process's clocks to virtual time.
pub(crate) fn real_span(process: Pid, span: u64) -> u64 {
    core().real_span(process, span)
}

/// Returns a process's uptime and Unix time, in nanoseconds.
pub(crate) fn clocks_of(process: Pid) -> (u64, u64) {
    core().clocks_of(process)
}

/// Returns the time since a process's last pause ended, if it was ever paused.
pub(crate) fn since_pause(process: Pid) -> Option<u64> {
    core().since_pause(process)
}

/// Returns the end of a process's current pause, if any.
pub(crate) fn paused_until(process: Pid) -> Option<u64> {
    core().paused_until(process)
}

/// Leaks a value that belongs to another simulated process. That process may be dead or paused
/// while it holds a lock, so running the value's destructor here could block for ever.
pub(crate) fn leak_foreign<T>(value: T) {
    std::mem::forget(value);
}
