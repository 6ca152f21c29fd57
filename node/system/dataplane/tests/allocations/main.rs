//! Checks that a plane's threads do not allocate per packet, but reuse their buffers.
#![allow(clippy::unwrap_used, dead_code)]

#[path = "../tunnel/gateways.rs"]
mod gateways;

use gateways::{Case, Pair, exchange};
use std::{
    alloc::{GlobalAlloc, Layout, System},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
};

/// Whether counting is enabled.
static COUNTING: AtomicBool = AtomicBool::new(false);
/// Number of allocations by plane threads while counting.
static COUNT: AtomicUsize = AtomicUsize::new(0);

/// Wraps the system allocator and counts the planes' allocations.
struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call is delegated to the system allocator, and the bookkeeping does not allocate.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note();
        // SAFETY: the caller keeps the contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: see above.
        unsafe { System.dealloc(ptr, layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        note();
        // SAFETY: see above.
        unsafe { System.realloc(ptr, layout, new_size) }
    }
}

fn note() {
    if COUNTING.load(Ordering::Relaxed) && is_of_a_plane() {
        COUNT.fetch_add(1, Ordering::Relaxed);
    }
}

/// Recognises a plane thread by its kernel name, since asking Rust for the name might allocate.
fn is_of_a_plane() -> bool {
    let mut name = [0_u8; 16];
    // SAFETY: it writes at most 16 bytes.
    #[allow(unsafe_code)]
    let got = unsafe { libc::prctl(libc::PR_GET_NAME, name.as_mut_ptr()) };
    got == 0 && name.starts_with(b"evergate-")
}

/// Packets that are counted, one way.
const PACKETS: u32 = 4000;
/// A list may still grow with the first batch that is larger than all before.
const GROWTH: usize = 8;

#[test]
fn a_packet_takes_no_memory() {
    evergate_netns::privileged(|| {
        for case in [Case::IN_UDP, Case::PLAIN] {
            let count = allocations(case);
            assert!(
                count <= GROWTH,
                "{count} in {} packets, {case:?}",
                2 * PACKETS
            );
        }
    });
}

fn allocations(case: Case) -> usize {
    let pair = Pair::new();
    pair.connect(0x1000, case);
    let a = pair.a.host.udp("10.1.0.1:7000");
    let b = pair.b.host.udp("10.2.0.1:7000");
    // Keys are expanded, and buffers have grown.
    exchange(&a, &b, 500);
    exchange(&b, &a, 500);
    COUNT.store(0, Ordering::Relaxed);
    COUNTING.store(true, Ordering::Relaxed);
    exchange(&a, &b, PACKETS);
    exchange(&b, &a, PACKETS);
    COUNTING.store(false, Ordering::Relaxed);
    COUNT.load(Ordering::Relaxed)
}
