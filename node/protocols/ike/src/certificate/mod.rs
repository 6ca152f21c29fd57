//! Certificates (RFC 5280) as used by IKE (RFC 4945): parsing, path validation and identity
//! matching.
//!
//! Everything here is a pure function of the certificates, the time and the revocation data.
//! Nothing is fetched.

mod building;
mod crl;
mod names;
pub mod ocsp;
mod path;
mod revalidation;
mod revocation;
mod signed;
mod signer;
mod status;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod usage;
mod validation;
mod verification;

pub use crl::Crl;
pub use path::MAX_DEPTH;
pub use revalidation::{Revalidation, RevocationCheck};
pub use revocation::{RevocationData, STATUS_GRACE};
pub(crate) use signer::Trust;
pub use signer::{KnownCrls, PeerChain, Signer};
pub use status::{CertificateRef, CertificateStatus, IssuerSerial, StatusSource, Statuses};
pub(crate) use verification::encoding;
pub use verification::{PeerCredentials, RevocationSources, Verification, VerifiedIdentity};

use crate::{
    identity::{Identity, dn},
    ipseckey::DnsKeyError,
    signature::{KeyKind, MIN_RSA_BITS},
};
use aws_lc_rs::digest;
use evergate_model::UnixMillis;
use x509_cert::{
    Version,
    der::{self, Decode, Encode, asn1::ObjectIdentifier},
    ext::pkix::{
        AuthorityInfoAccessSyntax, BasicConstraints, CrlDistributionPoints, ExtendedKeyUsage,
        FreshestCrl, KeyUsage, SubjectKeyIdentifier,
        crl::dp::DistributionPoint,
        name::{DistributionPointName, GeneralName},
    },
};

evergate_catalog::limits! {
    /// Length of a certificate, in bytes. Large enough for hundreds of names, but bounded because
    /// an unauthenticated peer can send several.
    pub const MAX_CERTIFICATE: usize = 16_384;
    /// Certificates taken from a message. The peer's own, plus intermediates.
    pub const MAX_CERTIFICATES: usize = 8;
    /// Length of a raw public key, in bytes. Enough for ML-DSA-87.
    pub const MAX_RAW_KEY: usize = 4096;
    /// URIs taken from a certificate, for each purpose. Further ones are mirrors.
    const MAX_URIS: usize = 4;
}

