//! Random bits for IVs, which keep a process apart from one whose state was rolled back.

use std::sync::LazyLock;

/// The random field of all ESP IVs of this process.
pub(crate) static IV_FIELD: LazyLock<u64> = LazyLock::new(random_bits);

/// Returns 64 random bits.
///
/// # Panics
/// If the system's generator fails, which the library does not survive either.
pub fn random_bits() -> u64 {
    let mut bytes = [0; 8];
    aws_lc_rs::rand::fill(&mut bytes).expect("the random number generator works");
    u64::from_be_bytes(bytes)
}
