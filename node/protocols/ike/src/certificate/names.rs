//! Identities in a certificate (RFC 4945 §3.1, §5.1.3.6).

use super::{Certificate, CertificateError, malformed};
use crate::identity::Identity;
use std::net::IpAddr;
use x509_cert::{
    TbsCertificate,
    der::{
        Decode, Encode,
        asn1::{ObjectIdentifier, Utf8StringRef},
    },
    ext::pkix::{
        NameConstraints, SubjectAltName, constraints::name::GeneralSubtree, name::GeneralName,
    },
};

evergate_catalog::limits! {
    /// Names taken from a certificate. Bounded because matching is a linear search.
    const MAX_NAMES: usize = 256;
}

/// The type of the otherName in which Active Directory puts a user principal name (UPN).
const UPN: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.311.20.2.3");

/// The user principal names among the subject alternative names, as e-mail addresses.
pub(super) fn principals(tbs: &TbsCertificate) -> Result<Vec<Identity>, CertificateError> {
    let names = tbs.get_extension::<SubjectAltName>().map_err(malformed)?;
    let principal = |name: GeneralName| match name {
        GeneralName::OtherName(other) if other.type_id == UPN => {
            let text = other.value.decode_as::<Utf8StringRef<'_>>().ok()?.as_str();
            let is_plain = text.matches('@').count() == 1 && !text.contains(char::is_control);
            is_plain.then(|| Identity::Email(text.into()))
        }
        _ => None,
    };
    let all = names.into_iter().flat_map(|(_, names)| names.0);
    Ok(all.filter_map(principal).take(MAX_NAMES).collect())
}

/// Applies an issuer's constraints on e-mail addresses (RFC 5280 §4.2.1.10) to the user principal
/// names of a certificate, since those confirm the same identities.
pub(super) fn check_principals(
    leaf: &Certificate,
    issuer: &Certificate,
) -> Result<(), CertificateError> {
    if leaf.principals.is_empty() {
        return Ok(());
    }
    let issuer = x509_cert::Certificate::from_der(&issuer.der).map_err(malformed)?;
    let found = issuer.tbs_certificate().get_extension::<NameConstraints>();
    let Some((_, constraints)) = found.map_err(malformed)? else {
        return Ok(());
    };
    let permitted = mail_subtrees(constraints.permitted_subtrees);
    let excluded = mail_subtrees(constraints.excluded_subtrees);
    let is_allowed = |principal: &Identity| {
        let name = crate::policy::name_of(principal);
        let covers = |subtree: &String| is_in_subtree(&name, subtree);
        (permitted.is_empty() || permitted.iter().any(covers)) && !excluded.iter().any(covers)
    };
    let all_are = leaf.principals.iter().all(is_allowed);
    all_are.ok_or(CertificateError::NameConstraints)
}

/// The subtrees of e-mail addresses, in lower case.
fn mail_subtrees(subtrees: Option<Vec<GeneralSubtree>>) -> Vec<String> {
    let of_mail = |subtree: GeneralSubtree| match subtree.base {
        GeneralName::Rfc822Name(base) => Some(base.as_str().to_ascii_lowercase()),
        _ => None,
    };
    subtrees.into_iter().flatten().filter_map(of_mail).collect()
}

/// Whether an address is this mailbox, is at this host, or is below this `.domain`.
fn is_in_subtree(address: &str, subtree: &str) -> bool {
    match subtree.find('@') {
        Some(1..) => address == subtree,
        _ if subtree.is_empty() || subtree.starts_with(['.', '@']) => address.ends_with(subtree),
        _ => address
            .rsplit_once('@')
            .is_some_and(|(_, host)| host == subtree),
    }
}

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
        GeneralName::DnsName(name) => {
            Some(Identity::Fqdn(name.as_str().to_ascii_lowercase().into()))
        }
        GeneralName::Rfc822Name(name) => Some(Identity::Email(name.as_str().into())),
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
    /// the subject key identifier. A user principal name counts as an e-mail address.
    pub fn confirms(&self, id: &Identity) -> bool {
        match id {
            Identity::Fqdn(name) => self
                .names
                .iter()
                .any(|n| matches!(n, Identity::Fqdn(own) if own.eq_ignore_ascii_case(name))),
            Identity::Email(name) => self.names.iter().chain(&self.principals).any(
                |n| matches!(n, Identity::Email(own) if own.to_lowercase() == name.to_lowercase()),
            ),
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

#[cfg(test)]
mod tests {
    use super::is_in_subtree;

    #[test]
    fn a_subtree_is_a_mailbox_a_host_or_what_is_below_a_domain() {
        let within = |subtree| {
            ["a@x.test", "b@x.test", "a@y.x.test", "a@bx.test"].map(|a| is_in_subtree(a, subtree))
        };
        assert_eq!(within("a@x.test"), [true, false, false, false]);
        assert_eq!(within("x.test"), [true, true, false, false]);
        assert_eq!(within(".x.test"), [false, false, true, false]);
    }
}
