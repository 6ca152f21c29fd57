//! Prefetching, to hide memory latency when there are many SAs.

/// Cache line size of the supported CPUs, in bytes.
const CACHE_LINE: usize = 64;

/// Starts loading a value into the cache without waiting for it. Affects only performance.
pub fn prefetch<T>(value: &T) {
    prefetch_prefix(value, size_of::<T>());
}

/// Prefetches at most the first `most` bytes of a value.
#[allow(unsafe_code)]
pub fn prefetch_prefix<T>(value: &T, most: usize) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let before = start.addr() % CACHE_LINE;
    for offset in (0..before + size_of::<T>().min(most)).step_by(CACHE_LINE) {
        let line = start.wrapping_sub(before).wrapping_add(offset);
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a prefetch is only a hint. It performs no observable read and never faults.
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(line.cast());
        }
        #[cfg(target_arch = "aarch64")]
        // SAFETY: see above.
        unsafe {
            std::arch::asm!("prfm pldl1keep, [{line}]", line = in(reg) line, options(nostack, preserves_flags, readonly));
        }
        #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
        let _ = line;
    }
}