/// The reason why a certificate is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The peer sent no certificate, and none is configured for the peer.
    #[error("no certificate was sent or configured")]
    Missing,
    /// The certificate was sent as hash and URL. Such URLs are never fetched.
    #[error("the certificate was sent as hash and URL, which is not supported")]
    HashAndUrl,
    /// The peer sent too many certificates.
    #[error("the peer sent more than {MAX_CERTIFICATES} certificates")]
    TooMany,
    /// A certificate exceeds the size limit.
    #[error("a certificate is longer than {MAX_CERTIFICATE} bytes")]
    TooLong,
    /// The peer sent more than one raw public key, or one that exceeds the size limit.
    #[error("the peer sent several raw public keys, or one longer than {MAX_RAW_KEY} bytes")]
    RawKey,
    /// Not a DER-encoded X.509 certificate.
    #[error("the certificate or CRL is malformed: {0}")]
    Malformed(String),
    /// The key cannot be used.
    #[error("the key is not for RSA, Ed25519, ML-DSA, or ECDSA on P-256, P-384 or P-521")]
    Key,
    /// An RSA key in the chain has only this many bits.
    #[error("an RSA key in the chain has {0} bits, and at least {MIN_RSA_BITS} are needed")]
    KeySize(usize),
    /// A signature in the chain uses this algorithm.
    #[error("the certificate or an issuer is signed with {0}, which is not accepted")]
    Algorithm(String),
    /// The connection requires ML-DSA, and an issuer has a key of this other kind.
    #[error("an issuer has an {0} key, and the connection requires ML-DSA throughout")]
    ClassicalIssuer(KeyKind),
    /// The chain has a critical extension with this OID, which we do not know (RFC 5280 §4.2).
    #[error("the certificate or an issuer has the unknown critical extension {0}")]
    CriticalExtension(String),
    /// An issuer requires a certificate policy, and no policy is valid for the whole chain.
    #[error("an issuer requires a certificate policy, and the chain has none in common")]
    Policy,
    /// No configured CA issued the certificate, or the chain is incomplete.
    #[error(
        "the certificate was not issued by a trusted CA, or an intermediate certificate is missing"
    )]
    UnknownIssuer,
    /// The certificate has expired.
    #[error("the certificate or an issuer has expired")]
    Expired,
    /// The certificate is not valid yet.
    #[error("the certificate or an issuer is not valid yet")]
    NotYetValid,
    /// An issuer is not a CA, or may not issue this certificate.
    #[error("an issuer is not a valid CA for the certificate: {0}")]
    Issuer(String),
    /// The certificate violates an issuer's name constraints.
    #[error("the name constraints of an issuer do not allow the certificate")]
    NameConstraints,
    /// The extended key usage is for something other than authentication.
    #[error("an extended key usage in the chain has none of ipsecIKE, serverAuth, clientAuth")]
    ExtendedKeyUsage,
    /// The connection requires that an extended key usage name IKE (RFC 4945 §5.1.3.12).
    #[error("an extended key usage in the chain lacks ipsecIKE, which strict_eku requires")]
    NotForIke,
    /// The certificate's key is not for signatures (RFC 4945 §5.1.3.2).
    #[error("the key usage does not include digital signatures")]
    KeyUsage,
    /// A signature in the chain is invalid.
    #[error("a signature in the chain is not valid")]
    Signature,
    /// The certificate or one of its issuers was revoked.
    #[error("the certificate or an issuer was revoked")]
    Revoked,
    /// The revocation status is unknown, and the policy requires it.
    #[error("the revocation status is unknown; `ctl doctor` names the cause")]
    RevocationUnknown,
    /// The same, and the issuer names no place for the status that we can ask.
    #[error(
        "the revocation status is unknown, and is published only where it cannot be fetched, as by LDAP: add HTTP addresses of the CRL and its delta CRL to crl_uris of an authority, or set remote.revocation = \"relaxed\""
    )]
    StatusOutOfReach,
    /// The certificate is not among those pinned by the connection.
    #[error("the certificate is not among the connection's certs")]
    NotPinned,
    /// The peer's public key is not among those pinned by the connection.
    #[error("the public key is not among the connection's pubkeys")]
    NotNamedKey,
    /// The certificate does not match the peer's identity.
    #[error("the certificate does not name {0}")]
    Identity(Identity),
    /// The peer's identity is the empty subject of its certificate (RFC 4945 §3.1.5).
    #[error("the peer's identity is empty, as is the subject of the certificate")]
    EmptyIdentity,
    /// The AUTH payload uses a method or algorithm that the connection does not accept.
    #[error("the signature uses a scheme that the connection does not accept")]
    Scheme,
    /// The AUTH payload does not verify with the certificate's key.
    #[error("the AUTH payload does not verify with the peer's public key")]
    Auth,
    /// The connection takes the peer's key from DNS, and DNS provides no matching key.
    #[error("{0}")]
    Dns(DnsKeyError),
    /// Any other path validation failure.
    #[error("the certificate chain is invalid: {0}")]
    Chain(String),
}

impl CertificateError {
    /// Whether the certificate may be good, and only its status is missing.
    pub fn is_status_unknown(&self) -> bool {
        matches!(self, Self::RevocationUnknown | Self::StatusOutOfReach)
    }

    /// Returns the kind of credential that is not accepted, for messages.
    pub(crate) fn subject(&self) -> &'static str {
        match self {
            Self::Dns(_) => "key",
            _ => "certificate",
        }
    }
}

/// A parsed certificate, reduced to the fields that IKE needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The certificate itself.
    pub der: Vec<u8>,
    /// DER of the subject name.
    pub subject: Vec<u8>,
    /// DER of the issuer name.
    pub issuer: Vec<u8>,
    /// The certificate's serial number, without leading zeros.
    pub serial: Vec<u8>,
    /// DER of the SubjectPublicKeyInfo.
    pub spki: Vec<u8>,
    /// The kind of the certified key.
    pub key: KeyKind,
    /// The certificate's subject key identifier.
    pub key_id: Option<Vec<u8>>,
    /// The identities among its subject alternative names.
    pub names: Vec<Identity>,
    /// The certificate's user principal names, as e-mail addresses. Only our own path validation
    /// constrains them.
    pub principals: Vec<Identity>,
    /// Start of the validity period.
    pub not_before: UnixMillis,
    /// End of the validity period.
    pub not_after: UnixMillis,
    /// Whether this is a CA certificate.
    pub is_ca: bool,
    /// Whether its key may sign (RFC 4945 §5.1.3.2): digitalSignature or nonRepudiation, or no key
    /// usage at all.
    pub may_sign: bool,
    /// Whether its key may sign certificates.
    pub may_certify: bool,
    /// Whether its key may sign CRLs.
    pub may_revoke: bool,
    /// Whether the certificate names any source of revocation status, even one that we cannot use.
    pub names_status_source: bool,
    /// Whether the certificate says that its issuer publishes delta CRLs (RFC 5280 §4.2.1.15).
    pub announces_delta: bool,
    /// HTTP and HTTPS URIs of its CRL distribution points, and then those of its delta CRLs.
    pub crl_uris: Vec<String>,
    /// HTTP and HTTPS URIs of its OCSP responders.
    pub ocsp_uris: Vec<String>,
}

