//! The certificate of a server that has been given none.

use super::{ServerError, certificate::unusable};
use evergate_files::{Readers, write_anew};
use nix::sys::utsname::uname;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256};
use std::{net::IpAddr, path::Path};
use time::{Duration, OffsetDateTime};

/// Apple's systems refuse server certificates that are valid for more than 825 days.
const LIFETIME: Duration = Duration::days(800);

/// Writes a new key, and a certificate for this host and `address`. Each file is replaced
/// atomically. If only the key is written, the pair does not match, and is made again.
pub(super) fn write(cert: &Path, key: &Path, address: IpAddr) -> Result<(), ServerError> {
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|e| unusable(key, e))?;
    let signed = parameters(address).and_then(|parameters| parameters.self_signed(&pair));
    let signed = signed.map_err(|e| unusable(cert, e))?;
    for (path, text, readers) in [
        (key, pair.serialize_pem(), Readers::Owner),
        (cert, signed.pem(), Readers::Everybody),
    ] {
        let written = write_anew(path, text.as_bytes(), readers);
        written.map_err(|e| unusable(path, format_args!("cannot write the file: {e}")))?;
    }
    Ok(())
}

fn parameters(address: IpAddr) -> Result<CertificateParams, rcgen::Error> {
    let host = host_name().unwrap_or_else(|| "localhost".to_owned());
    let mut names = Vec::from([host.as_str(), "localhost", "127.0.0.1", "::1"].map(String::from));
    names.extend((!address.is_unspecified()).then(|| address.to_string()));
    names.sort();
    names.dedup();
    let mut parameters = CertificateParams::new(names)?;
    let subject = &mut parameters.distinguished_name;
    subject.push(DnType::OrganizationName, "Evergate");
    subject.push(DnType::CommonName, host);
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // The clock of a client may be behind.
    parameters.not_before = OffsetDateTime::now_utc() - Duration::DAY;
    parameters.not_after = parameters.not_before + LIFETIME;
    Ok(parameters)
}

/// The name of this host, if a certificate can hold it.
fn host_name() -> Option<String> {
    let name = uname().ok()?.nodename().to_str()?.to_owned();
    let is_valid = rustls::pki_types::DnsName::try_from(name.as_str()).is_ok();
    is_valid.then_some(name)
}
