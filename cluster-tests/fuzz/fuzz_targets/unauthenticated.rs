//! Passes libFuzzer's input to `evergate_fuzz::unauthenticated`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| evergate_fuzz::unauthenticated(input));
