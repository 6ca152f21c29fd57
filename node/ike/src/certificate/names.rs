//! Identities in a certificate (RFC 4945 §3.1, §5.1.3.6).

use super::{Certificate, CertificateError, malformed};
use crate::identity::Identity;
use std::net::IpAddr;
use x509_cert::{
    TbsCertificate,
    der::Encode,
    ext::pkix::{SubjectAltName, name::GeneralName},
};

/// Maximum number of names used from one certificate. Bounded because matching is a linear search.
const MAX_NAMES: usize = 256;

/// The identities among the subject alternative names.
pub(super) fn of(tbs: &TbsCertificate) -> Result<Vec<Identity>, CertificateError> {
    let Some((_, names)) = tbs.get_extension::<SubjectAltName>().map_err(malformed)? else {
        return Ok(Vec::new());
    };
    Ok(names
        .0
        .iter()
        .filter_map(identity)
        .take(MAX_NAMES)
        .collect())
}

fn identity(name: &GeneralName) -> Option<Identity> {
    match name {
        GeneralName::DnsName(name) => Some(Identity::Fqdn(name.as_str().to_ascii_lowercase())),
        GeneralName::Rfc822Name(name) => Some(Identity::Email(name.as_str().to_owned())),
        GeneralName::DirectoryName(name) => name.to_der().ok().map(Identity::Dn),
        GeneralName::IpAddress(octets) => {
            let octets = octets.as_bytes();
            let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(octets).map(IpAddr::from);
            v4.or(v6).ok().map(Identity::Address)
        }
        _ => None,
    }
}

impl Certificate {
    /// Whether the certificate matches an identity. Names and addresses must appear in the subject
    /// alternative names, without wildcards (RFC 4945 §3.1.1 to §3.1.3). A distinguished name must
    /// match the subject (§3.1.5) or an alternative name under RFC 5280 §7.1. A key ID must equal
    /// the subject key identifier.
    pub fn confirms(&self, id: &Identity) -> bool {
        match id {
            Identity::Fqdn(name) => self
                .names
                .iter()
                .any(|n| matches!(n, Identity::Fqdn(own) if own.eq_ignore_ascii_case(name))),
            Identity::Email(name) => self
                .names
                .iter()
                .any(|n| matches!(n, Identity::Email(own) if own.eq_ignore_ascii_case(name))),
            Identity::Address(_) => self.names.contains(id),
            // Senders should copy the DN from their certificate byte for byte (§3.1.5), but
            // strongSwan builds it from text, with different string types. Accept any equivalent
            // DN.
            Identity::Dn(_) => {
                let subject = self.subject_id();
                subject
                    .iter()
                    .chain(&self.names)
                    .any(|name| name.is_equivalent(id))
            }
            Identity::KeyId(key) => self.key_id.as_ref() == Some(key),
            Identity::Other { .. } => false,
        }
    }
}
