//! Limits on message contents. Anyone can send a full datagram, so each list has its own bound:
//! above what real peers send, and far below what would do harm.

evergate_catalog::limits! {
    /// Length of a first message (IKE_SA_INIT), in bytes. The largest real ones, with one proposal
    /// per suite and a post-quantum key, take about 3,000.
    pub const MAX_INIT: usize = 8192;
    /// Payloads in a message. IKE_AUTH with a long certificate chain and its notifies has about 30.
    pub const MAX_PAYLOADS: usize = 64;
    /// Proposals in an SA payload. Peers that offer one per suite send about 20.
    pub const MAX_PROPOSALS: usize = 32;
    /// Transforms in a proposal. strongSwan's longest default has about 35.
    pub const MAX_TRANSFORMS: usize = 64;
    /// Attributes of a transform. Only one type exists (RFC 7296 §3.3.5); the rest is headroom.
    pub const MAX_TRANSFORM_ATTRIBUTES: usize = 8;
    /// Attributes in a CP payload. Split tunnelling lists a sub-network in each.
    pub const MAX_CFG_ATTRIBUTES: usize = 256;
    /// SPIs in a Delete payload. More Child SAs than an IKE SA may have.
    pub const MAX_DELETE_SPIS: usize = 256;
    /// Length of an identity, in bytes. Names are below 256, distinguished names below 1,000 in
    /// practice.
    pub const MAX_ID_LEN: usize = 2048;
    /// Shortest nonce, in bytes. RFC 7296 §3.9.
    pub const MIN_NONCE_LEN: usize = 16;
    /// Longest nonce, in bytes. RFC 7296 §3.9.
    pub const MAX_NONCE_LEN: usize = 256;
}
