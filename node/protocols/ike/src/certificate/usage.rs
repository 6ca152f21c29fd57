//! Extended key usages of a peer's certificate and of its intermediate CAs.
//!
//! RFC 4945 §5.1.3.12 allows only none at all, ipsecIKE, or any. Few authorities issue such
//! certificates: those of Windows clients have clientAuth, and those of public authorities
//! serverAuth. So every purpose that denotes authentication of a host or person is accepted, unless
//! the connection asks for the RFC's rule.

use super::{Certificate, CertificateError};
use x509_cert::{
    der::{Decode, asn1::ObjectIdentifier},
    ext::pkix::ExtendedKeyUsage,
};

const fn oid(text: &str) -> ObjectIdentifier {
    ObjectIdentifier::new_unwrap(text)
}

/// ipsecIKE and anyExtendedKeyUsage.
const OF_THE_RFC: [ObjectIdentifier; 2] = [oid("1.3.6.1.5.5.7.3.17"), oid("2.5.29.37.0")];

const SERVER_AUTH: ObjectIdentifier = oid("1.3.6.1.5.5.7.3.1");

/// serverAuth, clientAuth, the three obsolete purposes of IPsec, and Microsoft's ikeIntermediate.
const OF_THE_FIELD: [ObjectIdentifier; 6] = [
    SERVER_AUTH,
    oid("1.3.6.1.5.5.7.3.2"),
    oid("1.3.6.1.5.5.7.3.5"),
    oid("1.3.6.1.5.5.7.3.6"),
    oid("1.3.6.1.5.5.7.3.7"),
    oid("1.3.6.1.5.5.8.2.2"),
];

/// Accepts a path whose certificates have no extended key usages, or one for authentication. The
/// last of `issuers` is the trust anchor, which is exempt.
pub(super) fn check(leaf: &Certificate, issuers: &[Certificate]) -> Result<(), CertificateError> {
    let is_known = |p: &ObjectIdentifier| OF_THE_RFC.contains(p) || OF_THE_FIELD.contains(p);
    let authenticates = |certificate: &Certificate| {
        let purposes = certificate.purposes();
        purposes.is_empty() || purposes.iter().any(is_known)
    };
    let between = &issuers[..issuers.len().saturating_sub(1)];
    match [leaf].into_iter().chain(between).all(authenticates) {
        true => Ok(()),
        false => Err(CertificateError::ExtendedKeyUsage),
    }
}

/// Applies the RFC's rule to a validated path. The last of `issuers` is the trust anchor, which is
/// exempt; so is a pinned certificate, which has no issuers.
pub(super) fn check_strictly(
    leaf: Option<&Certificate>,
    issuers: &[Certificate],
) -> Result<(), CertificateError> {
    let Some((_, between)) = issuers.split_last() else {
        return Ok(());
    };
    let is_for_ike = |certificate: &Certificate| {
        let purposes = certificate.purposes();
        purposes.is_empty() || purposes.iter().any(|p| OF_THE_RFC.contains(p))
    };
    match leaf.into_iter().chain(between).all(is_for_ike) {
        true => Ok(()),
        false => Err(CertificateError::NotForIke),
    }
}

impl Certificate {
    /// Whether its extended key usage names serverAuth, which Windows and Apple's clients require
    /// of a gateway.
    pub fn has_server_auth(&self) -> bool {
        self.purposes().contains(&SERVER_AUTH)
    }

    fn purposes(&self) -> Vec<ObjectIdentifier> {
        let parsed = x509_cert::Certificate::from_der(&self.der).ok();
        let usage = parsed.and_then(|parsed| {
            let found = parsed.tbs_certificate().get_extension::<ExtendedKeyUsage>();
            found.ok().flatten()
        });
        usage.map(|(_, usage)| usage.0).unwrap_or_default()
    }
}
