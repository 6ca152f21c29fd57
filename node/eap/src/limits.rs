//! Limits on what a peer may send.

/// Maximum length of a flight in bytes: enough for a long chain, and little for a stranger to tie
/// up.
pub const MAX_TLS_MESSAGE: usize = 32_768;
