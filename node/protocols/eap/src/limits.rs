//! Limits on what a peer may send.

evergate_catalog::limits! {
    /// Length of one flight of EAP-TLS, in bytes. Enough for a long chain, and little memory for an
    /// unauthenticated peer to tie up.
    pub const MAX_TLS_MESSAGE: usize = 32_768;
}
