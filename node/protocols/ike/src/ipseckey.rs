//! Public keys in DNS (RFC 4025): where an identity's keys are, and the format of the records.
//!
//! Nothing is looked up here. The caller answers each [`KeyQuery`] of a
//! [`Verification`](crate::certificate::Verification), with records that DNSSEC has proved.

mod error;
pub use error::DnsKeyError;

use crate::{
    certificate::{Certificate, MAX_RAW_KEY},
    identity::{IdPattern, Identity},
    policy::{Connection, Policy, RemoteAuth},
    signature::{KeyKind, key_oid as oid},
    wire::is_host_name,
};
use serde::{Deserialize, Serialize};
use std::{fmt, net::IpAddr};
use x509_cert::{
    der::{
        Decode, Encode,
        asn1::{AnyRef, BitStringRef, UintRef},
    },
    spki::{AlgorithmIdentifierRef, SubjectPublicKeyInfoRef},
};

/// The type of IPSECKEY records.
pub const RECORD_TYPE: u16 = 45;

evergate_catalog::limits! {
    /// Keys used of one name in DNS. A signature is checked against each.
    const MAX_KEYS: usize = 8;
}

/// Algorithm types: RFC 4025 §2.4, RFC 8005 §5 and RFC 9373.
const RSA: u8 = 2;
const ECDSA: u8 = 3;
const EDDSA: u8 = 4;

/// The first byte of an uncompressed point, which DNS leaves out (RFC 6605 §4).
const UNCOMPRESSED: u8 = 4;

/// Settings with which a connection looks up its peers' keys in DNS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DnsKeySource {
    /// The keys at which validation begins; empty for those of the Internet's root zone.
    pub trust_anchors: Vec<TrustAnchor>,
    /// The recursive name servers; empty for those of the host. They need not be trusted.
    pub name_servers: Vec<IpAddr>,
}

/// A DNSKEY that is trusted without proof (RFC 4033 §2).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TrustAnchor {
    /// The name of the anchor's zone, with the final dot.
    pub zone: String,
    /// The trust anchor's DNSSEC algorithm number.
    pub algorithm: u8,
    /// The trust anchor's public key, as in the record.
    pub key: Vec<u8>,
}

/// The zone and the end of the key, which distinguishes anchors.
impl fmt::Display for TrustAnchor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = &self.key[self.key.len().saturating_sub(4)..];
        write!(f, "{} (…{:x})", self.zone, base16ct::HexDisplay(end))
    }
}

/// A request for the keys of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyQuery {
    /// The DNS name of the peer's records, with the final dot.
    pub owner: String,
    /// The resolvers to ask, and the trust settings.
    pub source: DnsKeySource,
    /// Whether the policy names this identity explicitly. Otherwise an unauthenticated peer may
    /// have made it up.
    pub is_configured: bool,
}

/// The keys of a name as SubjectPublicKeyInfo in DER, of which there is at least one.
pub type KeyAnswer = Result<Vec<Vec<u8>>, DnsKeyError>;

impl KeyQuery {
    /// The query for a peer that claims `id` in this authentication round.
    ///
    /// # Errors
    /// If DNS must not, or cannot, be asked about this identity.
    pub(crate) fn new(
        policy: &Policy,
        round: usize,
        source: &DnsKeySource,
        id: &Identity,
    ) -> Result<Self, DnsKeyError> {
        let owner = owner_name(id).ok_or(DnsKeyError::Identity)?;
        let is_open = |c: &Connection| c.remote_id.exact().is_none() || c.rounds().1 > 1;
        let mut all = Vec::from_iter(policy.connections.for_identity(id));
        all.extend(policy.connections.with_settings(is_open));
        if let Some(other) = all.iter().find(|c| has_key_for(policy, c, round, id)) {
            return Err(DnsKeyError::Configured(other.name.clone()));
        }
        let spells_out = |c: &Connection| is_exactly(c.remote_id_in(round), id);
        Ok(Self {
            owner,
            source: source.clone(),
            is_configured: all.into_iter().any(spells_out),
        })
    }
}

/// Whether a connection configures a credential for exactly this identity. A CA or a key that
/// applies to any identity does not count.
fn has_key_for(policy: &Policy, connection: &Connection, round: usize, id: &Identity) -> bool {
    let pattern = connection.remote_id_in(round);
    if round >= connection.rounds().1 || !pattern.matches(id) {
        return false;
    }
    let names_it = |pattern: &IdPattern| is_exactly(pattern, id);
    match connection.remote_auth(round) {
        RemoteAuth::Psk => {
            let mut secrets = policy.secrets.for_identities(None, Some(id));
            names_it(pattern) || secrets.any(|s| s.ids.iter().any(names_it))
        }
        RemoteAuth::Pubkey {
            certificates,
            raw_keys,
            ipseckey: None,
            ..
        } => {
            let confirms = |der: &Vec<u8>| Certificate::parse(der).is_ok_and(|c| c.confirms(id));
            names_it(pattern)
                || (!raw_keys.is_empty() && *pattern != IdPattern::Any)
                || certificates.iter().any(confirms)
        }
        RemoteAuth::Pubkey { .. } | RemoteAuth::Eap(_) => false,
    }
}

