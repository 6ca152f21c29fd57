//! The error of a member's credentials.

/// The reason why credentials cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A part is not valid PEM, or has the wrong type.
    #[error("{0}: {1}")]
    Unreadable(&'static str, String),
    /// The parts of the credentials do not fit together.
    #[error("TLS: {0}")]
    Tls(String),
    /// The certificate is another member's.
    #[error("the certificate does not name this member, {0:?}")]
    WrongName(String),
    /// The certificate is in the member's own CRL.
    #[error("this member's certificate is revoked")]
    Revoked,
    /// The certificate is below more intermediate CAs than the cluster's CA allows.
    #[error("this member's certificate exceeds the path length that the CA allows")]
    PathLength,
    /// A member that serves gateways has an arbiter's certificate.
    #[error("the certificate is an arbiter's, but [cluster] lacks `arbiter = true`")]
    ArbitersOnly,
    /// An arbiter has a certificate that permits all calls.
    #[error("an arbiter needs a certificate from `evergate pki issue --arbiter`")]
    NotArbiters,
    /// Members with the same CA would refuse the certificate.
    #[error("the certificate does not verify with the CA in `ca`: {0}")]
    Untrusted(String),
    /// Other members would refuse the certificate at the present time.
    #[error("the certificate is not valid now: {0}")]
    OutOfDate(String),
}
