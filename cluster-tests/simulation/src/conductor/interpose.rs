//! Replacements for the libc functions through which a program observes or waits for the outside
//! world.
//!
//! The linker prefers the program's symbols to a library's, so these override libc's for all code
//! in this program (libc itself uses its own). On threads outside the simulation they forward to
//! the originals.

#![allow(unsafe_code, reason = "these are functions of the C library")]

use super::{
    core,
    threads::{self, NEVER, State},
};
use libc::{
    c_char, c_int, c_long, c_uint, c_void, clockid_t, pthread_attr_t, pthread_t, size_t, ssize_t,
    timespec,
};
use std::{
    cell::Cell,
    sync::atomic::{AtomicU32, AtomicUsize, Ordering},
};

/// The original libc functions.
pub(crate) mod real {
    use super::*;

    /// Defines a wrapper that resolves a libc function on first use.
    macro_rules! real {
        ($name:ident: fn($($arg:ident: $type:ty),*) -> $result:ty) => {
            pub(crate) unsafe fn $name($($arg: $type),*) -> $result {
                static FOUND: AtomicUsize = AtomicUsize::new(0);
                let mut found = FOUND.load(Ordering::Relaxed);
                if found == 0 {
                    let name = concat!(stringify!($name), "\0");
                    // SAFETY: the name is NUL-terminated.
                    found = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr().cast::<c_char>()) } as usize;
                    FOUND.store(found, Ordering::Relaxed);
                }
                // SAFETY: the symbol is the libc function of this name, which has this signature.
                let function: unsafe extern "C" fn($($type),*) -> $result = unsafe { std::mem::transmute(found) };
                // SAFETY: the caller upholds the original function's contract.
                unsafe { function($($arg),*) }
            }
        };
    }

    real!(syscall: fn(n: c_long, a: c_long, b: c_long, c: c_long, d: c_long, e: c_long, f: c_long) -> c_long);
    real!(clock_gettime: fn(clock: clockid_t, at: *mut timespec) -> c_int);
    real!(clock_nanosleep: fn(clock: clockid_t, flags: c_int, span: *const timespec, left: *mut timespec) -> c_int);
    real!(getrandom: fn(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t);
    real!(epoll_wait: fn(fd: c_int, events: *mut libc::epoll_event, most: c_int, timeout: c_int) -> c_int);
    real!(write: fn(fd: c_int, bytes: *const c_void, length: size_t) -> ssize_t);
    real!(sched_yield: fn() -> c_int);
    real!(sched_getaffinity: fn(process: libc::pid_t, size: size_t, set: *mut libc::cpu_set_t) -> c_int);
    real!(pthread_create: fn(thread: *mut pthread_t, attributes: *const pthread_attr_t, start: Start, argument: *mut c_void) -> c_int);
    real!(pthread_join: fn(thread: pthread_t, value: *mut *mut c_void) -> c_int);
    real!(connect: fn(fd: c_int, address: *const libc::sockaddr, length: libc::socklen_t) -> c_int);
    real!(getifaddrs: fn(list: *mut *mut libc::ifaddrs) -> c_int);
    real!(statvfs: fn(path: *const c_char, disk: *mut libc::statvfs) -> c_int);

    pub(in super::super) unsafe fn futex_wait(word: &'static AtomicU32) {
        let operation = libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG;
        let word = word.as_ptr() as c_long;
        // SAFETY: the futex word has a static lifetime.
        unsafe { syscall(libc::SYS_futex, word, operation.into(), 0, 0, 0, 0) };
    }

    pub(in super::super) unsafe fn futex_wake(word: &'static AtomicU32) {
        let operation = libc::FUTEX_WAKE | libc::FUTEX_PRIVATE_FLAG;
        let word = word.as_ptr() as c_long;
        // SAFETY: the futex word has a static lifetime.
        unsafe { syscall(libc::SYS_futex, word, operation.into(), 1, 0, 0, 0) };
    }
}

/// Number of CPUs of every simulated machine.
const PROCESSORS: usize = 2;

type Start = extern "C" fn(*mut c_void) -> *mut c_void;

/// Sets errno, and returns the result of a failed call.
pub(crate) fn fail(error: c_int) -> c_long {
    // SAFETY: errno is local to this thread.
    unsafe { *libc::__errno_location() = error };
    -1
}

/// Whether this thread is part of the simulation.
pub(crate) fn simulated() -> bool {
    threads::me().is_some()
}

fn nanos(time: timespec) -> u64 {
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    let nanos = u64::try_from(time.tv_nsec).unwrap_or_default();
    seconds.saturating_mul(super::SECOND).saturating_add(nanos)
}

/// # Safety
/// Same contract as the system call.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    n: c_long,
    a: c_long,
    b: c_long,
    c: c_long,
    d: c_long,
    e: c_long,
    f: c_long,
) -> c_long {
    if simulated() && n == libc::SYS_futex {
        // SAFETY: the caller upholds the original function's contract.
        return unsafe { futex(a, b, c, d, f) };
    }
    // Scheduling is random, so thread priorities are ignored.
    if simulated() && n == libc::SYS_sched_setattr {
        return 0;
    }
    if simulated() && n == libc::SYS_getrandom {
        let length = usize::try_from(b).unwrap_or_default();
        // SAFETY: the caller upholds the original function's contract.
        return unsafe { getrandom(a as *mut c_void, length, 0) } as c_long;
    }
    // SAFETY: the caller upholds the original function's contract.
    unsafe { real::syscall(n, a, b, c, d, e, f) }
}

