//! Errors that end an EAP conversation.

use crate::limits::MAX_TLS_MESSAGE;

/// Error that ends an EAP conversation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EapError {
    /// A packet cannot be parsed.
    #[error("an EAP packet is malformed: {0}")]
    Malformed(&'static str),
    /// A packet does not belong to this point of the conversation.
    #[error("an EAP packet is out of order: {0}")]
    OutOfOrder(&'static str),
    /// The peer has declined every method that the server has.
    #[error("there is no EAP method in common; the peer asks for the types {0:?}")]
    NoMethod(Vec<u8>),
    /// The server has refused the peer.
    #[error("the EAP server refused our credentials")]
    Refused,
    /// The server's authenticator response is wrong (RFC 2759 §8.8).
    #[error("the EAP server does not know our password")]
    ServerProof,
    /// A TLS flight exceeds the limit.
    #[error("an EAP-TLS message is longer than {MAX_TLS_MESSAGE} bytes")]
    TooLong,
    /// The TLS handshake failed.
    #[error("the TLS handshake failed: {0}")]
    Tls(String),
}
