//! The sequence numbers that a Child SA keeps reserved in advance. Without a majority no
//! reservation grows, so the headroom decides how long a busy tunnel lasts then (invariant 12).

/// Seconds at the peak rate that the headroom covers.
const SECONDS: u64 = 600;

evergate_catalog::limits! {
    /// Sequence numbers that are kept reserved ahead, at most. A takeover skips it, so it is a
    /// small part of a 32-bit space.
    const MAX: u64 = 1 << 27;
}

/// The headroom for a Child SA with this peak rate, in packets a second.
pub(crate) fn headroom(peak: u64) -> u64 {
    peak.saturating_mul(SECONDS).min(MAX)
}
