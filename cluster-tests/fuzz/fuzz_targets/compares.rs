//! Comparison tracing, which lets libFuzzer discover magic numbers in the input.

#![allow(unsafe_code)]

use std::sync::atomic::{AtomicU64, Ordering};

// SAFETY: LLVM defines this symbol in all instrumented code as a zero-initialised 64-bit integer
// (`-sanitizer-coverage-gated-trace-callbacks`).
unsafe extern "C" {
    static __sancov_should_track: AtomicU64;
}

/// Enables comparison tracing.
///
/// The `sa` target leaves it off: few of the values it compares come from the input, and tracing
/// would take a third of the run time.
pub(crate) fn trace() {
    // SAFETY: the static lives as long as the program, and its readers accept any value.
    let gate = unsafe { &__sancov_should_track };
    gate.store(1, Ordering::Relaxed);
}
