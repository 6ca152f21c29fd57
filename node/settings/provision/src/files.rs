//! Files with their paths in errors, and certificates in files.

pub use evergate_files::Readers;

use base64ct::{Base64, Encoding};
use evergate_files::{ContentError, pem::encode};
use evergate_ike::certificate::Certificate;
use rustls_pki_types::PrivateKeyDer;
use std::{
    fs, io,
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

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

/// Reads a file with one of the readers of [`evergate_files`].
pub(crate) fn read_as<T>(
    path: &Path,
    reader: fn(&[u8]) -> Result<T, ContentError>,
) -> Result<T, FileError> {
    reader(&Zeroizing::new(read(path)?)).map_err(|error| at(path)(error.into()))
}

/// Reads the private key of a file.
pub(crate) fn read_key(path: &Path) -> Result<Zeroizing<PrivateKeyDer<'static>>, FileError> {
    read_as(path, evergate_files::private_key).map(Zeroizing::new)
}

/// Reads the first certificate of a file.
///
/// # Errors
/// If it cannot be read, or holds no certificate.
pub fn read_certificate(path: &Path) -> Result<Certificate, FileError> {
    let der = read_as(path, evergate_files::certificate)?;
    let invalid = |error| io::Error::other(format!("the certificate cannot be used: {error}"));
    Certificate::parse(&der).map_err(invalid).map_err(at(path))
}

/// Creates or replaces a file in one step, with the directories above it, by the rules of
/// [`evergate_files`].
///
/// # Errors
/// If it cannot be written. An earlier file then stays as it was.
pub fn write(path: &Path, content: &[u8], readers: Readers) -> Result<(), FileError> {
    evergate_files::write(path, content, readers).map_err(at(path))
}

/// Writes a secret that no member needs: a new file is for [`Readers::Owner`].
///
/// # Errors
/// As for [`write()`].
pub fn write_private(path: &Path, content: &[u8]) -> Result<(), FileError> {
    write(path, content, Readers::Owner)
}

/// Writes a certificate or a revocation list: a new file is for [`Readers::Everybody`].
pub(crate) fn write_public(path: &Path, content: &[u8]) -> Result<(), FileError> {
    write(path, content, Readers::Everybody)
}

/// Base64 in lines of 64 characters, each with its line feed.
pub(crate) fn base64_lines(bytes: &[u8]) -> String {
    let lines = bytes
        .chunks(48)
        .map(|line| Base64::encode_string(line) + "\n");
    lines.collect()
}

/// A certificate in PEM (RFC 7468 §5).
pub fn pem(certificate: &Certificate) -> String {
    encode("CERTIFICATE", &certificate.der).to_string()
}
