//! A certificate authority for a cluster that has none, and certificates for its members.

mod revoke;

pub use revoke::{extend_list, revoke_in};

use crate::{
    AuthorityError,
    error::invalid_name,
    files::{self, FileError, Readers, at, write_public},
    x509::{self, AUTHORITY_DAYS},
};
use evergate_files::pem::encode;
use evergate_ike::{certificate::Certificate, signature::is_same_key};
use evergate_interconnect::tls::{ARBITER_URI, is_certifiable_name};
use rcgen::{
    CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256,
    PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use std::{fmt, io, path::Path, time::Duration};
use time::OffsetDateTime;
use zeroize::Zeroizing;

/// Lifetime of a member's certificate in days. It is long, so that a member that is left untouched
/// for years does not suddenly stop.
const MEMBER_DAYS: u16 = 5 * 365;

/// The CA's file names in its directory.
const AUTHORITY: (&str, &str) = ("ca.pem", "ca.key");

/// A certificate and its private key, in PEM.
pub struct PemPair {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: Zeroizing<String>,
}

impl PemPair {
    fn new(certificate: &rcgen::Certificate, key: &KeyPair) -> Self {
        Self {
            certificate: certificate.pem(),
            key: key.serialize_pem().into(),
        }
    }

    /// Reads a certificate and its key.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, FileError> {
        let chain = files::read_as(certificate, evergate_files::certificates)?;
        let chain = chain
            .iter()
            .map(|der| encode("CERTIFICATE", der).to_string());
        let pair = KeyPair::try_from(&*files::read_key(key)?).map_err(io::Error::other);
        Ok(Self {
            certificate: chain.collect(),
            key: pair.map_err(at(key))?.serialize_pem().into(),
        })
    }

    /// Reads the CA of a directory.
    fn authority_in(dir: &Path) -> Result<Self, FileError> {
        Self::read(&dir.join(AUTHORITY.0), &dir.join(AUTHORITY.1))
    }

    /// Gives a new certificate the validity period of this one.
    fn with_validity(
        &self,
        mut params: CertificateParams,
    ) -> Result<CertificateParams, AuthorityError> {
        let own = Certificate::parse(&evergate_files::certificate(self.certificate.as_bytes())?)?;
        params.not_before = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(own.not_before.0);
        params.not_after = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(own.not_after.0);
        Ok(params)
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, AuthorityError> {
        let certificate = evergate_files::certificate(self.certificate.as_bytes())?;
        let key = key_pair(self.key.as_bytes())?;
        let spki = Certificate::parse(&certificate)?.spki;
        if !is_same_key(&spki, &key.subject_public_key_info()) {
            return Err(AuthorityError::OtherKey);
        }
        Ok(Issuer::from_ca_cert_der(&certificate, key)?)
    }
}

fn key_pair(file: &[u8]) -> Result<KeyPair, AuthorityError> {
    let key = Zeroizing::new(evergate_files::private_key(file)?);
    Ok(KeyPair::try_from(&*key)?)
}

impl fmt::Debug for PemPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PemPair")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

/// Creates a CA.
///
/// # Errors
/// If the cryptography fails.
pub fn authority() -> Result<PemPair, AuthorityError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = x509::authority("Evergate cluster")?.self_signed(&key)?;
    Ok(PemPair::new(&certificate, &key))
}

/// Makes a certificate for a member, with its name as a DNS name.
///
/// # Errors
/// If the name is not a valid DNS name, or the CA cannot be read.
pub fn issue(authority: &PemPair, name: &str) -> Result<PemPair, AuthorityError> {
    sign(authority, &member_params(name, MEMBER_DAYS)?)
}

/// Makes a certificate for an arbiter, which also has the URI [`ARBITER_URI`].
///
/// # Errors
/// As for [`issue`].
pub fn issue_arbiter(authority: &PemPair, name: &str) -> Result<PemPair, AuthorityError> {
    sign(authority, &arbiter_params(name, MEMBER_DAYS)?)
}

