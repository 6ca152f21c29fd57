//! Identities (RFC 7296 §3.5): representation, text form and matching.

pub(crate) mod dn;
#[cfg(test)]
mod tests;
mod text;

pub use dn::DnPattern;

use crate::wire::{IdType, Identification};
use compact_str::CompactString;
use serde::{Deserialize, Deserializer, Serialize};
use std::net::IpAddr;

/// An IKE identity. Case-insensitive names are stored in lower case so that equal identities
/// compare equal. Authentication covers the payload as received, not [`Identity::to_wire`].
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Identity {
    /// An address.
    Address(IpAddr),
    /// A domain name, compared case-insensitively.
    Fqdn(#[serde(deserialize_with = "name_of_any_length")] CompactString),
    /// An e-mail address; the domain is case-insensitive.
    Email(#[serde(deserialize_with = "name_of_any_length")] CompactString),
    /// DER of a distinguished name.
    Dn(Vec<u8>),
    /// Opaque bytes, written as `keyid:` followed by text or `0x` and hex.
    KeyId(Vec<u8>),
    /// A type that we do not know; it matches only itself.
    Other {
        /// The ID type.
        kind: u8,
        /// The data.
        data: Vec<u8>,
    },
}

/// Reads a name as a `String`. `CompactString` asks for a `str`, which the policy's CBOR decoder
/// limits to the size of its buffer.
fn name_of_any_length<'de, D: Deserializer<'de>>(from: D) -> Result<CompactString, D::Error> {
    String::deserialize(from).map(CompactString::from)
}

/// A pattern of accepted peer identities.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum IdPattern {
    /// Anything (`%any`).
    Any,
    /// Exactly this.
    Exact(Identity),
    /// Any name of the domain (`*.example.org`), at any depth; not the domain itself.
    FqdnSuffix(String),
    /// Any mailbox of the domain (`*@example.org`).
    EmailDomain(String),
    /// Any distinguished name like this (`C=CH, O=Example, CN=*`).
    Dn(DnPattern),
}

/// A string could not be parsed as an identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an identity")]
pub struct IdentityError(pub String);

impl Identity {
    /// Decodes an ID payload. Data that is invalid for its type (an address of the wrong length, a
    /// non-UTF-8 name) becomes [`Identity::Other`].
    pub fn from_wire(id: &Identification) -> Self {
        Self::from_parts(id.kind, &id.data)
    }

    fn from_parts(kind: IdType, data: &[u8]) -> Self {
        let text = || std::str::from_utf8(data).ok();
        let known = match kind {
            IdType::IPV4_ADDR => <[u8; 4]>::try_from(data)
                .ok()
                .map(|octets| Self::Address(octets.into())),
            IdType::IPV6_ADDR => <[u8; 16]>::try_from(data)
                .ok()
                .map(|octets| Self::Address(octets.into())),
            IdType::FQDN => text().map(Self::fqdn),
            IdType::RFC822_ADDR => text().map(Self::email),
            IdType::DER_ASN1_DN => Some(Self::Dn(data.to_vec())),
            IdType::KEY_ID => Some(Self::KeyId(data.to_vec())),
            _ => None,
        };
        known.unwrap_or_else(|| Self::Other {
            kind: kind.0,
            data: data.to_vec(),
        })
    }

    /// The payload that holds this identity.
    pub fn to_wire(&self) -> Identification {
        let (kind, data) = match self {
            Self::Address(IpAddr::V4(ip)) => (IdType::IPV4_ADDR, ip.octets().to_vec()),
            Self::Address(IpAddr::V6(ip)) => (IdType::IPV6_ADDR, ip.octets().to_vec()),
            Self::Fqdn(name) => (IdType::FQDN, name.as_bytes().to_vec()),
            Self::Email(name) => (IdType::RFC822_ADDR, name.as_bytes().to_vec()),
            Self::Dn(der) => (IdType::DER_ASN1_DN, der.clone()),
            Self::KeyId(data) => (IdType::KEY_ID, data.clone()),
            Self::Other { kind, data } => (IdType(*kind), data.clone()),
        };
        Identification {
            kind,
            reserved: [0; 3],
            data,
        }
    }

    /// A domain name, in lower case.
    fn fqdn(name: &str) -> Self {
        Self::Fqdn(CompactString::new(name).to_ascii_lowercase())
    }

    /// An e-mail address with its domain in lower case. Only the host may interpret the local part.
    fn email(name: &str) -> Self {
        let Some((mailbox, domain)) = name.rsplit_once('@') else {
            return Self::Email(name.into());
        };
        Self::Email(format!("{mailbox}@{}", domain.to_ascii_lowercase()).into())
    }

    /// Whether both are the same identity.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Dn(a), Self::Dn(b)) => dn::same(a, b),
            (a, b) => a.normalised() == b.normalised(),
        }
    }

    /// Normalises the identity as parsing would.
    pub(crate) fn normalised(&self) -> Self {
        match self {
            Self::Fqdn(name) => Self::fqdn(name),
            Self::Email(name) => Self::email(name),
            other => other.clone(),
        }
    }
}

impl IdPattern {
    /// The identity, if the pattern stands for only one.
    pub fn exact(&self) -> Option<&Identity> {
        match self {
            Self::Exact(id) => Some(id),
            Self::Any | Self::FqdnSuffix(_) | Self::EmailDomain(_) | Self::Dn(_) => None,
        }
    }

    /// Whether `id` matches the pattern.
    pub fn matches(&self, id: &Identity) -> bool {
        match (self, id) {
            (Self::Any, _) => true,
            (Self::Exact(exact), id) => exact.is_equivalent(id),
            (Self::Dn(pattern), Identity::Dn(der)) => pattern.matches(der),
            (Self::FqdnSuffix(domain), Identity::Fqdn(name)) => {
                let name = name.to_ascii_lowercase();
                let domain = domain.to_ascii_lowercase();
                name.strip_suffix(&domain)
                    .and_then(|host| host.strip_suffix('.'))
                    .is_some_and(|host| !host.is_empty())
            }
            (Self::EmailDomain(domain), Identity::Email(name)) => name
                .rsplit_once('@')
                .is_some_and(|(mailbox, d)| !mailbox.is_empty() && d.eq_ignore_ascii_case(domain)),
            _ => false,
        }
    }
}
