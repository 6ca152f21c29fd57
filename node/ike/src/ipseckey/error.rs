//! The error of a key lookup in DNS.

/// The reason why DNS yields no key for a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DnsKeyError {
    /// Its identity has no place in DNS.
    #[error("only host names and addresses have keys in DNS")]
    Identity,
    /// The policy has a key for this identity, and whoever controls its zone must not replace that.
    #[error("connection {0:?} has a configured key for it, so DNS is not asked")]
    Configured(String),
    /// The name has no record with a key that can be used.
    #[error("DNS has no IPSECKEY record for it with an RSA, ECDSA or Ed25519 key")]
    NoKey,
    /// The records are in a zone without DNSSEC.
    #[error("its IPSECKEY record is not protected by DNSSEC")]
    Insecure,
    /// The records should be signed, and are not shown to be.
    #[error(
        "DNSSEC validation failed: a signature is wrong, expired or missing, or a zone's keys cannot be had"
    )]
    Bogus,
    /// The lookup failed.
    #[error("its IPSECKEY record cannot be looked up: {0}")]
    Unavailable(String),
    /// Lookups are at their limit.
    #[error("too many names are being looked up")]
    Busy,
    /// The keys are not the one that the peer signed with.
    #[error("it signed with none of the keys in its IPSECKEY records")]
    OtherKey,
}
