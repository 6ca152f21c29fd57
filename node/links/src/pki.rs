//! A certificate authority for a cluster that has none, and certificates for its members.

mod revoke;

pub use revoke::{extend_list, revoke_in};

use crate::tls::ARBITER_URI;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use std::{
    fmt, fs,
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};
use time::{Duration, OffsetDateTime};
use zeroize::Zeroizing;

/// Certificate lifetimes, in days. Long, so that members left untouched for years do not suddenly
/// stop.
const AUTHORITY_DAYS: i64 = 20 * 365;
const MEMBER_DAYS: i64 = 5 * 365;

/// Allowed clock skew.
const SKEW: Duration = Duration::hours(24);

/// The CA's file names in its directory.
const AUTHORITY: (&str, &str) = ("ca.pem", "ca.key");

/// A certificate and its private key, in PEM.
pub struct PemPair {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: Zeroizing<String>,
}

impl fmt::Debug for PemPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PemPair")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

/// An error creating a certificate.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// A file operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A certificate cannot be created, or the CA's cannot be read.
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// The name is not valid in a certificate.
    #[error("{0:?} is not a valid name: use letters, digits, hyphens and dots, as in a host name")]
    Name(String),
}

/// Creates a CA.
///
/// # Errors
/// If the cryptography fails.
pub fn authority() -> Result<PemPair, PkiError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::default();
    params
        .distinguished_name
        .push(DnType::CommonName, "Evergate cluster");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    validity(&mut params, AUTHORITY_DAYS);
    let certificate = params.self_signed(&key)?;
    Ok(PemPair {
        certificate: certificate.pem(),
        key: key.serialize_pem().into(),
    })
}

/// Makes a certificate for a member, with its name as a DNS name.
///
/// # Errors
/// If the name is not a valid DNS name, or the CA cannot be read.
pub fn issue(authority: &PemPair, name: &str) -> Result<PemPair, PkiError> {
    sign(authority, member_params(name)?, name, MEMBER_DAYS)
}

/// Makes a certificate for an arbiter, which also has the URI [`ARBITER_URI`].
///
/// # Errors
/// As for [`issue`].
pub fn issue_arbiter(authority: &PemPair, name: &str) -> Result<PemPair, PkiError> {
    let mut params = member_params(name)?;
    let role = SanType::URI(ARBITER_URI.try_into()?);
    params.subject_alt_names.push(role);
    sign(authority, params, name, MEMBER_DAYS)
}

/// Makes a member's certificate with the lifetime of a new CA, for a CA whose key is not kept.
///
/// # Errors
/// As for [`issue`].
pub fn issue_lasting(authority: &PemPair, name: &str) -> Result<PemPair, PkiError> {
    sign(authority, member_params(name)?, name, AUTHORITY_DAYS)
}

fn member_params(name: &str) -> Result<CertificateParams, PkiError> {
    if !is_name(name) {
        return Err(PkiError::Name(name.to_owned()));
    }
    let mut params = CertificateParams::new(vec![name.to_owned()])?;
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    Ok(params)
}

/// Makes a certificate for a caller of the administration API, with the URI of its role. It has no
/// DNS name, so it cannot pass for a member.
///
/// # Errors
/// If the name is not like a host name, or the CA cannot be read.
pub fn issue_caller(
    authority: &PemPair,
    name: &str,
    role_uri: &str,
    days: u16,
) -> Result<PemPair, PkiError> {
    if !is_name(name) {
        return Err(PkiError::Name(name.to_owned()));
    }
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI(role_uri.try_into()?)];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    sign(authority, params, name, days.into())
}

/// Completes a certificate for a new key.
fn sign(
    authority: &PemPair,
    mut params: CertificateParams,
    name: &str,
    days: i64,
) -> Result<PemPair, PkiError> {
    let issuer =
        Issuer::from_ca_cert_pem(&authority.certificate, KeyPair::from_pem(&authority.key)?)?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    validity(&mut params, days);
    let certificate = params.signed_by(&key, &issuer)?;
    Ok(PemPair {
        certificate: certificate.pem(),
        key: key.serialize_pem().into(),
    })
}

