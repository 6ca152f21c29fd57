//! TLS of the API, and the roles of certificates.

use super::{
    Caller,
    revocations::{self, CrlFile},
};
use crate::certificates;
use anyhow::Context;
use arc_swap::ArcSwap;
use evergate_api::{AdminError, error::clipped};
use evergate_catalog::log;
use evergate_config::AdminConfig;
use evergate_gateway::clock::calendar;
use evergate_host::until_tick;
use evergate_ike::{
    certificate::{Certificate, CertificateError},
    identity::{IdPattern, Identity},
};
use evergate_interconnect::tls::{is_arbiters, key_digest, names};
use evergate_member::cluster::MemberContext;
use evergate_model::KeyDigest;
use evergate_state::ApiRole;
use rustls::{
    RootCertStore, ServerConfig,
    pki_types::CertificateDer,
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    version::TLS13,
};
use std::{fs, path::Path, sync::Arc, time::Duration};
use tokio_rustls::TlsAcceptor;
use zeroize::Zeroizing;

/// Interval at which the files are compared with those in use.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The TLS settings, which are reloaded when their files change.
pub(crate) struct ApiTls {
    config: AdminConfig,
    trust: ArcSwap<Trust>,
    /// The CRLs are read separately, so that an error in the other files does not delay a
    /// revocation.
    crls: Vec<CrlFile>,
}

/// The TLS configuration built from one version of the files.
pub(super) struct Trust {
    files: Files,
    pub(super) acceptor: TlsAcceptor,
    authorities: Vec<CertificateDer<'static>>,
}

/// The contents of the files.
#[derive(PartialEq)]
struct Files {
    ca: Vec<u8>,
    cert: Vec<u8>,
    key: Zeroizing<Vec<u8>>,
    crl: Option<Vec<u8>>,
}

impl Files {
    fn read(config: &AdminConfig) -> anyhow::Result<Self> {
        let read =
            |path: &Path| fs::read(path).with_context(|| format!("cannot read {}", path.display()));
        Ok(Self {
            ca: read(&config.ca)?,
            cert: read(&config.cert)?,
            key: read(&config.key)?.into(),
            crl: config.crl.as_deref().map(read).transpose()?,
        })
    }
}

impl Trust {
    fn new(files: Files) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        let authorities = evergate_files::certificates(&files.ca).context("ca")?;
        for certificate in &authorities {
            roots.add(certificate.clone()).context("ca")?;
        }
        let crls = files.crl.as_deref().map(evergate_files::crls);
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        // A client without a certificate may have a token, and otherwise gets an error that names
        // what is missing.
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
                .with_crls(crls.transpose().context("crl")?.unwrap_or_default())
                .only_check_end_entity_revocation()
                .allow_unauthenticated()
                .build()
                .context("ca or crl")?;
        let key = evergate_files::private_key(&files.key).context("key")?;
        let chain = evergate_files::certificates(&files.cert).context("cert")?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .context("cert and key")?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        // A resumed session would skip the check of a certificate that has expired since.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Self {
            files,
            acceptor: Arc::new(server).into(),
            authorities,
        })
    }

    /// The path from a caller's certificate up to a CA. Unlike the TLS handshake, this checks the
    /// validity and the constraints of the CA's own certificate.
    fn path(&self, own: &[u8], between: &[Vec<u8>]) -> Result<Vec<Certificate>, CertificateError> {
        let between: Vec<&[u8]> = between.iter().map(Vec::as_slice).collect();
        let authorities: Vec<&[u8]> = self.authorities.iter().map(|a| &a[..]).collect();
        let own = Certificate::parse(own)?;
        let issuers = own.issuers(&between, &authorities, calendar())?;
        Ok([own].into_iter().chain(issuers).collect())
    }
}

/// The certificates of a path that a CRL can revoke. A root is not revoked by its own list, where
/// its serial number may be another's.
pub(super) fn revocable(path: &[Certificate]) -> impl Iterator<Item = &Certificate> {
    (path.iter()).filter(|c| !c.is_self_issued() || **c == path[0])
}

/// The digests of the keys in a path.
pub(super) fn keys(path: &[Certificate]) -> impl Iterator<Item = KeyDigest> {
    (path.iter()).filter_map(|c| key_digest(&CertificateDer::from(&c.der[..])))
}

impl ApiTls {
    /// Reads the files.
    pub(crate) fn new(config: &AdminConfig) -> anyhow::Result<Self> {
        let paths = config.crl.iter().chain(&config.cluster_crl);
        let crls: Vec<_> = paths.cloned().map(CrlFile::new).collect();
        crls.iter().try_for_each(CrlFile::reload)?;
        Ok(Self {
            trust: ArcSwap::from_pointee(Trust::new(Files::read(config)?)?),
            config: config.clone(),
            crls,
        })
    }

    pub(super) fn current(&self) -> Arc<Trust> {
        self.trust.load_full()
    }

    /// Adopts the files if they have changed. After an error, the former ones stay in use.
    pub(crate) fn reload(&self) -> anyhow::Result<()> {
        let lists: Vec<_> = self.crls.iter().map(CrlFile::reload).collect();
        let files = Files::read(&self.config)?;
        if files != self.current().files {
            self.trust.store(Arc::new(Trust::new(files)?));
            log!(ApiTlsReloaded, "the TLS files of the API were reloaded");
        }
        lists.into_iter().collect()
    }

    /// Replicates the revocations that the other members do not have yet.
    pub(crate) fn share_revocations(&self, node: &MemberContext) {
        for file in &self.crls {
            file.share(node);
        }
    }