/// Emulates the subset of futex(2) that the standard library needs.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
unsafe fn futex(
    address: c_long,
    operation: c_long,
    value: c_long,
    timeout: c_long,
    mask: c_long,
) -> c_long {
    let command = operation as c_int & !(libc::FUTEX_PRIVATE_FLAG | libc::FUTEX_CLOCK_REALTIME);
    let by_bits = command == libc::FUTEX_WAIT_BITSET || command == libc::FUTEX_WAKE_BITSET;
    let mask = if by_bits { mask as u32 } else { u32::MAX };
    match command {
        libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET => {
            // SAFETY: the caller guarantees that the address points to a futex word.
            let word = unsafe { &*(address as *const AtomicU32) };
            if word.load(Ordering::SeqCst) != value as u32 {
                return fail(libc::EAGAIN);
            }
            let timeout = timeout as *const timespec;
            // SAFETY: the caller passes a valid pointer or null.
            let deadline = unsafe { timeout.as_ref() }.map_or(NEVER, |t| match command {
                libc::FUTEX_WAIT => core().now.saturating_add(nanos(*t)),
                // The deadline is on the monotonic clock: nothing here waits on any other.
                _ => core().when(nanos(*t)),
            });
            let address = address as usize;
            match threads::wait_for(State::Futex { address, mask }, deadline) {
                true => fail(libc::ETIMEDOUT),
                false => 0,
            }
        }
        libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => {
            let woken = core().wake(address as usize, mask, value as u32);
            threads::maybe_hand_over();
            c_long::from(woken)
        }
        _ => fail(libc::ENOSYS),
    }
}

/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, at: *mut timespec) -> c_int {
    if !simulated() {
        // SAFETY: the caller upholds the original function's contract.
        return unsafe { real::clock_gettime(clock, at) };
    }
    if core().is_greedy() {
        threads::hand_over();
    }
    let (monotonic, wall) = core().clocks();
    let time = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => wall,
        _ => monotonic,
    };
    let time = timespec {
        tv_sec: i64::try_from(time / super::SECOND).unwrap_or_default(),
        tv_nsec: i64::try_from(time % super::SECOND).unwrap_or_default(),
    };
    // SAFETY: the caller upholds the original function's contract.
    unsafe { at.write(time) };
    0
}

/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_nanosleep(
    clock: clockid_t,
    flags: c_int,
    span: *const timespec,
    left: *mut timespec,
) -> c_int {
    if !simulated() {
        // SAFETY: the caller upholds the original function's contract.
        return unsafe { real::clock_nanosleep(clock, flags, span, left) };
    }
    // SAFETY: the caller upholds the original function's contract.
    let span = nanos(unsafe { *span });
    let until = match flags & libc::TIMER_ABSTIME {
        0 => core().now.saturating_add(span),
        _ => core().when(span),
    };
    threads::sleep_until(until);
    0
}

/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn nanosleep(span: *const timespec, left: *mut timespec) -> c_int {
    // SAFETY: the caller upholds the original function's contract.
    unsafe { clock_nanosleep(libc::CLOCK_MONOTONIC, 0, span, left) }
}

/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t {
    if !simulated() {
        // SAFETY: the caller upholds the original function's contract.
        return unsafe { real::getrandom(buffer, length, flags) };
    }
    if length > 0 {
        // SAFETY: the caller guarantees that the buffer holds `length` bytes.
        core().fill(unsafe { std::slice::from_raw_parts_mut(buffer.cast(), length) });
    }
    ssize_t::try_from(length).unwrap_or(ssize_t::MAX)
}

unsafe extern "C" {
    #[link_name = concat!("__real_", env!("RAND_BYTES"))]
    fn real_rand_bytes(buffer: *mut u8, length: size_t) -> c_int;
}

/// Replaces the cryptographic library's random generator.
///
/// # Safety
/// Same contract as the replaced function.
#[unsafe(export_name = concat!("__wrap_", env!("RAND_BYTES")))]
unsafe extern "C" fn rand_bytes(buffer: *mut u8, length: size_t) -> c_int {
    if !simulated() {
        // SAFETY: the caller upholds the original function's contract.
        return unsafe { real_rand_bytes(buffer, length) };
    }
    // SAFETY: the caller upholds the original function's contract.
    unsafe { getrandom(buffer.cast(), length, 0) };
    1
}

