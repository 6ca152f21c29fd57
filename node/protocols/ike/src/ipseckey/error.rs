//! The error of a key lookup in DNS.

/// The reason why DNS yields no key for a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DnsKeyError {
    /// The peer's identity cannot be mapped to a DNS name.
    #[error("only host names and addresses have keys in DNS")]
    Identity,
    /// The policy has a key for this identity, which the operator of the DNS zone must not be able
    /// to override.
    #[error("connection {0:?} has a configured key for this identity, so DNS is not asked")]
    Configured(String),
    /// The name has no record with a key that can be used.
    #[error("DNS has no IPSECKEY record for this identity with an RSA, ECDSA or Ed25519 key")]
    NoKey,
    /// The records are in a zone without DNSSEC.
    #[error("the IPSECKEY record is not protected by DNSSEC")]
    Insecure,
    /// The records should be signed, but DNSSEC validation failed.
    #[error(
        "DNSSEC validation failed: a signature is wrong, expired or missing, or a zone's keys cannot be fetched"
    )]
    Bogus,
    /// The lookup failed.
    #[error("the IPSECKEY record cannot be looked up: {0}")]
    Unavailable(String),
    /// The limit on concurrent lookups is reached.
    #[error("too many names are being looked up")]
    Busy,
    /// The peer's signature matches none of the keys.
    #[error("the peer signed with none of the keys in its IPSECKEY records")]
    OtherKey,
}
