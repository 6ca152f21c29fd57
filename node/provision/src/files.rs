//! Files that only their owner can read, and certificates in files.

use base64ct::{Base64, Encoding};
use evergate_ike::certificate::Certificate;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use std::{
    fs,
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// A failed operation on a file.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// The underlying error.
    pub cause: io::Error,
}

/// Attaches a path to an error.
pub(crate) fn at(path: &Path) -> impl FnOnce(io::Error) -> FileError {
    let path = path.to_owned();
    move |cause| FileError { path, cause }
}

/// Reads a file.
///
/// # Errors
/// If it cannot be read.
pub fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    fs::read(path).map_err(at(path))
}

/// Reads the first certificate of a file in PEM, or the one in DER.
///
/// # Errors
/// If it cannot be read, or holds no certificate.
pub fn read_certificate(path: &Path) -> Result<Certificate, FileError> {
    let bytes = read(path)?;
    let der = CertificateDer::from_pem_slice(&bytes).map_or(bytes, |der| der.to_vec());
    let invalid = |error| io::Error::other(format!("the certificate cannot be used: {error}"));
    Certificate::parse(&der).map_err(invalid).map_err(at(path))
}

/// Creates or replaces a file in one step, with the directories above it. Only the owner may read
/// them.
///
/// # Errors
/// If it cannot be written. An earlier file then stays as it was.
pub fn write_private(path: &Path, content: &[u8]) -> Result<(), FileError> {
    let write = || {
        if let Some(parent) = path.parent() {
            let mut directories = fs::DirBuilder::new();
            directories.recursive(true).mode(0o700).create(parent)?;
        }
        let draft = path.with_added_extension("new");
        // A leftover could have another mode, or be a link.
        let _ = fs::remove_file(&draft);
        let mut options = fs::OpenOptions::new();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&draft)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(draft, path)
    };
    write().map_err(at(path))
}

/// Base64 in lines of 64 characters, each with its line feed.
pub(crate) fn base64_lines(bytes: &[u8]) -> String {
    let lines = bytes
        .chunks(48)
        .map(|line| Base64::encode_string(line) + "\n");
    lines.collect()
}

/// A certificate in PEM (RFC 7468 §5).
pub(crate) fn pem(certificate: &Certificate) -> String {
    let lines = base64_lines(&certificate.der);
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}