impl Certificate {
    /// Parses a certificate.
    ///
    /// # Errors
    /// If the input is too long, is not a DER-encoded X.509 certificate, or has an unsupported key
    /// type.
    pub fn parse(der: &[u8]) -> Result<Self, CertificateError> {
        if der.len() > MAX_CERTIFICATE {
            return Err(CertificateError::TooLong);
        }
        let parsed = x509_cert::Certificate::from_der(der).map_err(malformed)?;
        let tbs = parsed.tbs_certificate();
        let spki = tbs.subject_public_key_info().to_der().map_err(malformed)?;
        let constraints = tbs.get_extension::<BasicConstraints>().map_err(malformed)?;
        let usage = tbs.get_extension::<KeyUsage>().map_err(malformed)?;
        let usage = usage.map(|(_, usage)| usage);
        let key_id = tbs
            .get_extension::<SubjectKeyIdentifier>()
            .map_err(malformed)?;
        // An unreadable list of purposes must not be treated as absent.
        tbs.get_extension::<ExtendedKeyUsage>().map_err(malformed)?;
        let responders = ocsp_responders(tbs)?;
        let deltas = tbs.get_extension::<FreshestCrl>().map_err(malformed)?;
        let deltas = deltas.map(|(_, points)| delta_uris(points));
        let serial = tbs.serial_number().as_bytes();
        let first = serial.iter().position(|b| *b != 0).unwrap_or(serial.len());
        Ok(Self {
            subject: tbs.subject().to_der().map_err(malformed)?,
            issuer: tbs.issuer().to_der().map_err(malformed)?,
            serial: serial[first..].to_vec(),
            key: KeyKind::of(&spki).ok_or(CertificateError::Key)?,
            spki,
            key_id: key_id.map(|(_, id)| id.0.as_bytes().to_vec()),
            names: names::of(tbs)?,
            principals: names::principals(tbs)?,
            not_before: millis(tbs.validity().not_before),
            not_after: millis(tbs.validity().not_after),
            // Version 1 has no extensions, and old roots still use it.
            is_ca: constraints.is_some_and(|(_, c)| c.ca)
                || (tbs.version() == Version::V1 && tbs.subject() == tbs.issuer()),
            may_sign: usage
                .as_ref()
                .is_none_or(|u| u.digital_signature() || u.non_repudiation()),
            may_certify: usage.as_ref().is_none_or(KeyUsage::key_cert_sign),
            may_revoke: usage.as_ref().is_none_or(KeyUsage::crl_sign),
            names_status_source: !responders.is_empty()
                || crl_names(tbs).map_err(malformed)?.is_some(),
            announces_delta: deltas.is_some(),
            crl_uris: [crl_uris(tbs)?, deltas.unwrap_or_default()].concat(),
            ocsp_uris: uris(responders.iter()).take(MAX_URIS).collect(),
            der: der.to_vec(),
        })
    }

    /// The certificate's subject as an identity; `None` if it is empty (RFC 4945 §3.1.5).
    pub fn subject_id(&self) -> Option<Identity> {
        (self.subject.len() > 2).then(|| Identity::Dn(self.subject.clone()))
    }

    /// The local users that the certificate may belong to: its names and its subject, in lower
    /// case.
    pub(crate) fn users(&self) -> Vec<String> {
        let subject = self.subject_id();
        let all = self.names.iter().chain(&self.principals).chain(&subject);
        let names = all.filter_map(|id| match id {
            Identity::Fqdn(name) | Identity::Email(name) => Some(name.as_str().to_lowercase()),
            Identity::Dn(der) => dn::folded_text(der),
            _ => None,
        });
        names.collect()
    }

    /// The certificate's other names, such as its common name. These names grant no user's groups,
    /// but the certificate is refused if a user with such a name is barred.
    pub(crate) fn aliases(&self) -> Vec<String> {
        let users = self.users();
        let subject = self.subject_id();
        let all = self.names.iter().chain(&self.principals).chain(&subject);
        let all = all.flat_map(crate::policy::names_in);
        all.filter(|name| !users.contains(name)).collect()
    }

