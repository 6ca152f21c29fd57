//! A member that has the key of the cluster CA issues its own certificate.
//!
//! The certificate is valid whenever the CA is. An earlier end would protect nothing, since the
//! CA's key is beside the member's, and this way no clock has a part in it.

use anyhow::Context;
use evergate_catalog::log;
use evergate_config::{ClusterConfig, Severity, review};
use evergate_files::{Readers, write_anew};
use evergate_model::UnixMillis;
use evergate_provision::{
    files::read_certificate,
    pki::{self, PemPair},
};
use std::{fs, path::Path};
use zeroize::Zeroizing;

/// Describes the member's or the CA's certificate if it is not valid now.
pub(crate) fn fault(config: &ClusterConfig, now: UnixMillis) -> Option<String> {
    [&config.cert, &config.ca].into_iter().find_map(|path| {
        let found = read_certificate(path).ok()?;
        let (severity, when) = review::age((found.not_before, found.not_after), now)?;
        (severity == Severity::Error)
            .then(|| format!("the certificate in {} {when}", path.display()))
    })
}

/// Whether the member's certificate is missing or unusable, and its start will replace it.
pub fn is_issued_at_start(config: &ClusterConfig, name: &str) -> bool {
    config.ca_key.as_ref().is_some_and(|ca_key| {
        !config.cert.exists() || (!is_usable(config, name) && certify(config, ca_key, name).is_ok())
    })
}

fn is_usable(config: &ClusterConfig, name: &str) -> bool {
    crate::reload::credentials_for_start(config, name).is_ok()
}

/// A certificate for the member's key, in PEM.
fn certify(config: &ClusterConfig, ca_key: &Path, name: &str) -> anyhow::Result<String> {
    let key = fs::read(&config.key).map(Zeroizing::new);
    let key = key.with_context(|| config.key.display().to_string())?;
    let authority = PemPair::read(&config.ca, ca_key)?;
    Ok(pki::certify_member(&authority, name, &key)?)
}

/// Writes a new certificate for the member's key, unless `cert` is usable and lasts as long as the
/// CA. Does nothing without `ca_key`. A failure is logged, since the present certificate may be
/// usable.
pub(crate) fn issue_if_needed(config: &ClusterConfig, name: &str) {
    let Some(ca_key) = &config.ca_key else {
        return;
    };
    let validity = |path| {
        read_certificate(path)
            .map(|found| (found.not_before, found.not_after))
            .ok()
    };
    if is_usable(config, name) && validity(&config.cert) == validity(&config.ca) {
        return;
    }
    let renew = || {
        let certificate = certify(config, ca_key, name)?;
        write_anew(&config.cert, certificate.as_bytes(), Readers::Everybody)
            .with_context(|| config.cert.display().to_string())
    };
    match renew() {
        Ok(()) => log!(
            CertificateIssued,
            "issued a new certificate for this member"
        ),
        Err(error) => log!(
            CertificateNotIssued,
            "cannot issue a new certificate for this member: {error:#}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_lasts_as_long_as_the_ca_and_follows_the_key() {
        let directory = tempfile::tempdir().unwrap();
        pki::init(directory.path()).unwrap();
        let key = pki::generate_key().unwrap();
        write_anew(
            &directory.path().join("m.key"),
            key.as_bytes(),
            Readers::Owner,
        )
        .unwrap();
        let text = "[member]\nname = 'm'\n[cluster]\nlisten = '[::1]:1'\njoin = ['[::1]:2']\n\
                    ca = 'ca.pem'\nca_key = 'ca.key'\ncert = 'm.pem'\nkey = 'm.key'";
        let config = evergate_config::parse(text, directory.path()).unwrap();
        let config = config.cluster.unwrap();
        let issued = || {
            issue_if_needed(&config, "m");
            crate::reload::credentials(&config)
                .unwrap()
                .check("m", false)
                .unwrap();
            read_certificate(&config.cert).unwrap()
        };
        // As earlier releases have made it.
        pki::issue_in(directory.path(), "m").unwrap();
        let first = issued();
        assert_eq!(
            first.not_after,
            read_certificate(&config.ca).unwrap().not_after
        );
        assert!(issued() == first);
        let key = pki::generate_key().unwrap();
        write_anew(&config.key, key.as_bytes(), Readers::Owner).unwrap();
        assert!(issued().spki != first.spki);
        let whole = fs::read(&config.cert).unwrap();
        // A letter near the end is a part of the signature.
        let mut forged = whole.clone();
        let letter = forged.iter_mut().rev().skip(36).find(|c| **c != b'\n');
        let letter = letter.unwrap();
        *letter = if *letter == b'A' { b'B' } else { b'A' };
        for damaged in [&[][..], &[0; 600], &whole[..200], &forged] {
            fs::write(&config.cert, damaged).unwrap();
            assert!(is_issued_at_start(&config, "m"));
            issued();
            assert!(!is_issued_at_start(&config, "m"));
        }
        // No certificate mends a damaged key.
        fs::write(&config.key, "").unwrap();
        assert!(!is_issued_at_start(&config, "m"));
    }
}
