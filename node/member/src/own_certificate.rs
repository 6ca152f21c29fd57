//! A member that has the key of the cluster CA issues and renews its own certificate.

use anyhow::Context;
use evergate_catalog::log;
use evergate_config::{ClusterConfig, Severity, review};
use evergate_files::{Readers, write_anew};
use evergate_model::UnixMillis;
use evergate_provision::{
    files::read_certificate,
    pki::{self, PemPair},
};
use std::{fs, time::Duration};
use zeroize::Zeroizing;

/// Interval between two checks of the certificate while the member runs.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// Describes the member's or the CA's certificate if it is not valid now.
pub(crate) fn fault(config: &ClusterConfig, now: UnixMillis) -> Option<String> {
    [&config.cert, &config.ca].into_iter().find_map(|path| {
        let found = read_certificate(path).ok()?;
        let (severity, when) = review::age((found.not_before, found.not_after), now)?;
        (severity == Severity::Error)
            .then(|| format!("the certificate in {} {when}", path.display()))
    })
}

/// Writes a new certificate for the member's key, unless `cert` is for that key, is valid, and has
/// a third of its lifetime left. Does nothing without `ca_key`. A failure is logged, since the
/// present certificate may be usable.
pub(crate) fn renew_if_due(config: &ClusterConfig, name: &str, now: UnixMillis) {
    let Some(ca_key) = &config.ca_key else {
        return;
    };
    let is_fresh = read_certificate(&config.cert).is_ok_and(|own| {
        let lifetime = own.not_after.since(own.not_before);
        own.not_before <= now && own.not_after.since(now) > lifetime / 3
    });
    let is_usable = crate::reload::credentials(config).is_ok_and(|own| own.tls(name).is_ok());
    if is_fresh && is_usable {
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
    use evergate_gateway::clock::calendar;

    #[test]
    fn a_certificate_is_issued_if_it_is_missing_and_again_in_its_last_third() {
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
        let in_years = |years: u64| {
            renew_if_due(
                &config,
                "m",
                UnixMillis(calendar().0 + years * 365 * 86_400_000),
            );
            let credentials = crate::reload::credentials(&config).unwrap();
            credentials.check("m", false).unwrap();
            credentials.certificate
        };
        let first = in_years(0);
        assert!(in_years(3) == first);
        assert!(in_years(4) != first);
        let key = pki::generate_key().unwrap();
        write_anew(&config.key, key.as_bytes(), Readers::Owner).unwrap();
        in_years(0);
    }
}