/// Whether this is a valid member name. It appears in the certificate as a DNS name.
pub fn is_name(name: &str) -> bool {
    let label = |l: &str| !l.is_empty() && !l.starts_with('-') && !l.ends_with('-');
    let allowed = |c: u8| c.is_ascii_alphanumeric() || c == b'-' || c == b'.';
    !name.is_empty() && name.len() <= 63 && name.split('.').all(label) && name.bytes().all(allowed)
}

fn validity(params: &mut CertificateParams, days: i64) {
    let now = OffsetDateTime::now_utc();
    params.not_before = now - SKEW;
    params.not_after = now + Duration::days(days);
}

/// Creates a CA in a directory: `ca.pem`, `ca.key` and an empty `ca.crl`. Never overwrites an
/// existing one.
///
/// # Errors
/// If there is one already, or it cannot be written.
pub fn init(dir: &Path) -> Result<PemPair, PkiError> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(io_error(dir))?;
    let made = authority()?;
    write(dir, AUTHORITY, &made)?;
    revoke::write_list(dir, Vec::new())?;
    Ok(made)
}

/// Issues a member certificate in the CA's directory: `NAME.pem` and `NAME.key`. Never overwrites
/// an existing one.
///
/// # Errors
/// If there is no CA, the member already has a certificate, or writing fails.
pub fn issue_in(dir: &Path, name: &str) -> Result<PemPair, PkiError> {
    make_in(dir, name, |authority| issue(authority, name))
}

/// Writes what `make` issues with the CA of a directory to `NAME.pem` and `NAME.key` in it.
///
/// # Errors
/// As for [`issue_in`].
pub fn make_in(
    dir: &Path,
    name: &str,
    make: impl FnOnce(&PemPair) -> Result<PemPair, PkiError>,
) -> Result<PemPair, PkiError> {
    let read = |file: &str| {
        let path = dir.join(file);
        fs::read_to_string(&path).map_err(io_error(&path))
    };
    let authority = PemPair {
        certificate: read(AUTHORITY.0)?,
        key: read(AUTHORITY.1)?.into(),
    };
    let made = make(&authority)?;
    write(dir, (&format!("{name}.pem"), &format!("{name}.key")), &made)?;
    Ok(made)
}

fn write(dir: &Path, names: (&str, &str), pair: &PemPair) -> Result<(), PkiError> {
    // The key first: a certificate without its key would be in the way of the next attempt.
    for (name, text) in [(names.1, &*pair.key), (names.0, &pair.certificate)] {
        let path = dir.join(name);
        fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .and_then(|mut file| {
                file.write_all(text.as_bytes())?;
                file.sync_all()
            })
            .map_err(io_error(&path))?;
    }
    Ok(())
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> PkiError {
    let path = path.to_owned();
    move |source| PkiError::Io { path, source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn files_are_private_and_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("pki");
        assert!(matches!(issue_in(&dir, "m1"), Err(PkiError::Io { .. })));
        init(&dir).unwrap();
        issue_in(&dir, "m1").unwrap();
        for name in ["ca.pem", "ca.key", "m1.pem", "m1.key"] {
            let mode = fs::metadata(dir.join(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
        assert!(matches!(init(&dir), Err(PkiError::Io { .. })));
        assert!(matches!(issue_in(&dir, "m1"), Err(PkiError::Io { .. })));
    }

    #[test]
    fn names_that_are_paths_or_nonsense_are_refused() {
        let ca = authority().unwrap();
        for name in ["", "../m1", "a/b", "a b", "-a", "a..b", &"a".repeat(64)] {
            assert!(matches!(issue(&ca, name), Err(PkiError::Name(_))), "{name}");
        }
        issue(&ca, "m1.example.net").unwrap();
    }
}