fn is_exactly(pattern: &IdPattern, id: &Identity) -> bool {
    matches!(pattern, IdPattern::Exact(_)) && pattern.matches(id)
}

/// The name of an identity's records: the host name itself, or an address's place in the reverse
/// tree (RFC 4025 §1.2). Other identities have none.
pub fn owner_name(id: &Identity) -> Option<String> {
    match id {
        // With a final dot it would be a second identity with the same keys.
        Identity::Fqdn(name) if is_host_name(name) && !name.ends_with('.') => {
            Some(format!("{name}."))
        }
        Identity::Address(IpAddr::V4(address)) => {
            let [a, b, c, d] = address.octets();
            Some(format!("{d}.{c}.{b}.{a}.in-addr.arpa."))
        }
        Identity::Address(IpAddr::V6(address)) => {
            let digits = format!("{:032x}", address.to_bits());
            let labels: String = digits.chars().rev().flat_map(|c| [c, '.']).collect();
            Some(labels + "ip6.arpa.")
        }
        _ => None,
    }
}

/// The usable keys in the RDATA of a name's records, by precedence.
///
/// # Errors
/// If there is no usable key.
pub fn keys<'a>(records: impl Iterator<Item = &'a [u8]>) -> KeyAnswer {
    let mut records: Vec<&[u8]> = records.collect();
    records.sort_by_key(|rdata| rdata.first().copied());
    let usable = records.into_iter().filter_map(key_in).take(MAX_KEYS);
    Some(usable.collect::<Vec<_>>())
        .filter(|keys| !keys.is_empty())
        .ok_or(DnsKeyError::NoKey)
}

/// The key in a record (RFC 4025 §2.1). Its gateway is skipped: connections name their own.
fn key_in(rdata: &[u8]) -> Option<Vec<u8>> {
    let [_precedence, gateway_type, algorithm, rest @ ..] = rdata else {
        return None;
    };
    let key = match gateway_type {
        0 => rest,
        1 => rest.get(4..)?,
        2 => rest.get(16..)?,
        3 => after_name(rest)?,
        _ => return None,
    };
    let (oid, parameters, bits) = match (*algorithm, key.len()) {
        (RSA, _) => (oid::RSA, None, rsa_public_key(key)?),
        (ECDSA, len) => {
            let curve = match len {
                64 => oid::P256,
                96 => oid::P384,
                _ => return None,
            };
            let point = [&[UNCOMPRESSED][..], key].concat();
            (oid::EC, Some(curve), point)
        }
        (EDDSA, 32) => (oid::ED25519, None, key.to_vec()),
        _ => return None,
    };
    let null = (*algorithm == RSA).then_some(AnyRef::NULL);
    let parameters = parameters.as_ref().map(AnyRef::from).or(null);
    let info = SubjectPublicKeyInfoRef {
        algorithm: AlgorithmIdentifierRef { oid, parameters },
        subject_public_key: BitStringRef::from_bytes(&bits).ok()?,
    };
    info.to_der().ok().filter(|der| der.len() <= MAX_RAW_KEY)
}

/// Returns the bytes after a name in wire format, which must not be compressed (RFC 4025 §2.5).
fn after_name(mut bytes: &[u8]) -> Option<&[u8]> {
    loop {
        match bytes.split_first()? {
            (0, rest) => return Some(rest),
            (len @ 1..=63, rest) => bytes = rest.get(usize::from(*len)..)?,
            _ => return None,
        }
    }
}

/// Turns exponent and modulus (RFC 3110 §2) into an RSAPublicKey in DER.
fn rsa_public_key(key: &[u8]) -> Option<Vec<u8>> {
    let (exponent, modulus) = match key {
        [0, high, low, rest @ ..] => {
            rest.split_at_checked(u16::from_be_bytes([*high, *low]).into())
        }
        [len, rest @ ..] => rest.split_at_checked(usize::from(*len)),
        [] => None,
    }?;
    if exponent.is_empty() || modulus.is_empty() {
        return None;
    }
    let numbers = vec![UintRef::new(modulus).ok()?, UintRef::new(exponent).ok()?];
    numbers.to_der().ok()
}

/// The algorithm type and the key field of a record for this SubjectPublicKeyInfo; `None` if DNS
/// has no format for it.
pub fn record_key(spki: &[u8]) -> Option<(u8, Vec<u8>)> {
    let info = SubjectPublicKeyInfoRef::from_der(spki).ok()?;
    let bits = info.subject_public_key.as_bytes()?;
    match KeyKind::of(spki)? {
        KeyKind::Rsa | KeyKind::RsaPss => {
            let numbers = Vec::<UintRef<'_>>::from_der(bits).ok()?;
            let modulus = numbers.first()?.as_bytes();
            let exponent = numbers.get(1)?.as_bytes();
            let len = [u8::try_from(exponent.len()).ok()?];
            Some((RSA, [&len[..], exponent, modulus].concat()))
        }
        KeyKind::P256 | KeyKind::P384 => {
            Some((ECDSA, bits.strip_prefix(&[UNCOMPRESSED])?.to_vec()))
        }
        KeyKind::Ed25519 => Some((EDDSA, bits.to_vec())),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