    /// The reasons why a revocation might not count.
    pub(crate) fn failures(&self, node: &MemberContext) -> Vec<String> {
        let none = self.crls.is_empty().then(|| {
            "the member's API has no CRL, so it cannot learn that a caller's certificate is \
             revoked: set crl in [cluster] or [admin]"
                .to_owned()
        });
        let unusable = self.crls.iter().filter_map(|file| file.reload().err());
        let unusable =
            unusable.map(|e| format!("the member's API learns of no revocations: {e:#}"));
        let unshared = self.crls.iter().filter_map(|file| file.unshared(node));
        unusable.chain(unshared).chain(none).collect()
    }

    /// Reloads the files whenever they change, and logs each error once. Never returns.
    pub(crate) async fn follow(self: Arc<Self>, node: Arc<MemberContext>) {
        let mut said = None;
        loop {
            self.share_revocations(&node);
            tokio::time::sleep(until_tick(POLL_INTERVAL)).await;
            let wrong = self.reload().err().map(|error| format!("{error:#}"));
            if let Some(error) = wrong.as_ref().filter(|_| wrong != said) {
                log!(
                    ApiTlsRefused,
                    "cannot reload the TLS files of the API, keeping the old ones: {error}"
                );
            }
            said = wrong;
        }
    }

    /// The path from a caller's certificate, which is the first of `chain`, up to a CA.
    pub(super) fn path(&self, chain: &[Vec<u8>]) -> Result<Vec<Certificate>, AdminError> {
        let missing = "a client certificate or a bearer token is needed";
        let (own, between) = chain
            .split_first()
            .ok_or_else(|| AdminError::Unauthenticated(missing.into()))?;
        self.current().path(own, between).map_err(|e| refused(&e))
    }

    /// The caller that a chain of certificates stands for now. The TLS handshake has proved
    /// possession of the key.
    pub(super) fn caller(
        &self,
        node: &MemberContext,
        chain: &[Vec<u8>],
    ) -> Result<Caller, AdminError> {
        let path = self.path(chain)?;
        let own = &path[0].der;
        if revocable(&path).any(|c| revocations::is_revoked(node, &self.crls, c)) {
            return Err(refused(&CertificateError::Revoked));
        }
        if keys(&path).any(|key| node.replica.read(|state| state.distrusts(key))) {
            return Err(AdminError::Unauthenticated(
                "the certificate is refused: a host that was removed from the cluster has the key of its CA. Use a token from `ctl token create` on a member, or another CA".into(),
            ));
        }
        let certificate = &CertificateDer::from(&own[..]);
        if is_arbiters(certificate) {
            return Err(AdminError::Denied(
                "an arbiter's certificate gives no role".into(),
            ));
        }
        let members = node.replica.cluster().members();
        if let Some(member) = members.iter().find(|m| names(certificate, &m.name)) {
            let name = &member.name;
            return Err(AdminError::Denied(format!(
                "this is the certificate of member {name}, which gives no role: see `evergate pki issue --role`"
            )));
        }
        Ok(Caller {
            // Only what the path needs is kept with a token; the last is in the `ca` file.
            chain: path
                .iter()
                .take(path.len().max(2) - 1)
                .map(|c| c.der.clone())
                .collect(),
            ..certified(certificate, &self.config.roles)?
        })
    }
}

fn refused(error: &CertificateError) -> AdminError {
    AdminError::Unauthenticated(format!("the certificate is refused: {error}"))
}

/// The caller with the highest role that a certificate names or that a pattern gives it.
fn certified(
    der: &CertificateDer<'_>,
    roles: &[(ApiRole, IdPattern)],
) -> Result<Caller, AdminError> {
    let unreadable = |e: &dyn std::fmt::Display| {
        AdminError::Unauthenticated(format!("the certificate is unreadable: {e}"))
    };
    let certificate = Certificate::parse(der).map_err(|e| unreadable(&e))?;
    let parsed = webpki::EndEntityCert::try_from(der).map_err(|e| unreadable(&e))?;
    let identities: Vec<_> = certificate
        .subject_id()
        .into_iter()
        .chain(certificate.names)
        .collect();
    let name = match identities.first() {
        Some(Identity::Dn(subject)) => certificates::name(subject),
        Some(other) => clipped(other),
        None => "without a name".into(),
    };
    let is_named = |role: &ApiRole| parsed.valid_uri_names().any(|uri| uri == role.uri());
    let given = roles
        .iter()
        .filter(|(_, pattern)| identities.iter().any(|id| pattern.matches(id)));
    let role = ApiRole::ALL
        .into_iter()
        .filter(is_named)
        .chain(given.map(|(role, _)| *role))
        .max();
    let role = role.ok_or_else(|| AdminError::Denied(format!("certificate {name} has no role")))?;
    Ok(Caller {
        name: format!("certificate {name}"),
        role,
        expires_at_ms: Some(certificate.not_after.0),
        chain: Vec::new(),
        token: None,
        session: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_provision::pki;

    #[test]
    fn a_role_is_named_by_the_certificate_or_given_by_a_pattern() {
        let ca = pki::authority().unwrap();
        let patterns = [(ApiRole::Operator, "CN=bob".parse().unwrap())];
        let role = |name, uri: &str| {
            let pem = pki::issue_caller(&ca, name, uri, 1).unwrap().certificate;
            let der = evergate_files::certificate(pem.as_bytes()).unwrap();
            certified(&der, &patterns).ok().map(|caller| caller.role)
        };
        assert_eq!(role("alice", &ApiRole::Reader.uri()), Some(ApiRole::Reader));
        assert_eq!(role("bob", &ApiRole::Reader.uri()), Some(ApiRole::Operator));
        assert_eq!(role("bob", "urn:other"), Some(ApiRole::Operator));
        assert_eq!(
            role("administrator", "urn:evergate:role:administrators"),
            None
        );
    }
}
