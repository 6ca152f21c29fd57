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
use std::fs;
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

/// Writes a new certificate for the member's key, unless `cert` is for that key and lasts as long
/// as the CA. Does nothing without `ca_key`. A failure is logged, since the present certificate may
/// be usable.
pub(crate) fn issue_if_needed(config: &ClusterConfig, name: &str) {
    let Some(ca_key) = &config.ca_key else {
        return;
    };
    let validity = |path| {
        read_certificate(path)
            .map(|found| (found.not_before, found.not_after))
            .ok()
    };
    let is_usable = crate::reload::credentials(config).is_ok_and(|own| own.tls(name).is_ok());
    if is_usable && validity(&config.cert) == validity(&config.ca) {
        return;
    }
    let renew = || {
        let key = fs::read_to_string(&config.key).map(Zeroizing::new);
        let key = key.with_context(|| config.key.display().to_string())?;
        let certificate = pki::certify_member(&PemPair::read(&config.ca, ca_key)?, name, &key)?;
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
    }
}