/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    fd: c_int,
    events: *mut libc::epoll_event,
    most: c_int,
    timeout: c_int,
) -> c_int {
    if !simulated() {
        // SAFETY: the caller upholds the original function's contract.
        return unsafe { real::epoll_wait(fd, events, most, timeout) };
    }
    let span = u64::try_from(timeout).map(|ms| ms.saturating_mul(super::MILLI));
    let deadline = span.map_or(NEVER, |span| core().now.saturating_add(span));
    loop {
        // SAFETY: the caller upholds the original function's contract.
        let found = unsafe { real::epoll_wait(fd, events, most, 0) };
        if found != 0 || timeout == 0 {
            return found;
        }
        if threads::wait_for(State::Poll { fd }, deadline) {
            // SAFETY: the caller upholds the original function's contract.
            return unsafe { real::epoll_wait(fd, events, most, 0) };
        }
    }
}

/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, bytes: *const c_void, length: size_t) -> ssize_t {
    // SAFETY: the caller upholds the original function's contract.
    let written = unsafe { real::write(fd, bytes, length) };
    // Wakers write 8-byte counters. Terminal output wakes nothing.
    if simulated() && length == size_of::<u64>() {
        core().dirty = true;
        threads::maybe_hand_over();
    }
    written
}

/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn sched_yield() -> c_int {
    if !simulated() {
        // SAFETY: the caller upholds the original function's contract.
        return unsafe { real::sched_yield() };
    }
    threads::hand_over();
    0
}

/// Reports a fixed number of CPUs, because that determines how many threads a process creates.
///
/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn sched_getaffinity(
    process: libc::pid_t,
    size: size_t,
    set: *mut libc::cpu_set_t,
) -> c_int {
    // SAFETY: the caller upholds the original function's contract.
    let outcome = unsafe { real::sched_getaffinity(process, size, set) };
    if simulated() && outcome == 0 {
        // SAFETY: the call above has just written the set.
        let set = unsafe { &mut *set };
        // SAFETY: the CPU indices are within the set's capacity.
        unsafe {
            libc::CPU_ZERO(set);
            (0..PROCESSORS).for_each(|processor| libc::CPU_SET(processor, set));
        }
    }
    outcome
}

/// Start-up data for a new thread.
struct ThreadStart {
    start: Start,
    argument: *mut c_void,
    index: usize,
    turn: &'static AtomicU32,
}

/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    thread: *mut pthread_t,
    attributes: *const pthread_attr_t,
    start: Start,
    argument: *mut c_void,
) -> c_int {
    if !simulated() {
        // SAFETY: the caller upholds the original function's contract.
        return unsafe { real::pthread_create(thread, attributes, start, argument) };
    }
    // Clear the override, so that threads scheduled before the caller resumes spawn into their own
    // process.
    let process = core().spawn_as.take();
    let process = process.unwrap_or_else(|| core().process());
    let index = core().enter(process);
    let turn = core().turn_of(index);
    let beginning = Box::new(ThreadStart {
        start,
        argument,
        index,
        turn,
    });
    // SAFETY: the caller upholds the libc contract; the new thread takes ownership of the box.
    let made =
        unsafe { real::pthread_create(thread, attributes, begin, Box::into_raw(beginning).cast()) };
    if made != 0 {
        core().over(index);
        return made;
    }
    // SAFETY: the call above has just written the handle.
    core().set_handle(index, unsafe { *thread });
    threads::maybe_hand_over();
    0
}

extern "C" fn begin(beginning: *mut c_void) -> *mut c_void {
    // SAFETY: the pointer is the box that was allocated for this thread.
    let beginning: Box<ThreadStart> = unsafe { Box::from_raw(beginning.cast()) };
    threads::first_turn(beginning.index, beginning.turn);
    at_exit(beginning.index);
    (beginning.start)(beginning.argument)
}

thread_local! {
    /// Number of times that the destructor of `at_exit` has run.
    static ROUNDS: Cell<u32> = const { Cell::new(0) };
}

/// Arranges to switch threads once this one has run all its destructors. Destructors of pthread
/// keys run after those of Rust's thread-locals.
fn at_exit(index: usize) {
    static KEY: AtomicU32 = AtomicU32::new(u32::MAX);
    if KEY.load(Ordering::Relaxed) == u32::MAX {
        let mut key = 0;
        // SAFETY: it only writes the key.
        let made = unsafe { libc::pthread_key_create(&raw mut key, Some(over)) };
        assert_eq!(made, 0, "no key for threads");
        KEY.store(key, Ordering::Relaxed);
    }
    // SAFETY: the key exists. The value must be non-null, or the destructor would not run.
    unsafe { libc::pthread_setspecific(KEY.load(Ordering::Relaxed), (index + 1) as *const c_void) };
}

unsafe extern "C" fn over(value: *mut c_void) {
    let index = value as usize - 1;
    ROUNDS.set(ROUNDS.get() + 1);
    if ROUNDS.get() == 1 {
        // Register again, to run after the destructors of all other keys.
        return at_exit(index);
    }
    core().over(index);
    threads::leave();
}

/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(thread: pthread_t, value: *mut *mut c_void) -> c_int {
    if simulated()
        && let Some(index) = core().by_handle(thread)
    {
        while !core().is_over(index) {
            threads::wait_for(State::Join(index), NEVER);
        }
    }
    // SAFETY: the caller upholds the original function's contract.
    unsafe { real::pthread_join(thread, value) }
}
