//! The CRL of the cluster's own CA.

use super::{AUTHORITY, PemPair, check_name};
use crate::{
    AuthorityError,
    error::invalid_name,
    files::{self, FileError, at, write_public},
    x509::{self, crl_entry},
};
use base16ct::HexDisplay;
use rcgen::RevokedCertParams;
use std::{
    fmt::Display,
    fs, io,
    path::{Path, PathBuf},
};
use time::OffsetDateTime;
use webpki::{BorrowedCertRevocationList, EndEntityCert};

/// The CRL's file name in the directory of the CA.
const LIST: &str = "ca.crl";

/// Adds `NAME.pem` of the CA's directory to the CRL there, and returns the path of that. The
/// certificate and its key are renamed, so that the name can have a new one.
///
/// # Errors
/// If the CA, the certificate or an existing CRL cannot be read, or writing fails.
pub fn revoke_in(dir: &Path, name: &str) -> Result<PathBuf, AuthorityError> {
    check_name(name)?;
    let certificate = dir.join(format!("{name}.pem"));
    if certificate.ends_with(AUTHORITY.0) {
        return Err(invalid_name(name, "the name of a member or an API client"));
    }
    let serial = serial_in(&files::read(&certificate)?, &certificate)?;
    let path = dir.join(LIST);
    let mut entries = listed(&path)?;
    entries.push(crl_entry(&serial, OffsetDateTime::now_utc()));
    write_list(dir, entries)?;
    for ending in ["pem", "key"] {
        let from = dir.join(format!("{name}.{ending}"));
        let to = format!("{name}.revoked-{:x}.{ending}", HexDisplay(&serial));
        if from.exists() {
            fs::rename(&from, dir.join(to)).map_err(at(&from))?;
        }
    }
    Ok(path)
}

/// Replaces the CRL in the directory of a CA.
pub(super) fn write_list(
    dir: &Path,
    entries: Vec<RevokedCertParams>,
) -> Result<(), AuthorityError> {
    let list = signed_list(&PemPair::authority_in(dir)?, entries)?;
    Ok(write_public(&dir.join(LIST), list.as_bytes())?)
}

/// Returns a CRL with the entries of a `former` one and these certificates, all in PEM. Members
/// apply it to the certificates of any CA of [`authority`](super::authority), which have one name.
///
/// # Errors
/// If the CA, the former list or a certificate cannot be read.
pub fn extend_list(
    authority: &PemPair,
    former: Option<&[u8]>,
    certificates: &[Vec<u8>],
) -> Result<String, AuthorityError> {
    let mut entries = former.map_or(Ok(Vec::new()), |pem| entries_in(pem, Path::new("CRL")))?;
    for pem in certificates {
        let serial = serial_in(pem, Path::new("certificate"))?;
        entries.push(crl_entry(&serial, OffsetDateTime::now_utc()));
    }
    signed_list(authority, entries)
}

fn signed_list(
    authority: &PemPair,
    entries: Vec<RevokedCertParams>,
) -> Result<String, AuthorityError> {
    let list = x509::revocation_list(entries).signed_by(&authority.issuer()?)?;
    Ok(list.pem()?)
}

/// The serial number of a certificate in PEM. `path` names it in errors.
fn serial_in(pem: &[u8], path: &Path) -> Result<Vec<u8>, FileError> {
    let der = evergate_files::certificate(pem).map_err(|e| invalid(path, &e))?;
    let certificate = EndEntityCert::try_from(&der).map_err(|e| invalid(path, &e))?;
    Ok(certificate.serial().to_vec())
}

/// The entries of the CRL in a file; none if there is no such file.
fn listed(path: &Path) -> Result<Vec<RevokedCertParams>, FileError> {
    match fs::read(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => entries_in(&read.map_err(at(path))?, path),
    }
}

/// The entries of all CRLs in a file. `path` names it in errors.
fn entries_in(pem: &[u8], path: &Path) -> Result<Vec<RevokedCertParams>, FileError> {
    let mut entries = Vec::new();
    for der in evergate_files::crls(pem).map_err(|e| invalid(path, &e))? {
        let list = BorrowedCertRevocationList::from_der(&der).map_err(|e| invalid(path, &e))?;
        for revoked in &list {
            let revoked = revoked.map_err(|e| invalid(path, &e))?;
            let since = std::time::Duration::from_secs(revoked.revocation_date.as_secs());
            entries.push(crl_entry(
                revoked.serial_number,
                OffsetDateTime::UNIX_EPOCH + since,
            ));
        }
    }
    Ok(entries)
}

fn invalid(path: &Path, why: &dyn Display) -> FileError {
    at(path)(io::Error::new(io::ErrorKind::InvalidData, why.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{init, issue_in};
    use evergate_interconnect::{TlsCredentials, TlsError};

    #[test]
    fn the_list_grows_and_spares_a_new_certificate_of_the_same_name() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let authority = init(dir).unwrap().certificate;
        let [m1, m2, m3] = ["m1", "m2", "m3"].map(|name| issue_in(dir, name).unwrap());
        revoke_in(dir, "m1").unwrap();
        let list = revoke_in(dir, "m2").unwrap();
        let check = |pair: &PemPair, name: &str| {
            let credentials = TlsCredentials {
                authority: authority.clone().into(),
                certificate: pair.certificate.clone().into(),
                key: pair.key.as_bytes().to_vec().into(),
                crl: Some(fs::read(&list).unwrap()),
            };
            credentials.check(name, false)
        };
        assert!(matches!(check(&m1, "m1"), Err(TlsError::Revoked)));
        assert!(matches!(check(&m2, "m2"), Err(TlsError::Revoked)));
        check(&m3, "m3").unwrap();
        check(&issue_in(dir, "m1").unwrap(), "m1").unwrap();
        assert!(revoke_in(dir, "ca").is_err() && revoke_in(dir, "m4").is_err());
        fs::write(&list, "something else").unwrap();
        assert!(revoke_in(dir, "m3").is_err(), "the list would be lost");
        assert!(matches!(check(&m3, "m3"), Err(TlsError::Unreadable(..))));
    }
}
