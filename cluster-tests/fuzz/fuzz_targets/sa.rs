//! Passes libFuzzer's input to `evergate_fuzz::sa`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| evergate_fuzz::sa(input));