    /// The display name: the subject, or the first alternative name if the subject is empty.
    pub fn title(&self) -> Option<Identity> {
        let first = || self.names.iter().chain(&self.principals).next().cloned();
        self.subject_id().or_else(first)
    }

    /// Whether this key signed the certificate.
    pub fn is_signed_by(&self, spki: &[u8]) -> bool {
        signed::Signed::parse(&self.der).is_ok_and(|signed| signed.is_by(spki))
    }

    /// The most specific common name of the issuer.
    pub fn issuer_common_name(&self) -> Option<String> {
        dn::spelt_common_names(&self.issuer).last()
    }

    /// Whether its subject is also its issuer.
    pub fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }

    /// The SHA-1 hash of the public key, which identifies a CA in CERTREQ payloads (RFC 7296 §3.7).
    pub fn key_hash(&self) -> [u8; KEY_HASH_LEN] {
        key_hash(&self.spki)
    }
}

/// Length of a CA's key hash in CERTREQ payloads (RFC 7296 §3.7).
pub const KEY_HASH_LEN: usize = 20;

/// The SHA-1 hash of a SubjectPublicKeyInfo, used only as an identifier.
fn key_hash(spki: &[u8]) -> [u8; KEY_HASH_LEN] {
    let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, spki);
    let mut name = [0; KEY_HASH_LEN];
    name.copy_from_slice(hash.as_ref());
    name
}

fn malformed(error: impl std::fmt::Display) -> CertificateError {
    CertificateError::Malformed(error.to_string())
}

fn millis(time: x509_cert::time::Time) -> UnixMillis {
    let millis = time.to_unix_duration().as_millis();
    UnixMillis(u64::try_from(millis).unwrap_or(u64::MAX))
}

/// Whether a URI has a scheme by which CRLs and OCSP responses are fetched.
pub fn is_http(uri: &str) -> bool {
    let scheme = uri.split_once("://").map_or("", |(scheme, _)| scheme);
    scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https")
}

/// The HTTP and HTTPS URIs of a list of names.
fn uris<'a>(names: impl Iterator<Item = &'a GeneralName>) -> impl Iterator<Item = String> {
    names.filter_map(|name| match name {
        GeneralName::UniformResourceIdentifier(uri) if is_http(uri.as_str()) => {
            Some(uri.as_str().to_owned())
        }
        _ => None,
    })
}

/// URIs of the delta CRLs that a certificate or a CRL announces.
fn delta_uris(points: FreshestCrl) -> Vec<String> {
    uris(full_names(points.0).iter()).take(MAX_URIS).collect()
}

/// URIs of the complete CRLs published by the certificate's own issuer (RFC 5280 §4.2.1.13).
fn crl_uris(tbs: &x509_cert::TbsCertificate) -> Result<Vec<String>, CertificateError> {
    let names = crl_names(tbs).map_err(malformed)?.unwrap_or_default();
    Ok(uris(names.iter()).take(MAX_URIS).collect())
}

/// Distribution point names of the issuer's complete CRLs; `None` if the extension is absent.
fn crl_names(tbs: &x509_cert::TbsCertificate) -> Result<Option<Vec<GeneralName>>, der::Error> {
    let points = tbs.get_extension::<CrlDistributionPoints>()?;
    Ok(points.map(|(_, points)| full_names(points.0)))
}

/// The names of the points that have CRLs of the issuer itself, for all reasons.
fn full_names(points: Vec<DistributionPoint>) -> Vec<GeneralName> {
    let whole = points
        .into_iter()
        .filter(|p| p.reasons.is_none() && p.crl_issuer.is_none());
    let names = whole.filter_map(|p| match p.distribution_point {
        Some(DistributionPointName::FullName(names)) => Some(names),
        _ => None,
    });
    names.flatten().collect()
}

/// Like `crl_names`, for the DER of a previously parsed certificate.
fn distribution_points(certificate: &[u8]) -> Option<Vec<GeneralName>> {
    let parsed = x509_cert::Certificate::from_der(certificate).ok()?;
    crl_names(parsed.tbs_certificate()).ok()?
}

/// The URIs of the OCSP responders (RFC 5280 §4.2.2.1).
fn ocsp_responders(tbs: &x509_cert::TbsCertificate) -> Result<Vec<GeneralName>, CertificateError> {
    const OCSP: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.48.1");
    let access = tbs
        .get_extension::<AuthorityInfoAccessSyntax>()
        .map_err(malformed)?;
    let Some((_, access)) = access else {
        return Ok(Vec::new());
    };
    let ocsp = access.0.into_iter().filter(|d| d.access_method == OCSP);
    Ok(ocsp.map(|d| d.access_location).collect())
}
