//! Certificates and TLS of members.

use crate::{
    enrolment::{AnyKey, digest_of},
    path_length::PathLengths,
    revocation::Revoked,
    tls_error::TlsError,
};
use arc_swap::ArcSwap;
use evergate_model::{KeyDigest, MemberKey};
use evergate_sync::Mutex;
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::WebPkiClientVerifier,
    version::TLS13,
};
use std::{fmt, sync::Arc};
use webpki::KeyUsage;
use zeroize::Zeroizing;

/// The application protocol (RFC 7301) of connections for leases: HTTP/2 like the others, but
/// served by a thread of its own.
pub const LEASE_PROTOCOL: &[u8] = b"evergate-leases";

/// The same for connections that carry relayed packets, whose load must not delay Raft.
pub const RELAY_PROTOCOL: &[u8] = b"evergate-relay";

/// The subject alternative name that limits a certificate to the calls of an arbiter.
pub const ARBITER_URI: &str = "urn:evergate:arbiter";

/// Whether a certificate can carry this name of a member or an API client as a DNS name.
pub fn is_certifiable_name(name: &str) -> bool {
    let label = |l: &str| !l.is_empty() && !l.starts_with('-') && !l.ends_with('-');
    let allowed = |c: u8| c.is_ascii_alphanumeric() || c == b'-' || c == b'.';
    !name.is_empty() && name.len() <= 63 && name.split('.').all(label) && name.bytes().all(allowed)
}

/// A member's TLS credentials, in PEM.
#[derive(Clone)]
pub struct TlsCredentials {
    /// The certificate of the cluster CA.
    pub authority: Vec<u8>,
    /// The member's certificate (with intermediate ones, if any). It names the member as a DNS
    /// name.
    pub certificate: Vec<u8>,
    /// The certificate's private key.
    pub key: Zeroizing<Vec<u8>>,
    /// CRLs with the certificates of members that are no longer accepted, or one in DER.
    pub crl: Option<Vec<u8>>,
}

impl fmt::Debug for TlsCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

/// TLS configuration with the latest credentials, shared between clones. Renewal affects existing
/// connections only by [revoking](crate::UntilRevoked) their certificates.
#[derive(Clone)]
pub struct Tls {
    member: Arc<str>,
    configs: Arc<ArcSwap<TlsConfigs>>,
    choice: Arc<Mutex<Choice>>,
}

/// The configurations that a member can use.
struct Choice {
    latest: Arc<TlsConfigs>,
    /// Has the key that the member had before, while the cluster may not list the latest.
    former: Option<Arc<TlsConfigs>>,
}

/// Server and client configurations.
pub struct TlsConfigs {
    /// For accepting connections.
    pub server: Arc<ServerConfig>,
    /// For connecting to a member by name.
    pub client: Arc<ClientConfig>,
    /// The same for connections with [`LEASE_PROTOCOL`].
    pub lease_client: Arc<ClientConfig>,
    /// The same for connections with [`RELAY_PROTOCOL`].
    pub relay_client: Arc<ClientConfig>,
    /// For connecting to a member of unknown name; any name certified by the CA is accepted.
    pub any_member_client: Arc<ClientConfig>,
    /// For hosts that have a key, but no certificate yet.
    pub(crate) enrolment: Arc<ServerConfig>,
    /// The keys of the certificates in `ca`, in order; never empty.
    pub authority_keys: Vec<KeyDigest>,
    /// The member's own key and role.
    pub key: MemberKey,
    credentials: TlsCredentials,
    pub(crate) revoked: Revoked,
    pub(crate) path_lengths: PathLengths,
}

impl TlsConfigs {
    /// Checks that the certificate is an arbiter's if, and only if, its holder is an arbiter.
    ///
    /// # Errors
    /// If the certificate is for the other role.
    pub fn check_role(&self, is_arbiter: bool) -> Result<(), TlsError> {
        match (self.key.is_arbiter, is_arbiter) {
            (true, false) => Err(TlsError::ArbitersOnly),
            (false, true) => Err(TlsError::NotArbiters),
            _ => Ok(()),
        }
    }
}

impl Tls {
    /// The current configurations.
    pub fn configs(&self) -> Arc<TlsConfigs> {
        self.configs.load_full()
    }

    /// Whether these are still the current configurations.
    pub(crate) fn is_current(&self, configs: &Arc<TlsConfigs>) -> bool {
        Arc::ptr_eq(&self.configs.load(), configs)
    }

