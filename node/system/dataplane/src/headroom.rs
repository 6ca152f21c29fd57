//! The sequence numbers that a Child SA keeps reserved in advance. Without a quorum no reservation
//! can be extended, so the headroom decides how long a busy tunnel survives a loss of quorum
//! (invariant 12).

/// Seconds at the peak rate that the headroom covers.
const SECONDS: u64 = 600;

evergate_catalog::limits! {
    /// Sequence numbers that are kept reserved ahead, at most. A takeover skips these numbers, so
    /// the limit is a small part of a 32-bit space.
    const MAX: u64 = 1 << 27;
}

/// The headroom for a Child SA with this peak rate, in packets a second.
pub(crate) fn headroom(peak: u64) -> u64 {
    peak.saturating_mul(SECONDS).min(MAX)
}
