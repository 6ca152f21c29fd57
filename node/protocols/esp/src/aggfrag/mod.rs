//! AGGFRAG payloads (RFC 9347 §2.2, §6.1): a stream of inner packets, cut into ESP payloads without
//! regard to where packets begin and end.
//!
//! An [`Encoder`] fills one payload at a time, and a [`Decoder`] takes those of one SA apart.

mod decoder;
mod encoder;

pub use decoder::{AggfragError, Block, Decoder};
pub use encoder::Encoder;

/// Length of the header without congestion information, in bytes (RFC 9347 §6.1.1).
pub const HEADER_LEN: usize = 4;

#[cfg(test)]
mod tests;