/// Makes a member's certificate, in PEM, for the file of its private key. It is valid whenever the
/// CA is, whatever the system's clock says.
///
/// # Errors
/// As for [`issue`], or if the key cannot be read.
pub fn certify_member(
    authority: &PemPair,
    name: &str,
    key: &[u8],
) -> Result<String, AuthorityError> {
    let params = authority.with_validity(member_params(name, MEMBER_DAYS)?)?;
    Ok(params
        .signed_by(&key_pair(key)?, &authority.issuer()?)?
        .pem())
}

/// Makes an arbiter's certificate, in PEM, for a SubjectPublicKeyInfo in DER. An arbiter cannot
/// renew its certificate, so the certificate is valid whenever the CA is.
///
/// # Errors
/// As for [`issue`], or if the key cannot be read.
pub fn certify_arbiter(
    authority: &PemPair,
    name: &str,
    public_key: &[u8],
) -> Result<String, AuthorityError> {
    let key = SubjectPublicKeyInfo::from_der(public_key)?;
    let params = authority.with_validity(arbiter_params(name, AUTHORITY_DAYS)?)?;
    Ok(params.signed_by(&key, &authority.issuer()?)?.pem())
}

/// Generates a member's private key, in PEM.
///
/// # Errors
/// If the cryptography fails.
pub fn generate_key() -> Result<Zeroizing<String>, AuthorityError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    Ok(key.serialize_pem().into())
}

/// Makes a member's certificate with the lifetime of a new CA, for a CA whose key is not kept. Its
/// second DNS name is `api_name`, under which callers of the API reach any member.
///
/// # Errors
/// As for [`issue`].
pub fn issue_lasting(
    authority: &PemPair,
    name: &str,
    api_name: &str,
) -> Result<PemPair, AuthorityError> {
    let mut params = member_params(name, AUTHORITY_DAYS)?;
    let shared = SanType::DnsName(api_name.try_into()?);
    params.subject_alt_names.push(shared);
    sign(authority, &params)
}

/// Makes an arbiter's certificate with the lifetime of a new CA.
///
/// # Errors
/// As for [`issue`].
pub fn issue_lasting_arbiter(authority: &PemPair, name: &str) -> Result<PemPair, AuthorityError> {
    sign(authority, &arbiter_params(name, AUTHORITY_DAYS)?)
}

fn arbiter_params(name: &str, days: u16) -> Result<CertificateParams, AuthorityError> {
    let mut params = member_params(name, days)?;
    let role = SanType::URI(ARBITER_URI.try_into()?);
    params.subject_alt_names.push(role);
    Ok(params)
}

fn member_params(name: &str, days: u16) -> Result<CertificateParams, AuthorityError> {
    check_name(name)?;
    let mut params = x509::end_entity(name, days)?;
    params.subject_alt_names = vec![SanType::DnsName(name.try_into()?)];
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
) -> Result<PemPair, AuthorityError> {
    check_name(name)?;
    let mut params = x509::end_entity(name, days)?;
    params.subject_alt_names = vec![SanType::URI(role_uri.try_into()?)];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    sign(authority, &params)
}

/// Certifies a new key.
fn sign(authority: &PemPair, params: &CertificateParams) -> Result<PemPair, AuthorityError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.signed_by(&key, &authority.issuer()?)?;
    Ok(PemPair::new(&certificate, &key))
}

fn check_name(name: &str) -> Result<(), AuthorityError> {
    match is_certifiable_name(name) {
        true => Ok(()),
        false => Err(invalid_name(
            name,
            "letters, digits, hyphens and dots, as in a host name",
        )),
    }
}

/// Creates a CA in a directory: `ca.pem`, `ca.key` and an empty `ca.crl`. Never overwrites an
/// existing one.
///
/// # Errors
/// If there is one already, or it cannot be written.
pub fn init(dir: &Path) -> Result<PemPair, AuthorityError> {
    let made = authority()?;
    write(dir, AUTHORITY, &made, Readers::Owner)?;
    revoke::write_list(dir, Vec::new())?;
    Ok(made)
}

/// Issues a member certificate in the CA's directory: `NAME.pem` and `NAME.key`. Never overwrites
/// an existing one. A key that is there without its certificate gets a new certificate, because the
/// cluster knows a member by its key.
///
/// # Errors
/// If there is no CA, the member already has a certificate, or writing fails.
pub fn issue_in(dir: &Path, name: &str) -> Result<PemPair, AuthorityError> {
    make_in(dir, name, &member_params(name, MEMBER_DAYS)?)
}

