//! Random bits for IVs. They keep the IVs of a process distinct from those of a process whose state
//! was rolled back.

use std::sync::LazyLock;

/// The random field of all ESP IVs of this process.
pub(crate) static IV_FIELD: LazyLock<u64> = LazyLock::new(random_bits);

/// Returns 64 random bits.
///
/// # Panics
/// If the system's generator fails, which is fatal for the cryptographic library too.
pub fn random_bits() -> u64 {
    let mut bytes = [0; 8];
    aws_lc_rs::rand::fill(&mut bytes).expect("the random number generator works");
    u64::from_be_bytes(bytes)
}