    /// Takes these credentials for the next call of [`Self::choose`].
    ///
    /// # Errors
    /// If the credentials are unusable or belong to another member. The old credentials then stay
    /// in use.
    pub fn renew(&self, credentials: &TlsCredentials) -> Result<(), TlsError> {
        let latest = credentials.configs(&self.member)?;
        let in_use = self.configs();
        latest.check_role(in_use.key.is_arbiter)?;
        let former = (in_use.key != latest.key).then(|| {
            // A new CA or CRL does not wait for the new key.
            let mixed = TlsCredentials {
                certificate: in_use.credentials.certificate.clone(),
                key: in_use.credentials.key.clone(),
                ..credentials.clone()
            };
            mixed.configs(&self.member).map_or(in_use, Arc::new)
        });
        let latest = Arc::new(latest);
        *self.choice.lock() = Choice { latest, former };
        Ok(())
    }

    /// Uses the latest credentials for new connections, unless the cluster `admits` only the former
    /// key. Returns the keys that the cluster should list: the one in use, and then the latest.
    pub fn choose(&self, admits: impl Fn(MemberKey) -> bool) -> Vec<MemberKey> {
        let Choice { latest, former } = &mut *self.choice.lock();
        former.take_if(|former| !admits(former.key));
        let chosen = former.as_ref().filter(|_| !admits(latest.key));
        let chosen = chosen.unwrap_or(latest);
        if !self.is_current(chosen) {
            self.configs.store(Arc::clone(chosen));
        }
        let mut keys = vec![chosen.key, latest.key];
        keys.dedup();
        keys
    }
}

impl TlsCredentials {
    /// Whether a member of this name and role can use these credentials, and other members with the
    /// same CA accept them.
    ///
    /// # Errors
    /// If the credentials are unusable or belong to another member.
    pub fn check(&self, name: &str, is_arbiter: bool) -> Result<(), TlsError> {
        self.configs(name)?.check_role(is_arbiter)?;
        let untrusted = |error: webpki::Error| match error {
            webpki::Error::CertExpired { .. } => {
                TlsError::OutOfDate("the certificate or one of its issuers has expired".into())
            }
            webpki::Error::CertNotValidYet { .. } => TlsError::OutOfDate(
                "the validity of the certificate or of one of its issuers begins later".into(),
            ),
            other => TlsError::Untrusted(other.to_string()),
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates("authority", &self.authority)?);
        let chain = certificates("certificate", &self.certificate)?;
        let (own, between) = chain.split_first().ok_or_else(no_certificate)?;
        let own = webpki::EndEntityCert::try_from(own).map_err(untrusted)?;
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let algorithms = provider.signature_verification_algorithms.all;
        let now = UnixTime::now();
        for usage in [KeyUsage::server_auth(), KeyUsage::client_auth()] {
            own.verify_for_usage(algorithms, &roots.roots, between, now, usage, None, None)
                .map_err(untrusted)?;
        }
        Ok(())
    }

    /// Creates a renewable TLS configuration with these credentials.
    ///
    /// # Errors
    /// If a member of this name cannot use the credentials.
    pub fn tls(&self, name: &str) -> Result<Tls, TlsError> {
        let latest = Arc::new(self.configs(name)?);
        let former = None;
        Ok(Tls {
            member: name.into(),
            configs: Arc::new(ArcSwap::new(Arc::clone(&latest))),
            choice: Arc::new(Mutex::new(Choice { latest, former })),
        })
    }

