//! A test allocator that measures memory use and checks that secrets are wiped before they are
//! freed.

#![allow(unsafe_code)] // an allocator is nothing else

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

/// Length of the secret prefix to search for; too long to match by chance.
const NEEDLE: usize = 16;

/// Byte patterns to search for in freed memory.
struct Needles {
    /// The patterns' first bytes, used to skip most offsets quickly.
    first: [bool; 256],
    all: Vec<[u8; NEEDLE]>,
}

thread_local! {
    /// Current and peak bytes allocated by this thread.
    static HELD: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
    static NEEDLES: Cell<Option<&'static Needles>> = const { Cell::new(None) };
    /// Number of freed blocks that contained a secret.
    static LEAKS: Cell<usize> = const { Cell::new(0) };
}

struct TrackingAllocator;

#[global_allocator]
static ALLOCATOR: TrackingAllocator = TrackingAllocator;

/// Updates the counters, unless the thread is exiting and has already destroyed them.
fn count(change: isize) {
    let _ = HELD.try_with(|held| {
        let (now, most) = held.get();
        let now = now.wrapping_add(change);
        held.set((now, most.max(now)));
    });
}

/// Scans a block that is about to be freed.
fn look(needles: &Needles, block: &[u8]) {
    let holds_one = block
        .windows(NEEDLE)
        .any(|w| needles.first[usize::from(w[0])] && needles.all.iter().any(|n| n == w));
    if holds_one {
        let _ = LEAKS.try_with(|leaks| leaks.set(leaks.get() + 1));
    }
}

// SAFETY: all memory comes from the system allocator, with the same layouts; this wrapper only
// counts and reads.
unsafe impl GlobalAlloc for TrackingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        // SAFETY: the caller upholds the system allocator's contract. The block is zeroed so that
        // later scans read initialised memory.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if let Ok(Some(needles)) = NEEDLES.try_with(Cell::get) {
            // SAFETY: the block has this size, was zeroed on allocation, and is no longer in use.
            look(needles, unsafe {
                std::slice::from_raw_parts(block, layout.size())
            });
        }
        count(-layout.size().cast_signed());
        // SAFETY: as for `alloc`.
        unsafe { System.dealloc(block, layout) }
    }
    // The default `realloc` allocates, copies and frees, so a growing buffer leaves its old block
    // behind.
}

/// Runs `work` and asserts that its peak allocation is at most `bytes`.
#[track_caller]
pub(crate) fn within<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    let (before, _) = HELD.get();
    HELD.set((before, before));
    let result = work();
    let taken = HELD.get().1.wrapping_sub(before);
    assert!(
        taken <= bytes.cast_signed(),
        "{taken} bytes were taken at once, {bytes} are justified"
    );
    result
}

/// Counts the blocks freed during `work` that contain one of these secrets.
pub(crate) fn leaks(secrets: &[Vec<u8>], work: impl FnOnce()) -> usize {
    let all: Vec<[u8; NEEDLE]> = secrets
        .iter()
        .filter_map(|s| s.first_chunk().copied())
        .collect();
    let mut first = [false; 256];
    all.iter().for_each(|n| first[usize::from(n[0])] = true);
    NEEDLES.set(Some(Box::leak(Box::new(Needles { first, all }))));
    LEAKS.set(0);
    work();
    NEEDLES.set(None);
    LEAKS.get()
}

#[test]
fn what_is_not_wiped_is_found() {
    use zeroize::Zeroizing;
    let secret: Vec<u8> = (0..32).collect();
    let found = leaks(std::slice::from_ref(&secret), || drop(secret.clone()));
    assert_eq!(found, 1);
    let wiped = leaks(std::slice::from_ref(&secret), || {
        drop(Zeroizing::new(secret.clone()));
    });
    assert_eq!(wiped, 0);
    // Growing frees the first block without wiping it.
    let grown = leaks(std::slice::from_ref(&secret), || {
        let mut growing = Zeroizing::new(secret.clone());
        growing.extend([0; 4096]);
    });
    assert_eq!(grown, 1);
}

#[test]
#[should_panic(expected = "bytes were taken at once")]
fn what_takes_more_is_found() {
    within(1000, || drop(vec![0_u8; 1001]));
}
