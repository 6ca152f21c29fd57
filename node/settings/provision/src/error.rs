//! The error of a certificate authority.

use crate::files::FileError;
use std::path::PathBuf;

/// Error from an operation of a certificate authority.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// A key, certificate or revocation list is not in a form that can be read.
    #[error(transparent)]
    Content(#[from] evergate_files::ContentError),
    /// A key, certificate or revocation list cannot be made.
    #[error("cannot sign: {0}")]
    Signing(#[from] rcgen::Error),
    /// A certificate is not one that IKE can use.
    #[error("the certificate cannot be used: {0}")]
    Certificate(#[from] evergate_ike::certificate::CertificateError),
    /// A certificate or revocation list is malformed.
    #[error("the certificate or revocation list cannot be read: {0}")]
    Encoding(#[from] x509_cert::der::Error),
    /// A certificate and a key are not those of one root CA.
    #[error("expected the certificate of a root CA, and the private key of that certificate")]
    NoRoot,
    /// The key beside a CA's certificate is another CA's.
    #[error("the CA's private key does not belong to the CA's certificate")]
    OtherKey,
    /// The CA's name constraints exclude a host name.
    #[error(
        "the CA is limited to {permitted}, and cannot certify {name}: another domain needs a new CA"
    )]
    NotPermitted {
        /// The host name.
        name: String,
        /// The domains of the CA.
        permitted: String,
    },
    /// A PKCS #12 file cannot be made.
    #[error("cannot write PKCS #12: {0}")]
    Pkcs12(#[from] p12_keystore::error::Error),
    /// The directory has an authority already.
    #[error("{} has an authority already", .0.display())]
    Exists(PathBuf),
    /// The directory has no authority.
    #[error("{} has no authority: create one with `evergate pki user init`", .0.display())]
    Missing(PathBuf),
    /// The directory has the CA of the members. A user's certificate from that CA could pass for a
    /// member's.
    #[error("{} has the cluster's CA, which must not certify users: create a CA for them in another directory with `evergate pki user init`", .0.display())]
    OfCluster(PathBuf),
    /// A name cannot be in a certificate.
    #[error("{name:?} is not a valid name, expected {expected}")]
    Name {
        /// The name.
        name: String,
        /// The expected form of a name.
        expected: &'static str,
    },
    /// The holder has a valid certificate, and no renewal was asked for.
    #[error("{0} has a valid certificate: revoke it, or use --renew to issue another beside it")]
    HasOne(String),
    /// A user would get the name of a gateway, or the reverse, and could pass for the other.
    #[error("{0} would be the name of both a user and a gateway")]
    Ambiguous(String),
    /// No certificate that is still unrevoked has this name or serial number.
    #[error("no certificate of {0:?} is left to revoke")]
    Unknown(String),
}

/// The error for a name that does not have the `expected` form.
pub(crate) fn invalid_name(name: &str, expected: &'static str) -> AuthorityError {
    let name = name.to_owned();
    AuthorityError::Name { name, expected }
}