    /// Makes the settings of both sides: TLS 1.3 only, both sides with certificates.
    fn configs(&self, name: &str) -> Result<TlsConfigs, TlsError> {
        let tls = |e: &dyn fmt::Display| TlsError::Tls(e.to_string());
        let mut roots = RootCertStore::empty();
        let anchors = certificates("authority", &self.authority)?;
        let path_lengths = PathLengths::of(&anchors);
        let authority_keys: Option<Vec<_>> = anchors.iter().map(key_digest).collect();
        let authority_keys = authority_keys.filter(|keys| !keys.is_empty());
        let authority_keys = authority_keys.ok_or_else(no_certificate)?;
        for certificate in anchors {
            roots.add(certificate).map_err(|e| tls(&e))?;
        }
        let roots = Arc::new(roots);
        let chain = certificates("certificate", &self.certificate)?;
        let own = chain.first().ok_or_else(no_certificate)?;
        let own_key = member_key(own).ok_or_else(no_certificate)?;
        if !names(own, name) {
            return Err(TlsError::WrongName(name.to_owned()));
        }
        let revoked = self.crl.as_deref().map(Revoked::parse).transpose()?;
        let revoked = revoked.unwrap_or_default();
        if revoked.has_any(&chain) {
            return Err(TlsError::Revoked);
        }
        if !path_lengths.allow(&chain) {
            return Err(TlsError::PathLength);
        }
        let key = || {
            evergate_files::private_key(&self.key)
                .map_err(|e| TlsError::Unreadable("key", e.to_string()))
        };
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(|e| tls(&e))?;
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(|e| tls(&e))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key()?)
            .map_err(|e| tls(&e))?;
        let enrolment = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(|e| tls(&e))?
            .with_client_cert_verifier(Arc::new(AnyKey(Arc::clone(&provider))))
            .with_single_cert(chain.clone(), key()?)
            .map_err(|e| tls(&e))?;
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(|e| tls(&e))?
            .with_root_certificates(Arc::clone(&roots))
            .with_client_auth_cert(chain.clone(), key()?)
            .map_err(|e| tls(&e))?;
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .build()
            .map_err(|e| tls(&e))?;
        let mut any_member_client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(|e| tls(&e))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyMember(verifier)))
            .with_client_auth_cert(chain, key()?)
            .map_err(|e| tls(&e))?;
        any_member_client.alpn_protocols = vec![b"h2".to_vec()];
        server.alpn_protocols = [LEASE_PROTOCOL, RELAY_PROTOCOL, b"h2"]
            .map(Vec::from)
            .into();
        client.alpn_protocols = vec![b"h2".to_vec()];
        let preferring = |protocol: &[u8]| {
            let mut client = client.clone();
            client.alpn_protocols.insert(0, protocol.to_vec());
            Arc::new(client)
        };
        Ok(TlsConfigs {
            lease_client: preferring(LEASE_PROTOCOL),
            relay_client: preferring(RELAY_PROTOCOL),
            server: Arc::new(server),
            client: Arc::new(client),
            any_member_client: Arc::new(any_member_client),
            enrolment: Arc::new(enrolment),
            authority_keys,
            key: own_key,
            credentials: self.clone(),
            revoked,
            path_lengths,
        })
    }
}

/// Accepts a certificate from the CA for any name, since a joiner knows only addresses. The caller
/// checks the key.
#[derive(Debug)]
struct AnyMember(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyMember {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let unnamed = || rustls::Error::General("the certificate has no name".into());
        let certificate = webpki::EndEntityCert::try_from(end_entity).map_err(|_| unnamed())?;
        let name = certificate.valid_dns_names().next().ok_or_else(unnamed)?;
        let name = ServerName::try_from(name).map_err(|_| unnamed())?;
        self.0
            .verify_server_cert(end_entity, intermediates, &name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

fn no_certificate() -> TlsError {
    TlsError::Unreadable("certificate", "the file contains no certificate".into())
}

fn certificates(what: &'static str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    evergate_files::certificates(pem).map_err(|e| TlsError::Unreadable(what, e.to_string()))
}

/// Whether a certificate has a URI but no DNS name, as those for callers of the API do.
pub fn is_callers(certificate: &CertificateDer<'_>) -> bool {
    webpki::EndEntityCert::try_from(certificate)
        .is_ok_and(|c| c.valid_dns_names().next().is_none() && c.valid_uri_names().next().is_some())
}

/// Whether a certificate is an arbiter's.
pub fn is_arbiters(certificate: &CertificateDer<'_>) -> bool {
    webpki::EndEntityCert::try_from(certificate)
        .is_ok_and(|c| c.valid_uri_names().any(|uri| uri == ARBITER_URI))
}

/// The key of a certificate, which may be that of a CA.
pub fn key_digest(certificate: &CertificateDer<'_>) -> Option<KeyDigest> {
    let parsed = webpki::EndEntityCert::try_from(certificate).ok()?;
    Some(KeyDigest(digest_of(&parsed.subject_public_key_info())))
}

/// The key of a member's certificate, and the role that the certificate claims.
pub fn member_key(certificate: &CertificateDer<'_>) -> Option<MemberKey> {
    Some(MemberKey {
        digest: key_digest(certificate)?,
        is_arbiter: is_arbiters(certificate),
    })
}

/// Whether a certificate names this member.
pub fn names(certificate: &CertificateDer<'_>, member: &str) -> bool {
    let Ok(name) = ServerName::try_from(member) else {
        return false;
    };
    webpki::EndEntityCert::try_from(certificate)
        .is_ok_and(|c| c.verify_is_valid_for_subject_name(&name).is_ok())
}