/// Issues an arbiter's certificate likewise.
///
/// # Errors
/// As for [`issue_in`].
pub fn issue_arbiter_in(dir: &Path, name: &str) -> Result<PemPair, AuthorityError> {
    make_in(dir, name, &arbiter_params(name, MEMBER_DAYS)?)
}

/// Issues an operator's certificate in the CA's directory, as [`issue_caller`] does. No member can
/// read its key.
///
/// # Errors
/// As for [`issue_in`].
pub fn issue_caller_in(
    dir: &Path,
    name: &str,
    role_uri: &str,
    days: u16,
) -> Result<PemPair, AuthorityError> {
    let made = issue_caller(&PemPair::authority_in(dir)?, name, role_uri, days)?;
    let [certificate, key] = file_names(name);
    write(dir, (&certificate, &key), &made, Readers::Owner)?;
    Ok(made)
}

fn make_in(dir: &Path, name: &str, params: &CertificateParams) -> Result<PemPair, AuthorityError> {
    let authority = PemPair::authority_in(dir)?;
    let [certificate, key] = file_names(name);
    let certificate_file = dir.join(&certificate);
    let key_file = dir.join(&key);
    if key_file.exists() && !certificate_file.exists() {
        let key = KeyPair::try_from(&*files::read_key(&key_file)?)?;
        let renewed = PemPair::new(&params.signed_by(&key, &authority.issuer()?)?, &key);
        write_public(&certificate_file, renewed.certificate.as_bytes())?;
        return Ok(renewed);
    }
    let made = sign(&authority, params)?;
    write(dir, (&certificate, &key), &made, Readers::Service)?;
    Ok(made)
}

fn file_names(name: &str) -> [String; 2] {
    ["pem", "key"].map(|ending| format!("{name}.{ending}"))
}

/// Writes a certificate and its key for these `readers`, unless one of the two files exists.
fn write(
    dir: &Path,
    names: (&str, &str),
    pair: &PemPair,
    readers: Readers,
) -> Result<(), FileError> {
    let [certificate, key] = [names.0, names.1].map(|name| dir.join(name));
    if let Some(taken) = [&certificate, &key].into_iter().find(|path| path.exists()) {
        return Err(at(taken)(io::ErrorKind::AlreadyExists.into()));
    }
    files::write(&key, pair.key.as_bytes(), readers)?;
    write_public(&certificate, pair.certificate.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::PermissionsExt};

    #[test]
    fn keys_are_private_and_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("pki");
        assert!(matches!(issue_in(&dir, "m1"), Err(AuthorityError::File(_))));
        init(&dir).unwrap();
        let first = issue_in(&dir, "m1").unwrap();
        fs::remove_file(dir.join("m1.pem")).unwrap();
        assert!(issue_in(&dir, "m1").unwrap().key == first.key, "a renewal");
        for (name, wanted) in [("ca.pem", 0o644), ("ca.key", 0o600), ("m1.key", 0o600)] {
            let mode = fs::metadata(dir.join(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, wanted, "{name}");
        }
        assert!(matches!(init(&dir), Err(AuthorityError::File(_))));
        assert!(matches!(issue_in(&dir, "m1"), Err(AuthorityError::File(_))));
    }

    #[test]
    fn nothing_is_signed_with_the_key_of_another_ca() {
        let mixed = PemPair {
            key: authority().unwrap().key,
            ..authority().unwrap()
        };
        assert!(matches!(issue(&mixed, "m1"), Err(AuthorityError::OtherKey)));
        let list = extend_list(&mixed, None, &[]);
        assert!(matches!(list, Err(AuthorityError::OtherKey)));
    }

    #[test]
    fn names_that_are_paths_or_nonsense_are_refused() {
        let ca = authority().unwrap();
        for name in ["", "../m1", "a/b", "a b", "-a", "a..b", &"a".repeat(64)] {
            assert!(
                matches!(issue(&ca, name), Err(AuthorityError::Name { .. })),
                "{name}"
            );
        }
        issue(&ca, "m1.example.net").unwrap();
    }
}
