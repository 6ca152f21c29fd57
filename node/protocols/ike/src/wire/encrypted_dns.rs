//! The configuration attributes for encrypted DNS (RFC 9464 §3).

use super::{CfgAttrType, CfgAttribute, cursor::Cursor, is_host_name};
use serde::{Deserialize, Serialize};
use std::{fmt, net::IpAddr};

/// Maximum number of addresses of one resolver. Clients use only the first few.
pub const MAX_RESOLVER_ADDRESSES: usize = 8;
/// Maximum number of protocols of one resolver; four are defined for DNS.
pub const MAX_RESOLVER_PROTOCOLS: usize = 8;
evergate_catalog::limits! {
    /// Encrypted DNS resolvers taken from a peer. They are stored in the record.
    const MAX_RESOLVERS: usize = 8;
}

/// SHA2-256 in the registry of hash algorithms. Every client has it (RFC 9464 §5).
const SHA2_256: [u8; 2] = [0, 2];

/// Keys of service parameters (RFC 9460 §14.3.2, RFC 9461 §5).
mod key {
    pub(super) const MANDATORY: u16 = 0;
    pub(super) const ALPN: u16 = 1;
    pub(super) const PORT: u16 = 3;
    pub(super) const IPV4_HINT: u16 = 4;
    pub(super) const IPV6_HINT: u16 = 6;
    pub(super) const DOH_PATH: u16 = 7;
}

const WHAT: &str = "encrypted DNS attribute";

/// A resolver that speaks DNS over TLS, HTTPS or QUIC.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedResolver {
    /// Resolvers with lower numbers are preferred. Never zero.
    pub priority: u16,
    /// The name in its certificate (the authentication domain name).
    pub name: String,
    /// The resolver's addresses; never empty.
    pub addresses: Vec<IpAddr>,
    /// The resolver's protocols, by their ALPN identifiers: `dot`, `h2`, `h3`, `doq`.
    pub alpn: Vec<String>,
    /// The resolver's port, unless that is the protocol's usual one.
    pub port: Option<u16>,
    /// The URI template of DNS over HTTPS, such as `/dns-query{?dns}`.
    pub doh_path: Option<String>,
    /// The hash of the public key that the resolver's certificate must have, regardless of the
    /// issuer.
    pub spki_sha256: Option<[u8; 32]>,
}

impl EncryptedResolver {
    /// Whether a text can be an ALPN identifier here. Those that are registered for DNS can.
    pub fn is_protocol(text: &str) -> bool {
        is_made_of(text, "./-") && text.len() <= 32
    }

    /// Whether a text can be the URI template of DNS over HTTPS (RFC 9461 §5).
    pub fn is_doh_path(text: &str) -> bool {
        is_made_of(text, "/{}?&=,%._~-") && text.starts_with('/') && text.len() <= 255
    }

    /// The attributes by which a client asks for resolvers of these kinds, and for their digests.
    pub(crate) fn request(kinds: impl Iterator<Item = CfgAttrType>) -> Vec<CfgAttribute> {
        let digest = (CfgAttrType::ENCDNS_DIGEST_INFO, [[1, 0], SHA2_256].concat());
        let all = kinds.map(|kind| (kind, Vec::new())).chain([digest]);
        all.map(|(kind, value)| CfgAttribute { kind, value })
            .collect()
    }

    /// The attributes that announce resolvers to a client, in the families for which it `asks`.
    pub fn reply(all: &[&Self], asks: impl Fn(CfgAttrType) -> bool) -> Vec<CfgAttribute> {
        let mut attributes = Vec::new();
        let mut sent = Vec::new();
        for resolver in all {
            for kind in [CfgAttrType::ENCDNS_IP4, CfgAttrType::ENCDNS_IP6] {
                if let Some(value) = resolver.encode(kind).filter(|_| asks(kind)) {
                    attributes.push(CfgAttribute { kind, value });
                    sent.push(*resolver);
                }
            }
        }
        // A digest names its resolver only if there are several names (§3.2).
        let is_named = sent.windows(2).any(|two| two[0].name != two[1].name);
        sent.dedup_by_key(|resolver| (resolver.name.clone(), resolver.spki_sha256));
        attributes.extend(sent.iter().filter_map(|r| r.digest(is_named)));
        attributes
    }

    /// The resolvers in a reply, the preferred one first. Malformed ones are left out.
    pub fn announced(attributes: &[CfgAttribute]) -> Vec<Self> {
        let digests = attributes
            .iter()
            .filter(|a| a.kind == CfgAttrType::ENCDNS_DIGEST_INFO && !a.value.is_empty());
        // A digest that cannot be read may be meant for any resolver, which must not go unchecked.
        let digests: Option<Vec<_>> = digests.map(|a| parse_digest(&a.value)).collect();
        let Some(digests) = digests else {
            return Vec::new();
        };
        let mut all: Vec<Self> = attributes.iter().filter_map(Self::parse).collect();
        all.sort_by_key(|resolver| resolver.priority);
        all.truncate(MAX_RESOLVERS);
        for resolver in &mut all {
            let mut own = digests
                .iter()
                .filter(|(name, _)| name.as_ref().is_none_or(|name| *name == resolver.name));
            resolver.spki_sha256 = own.next().map(|(_, digest)| *digest);
        }
        all
    }

    /// The value of ENCDNS_IP4 or ENCDNS_IP6; `None` without an address of that family.
    fn encode(&self, kind: CfgAttrType) -> Option<Vec<u8>> {
        let of_family = self.addresses.iter().filter_map(|a| match (a, kind) {
            (IpAddr::V4(a), CfgAttrType::ENCDNS_IP4) => Some(a.octets().to_vec()),
            (IpAddr::V6(a), CfgAttrType::ENCDNS_IP6) => Some(a.octets().to_vec()),
            _ => None,
        });
        let addresses: Vec<Vec<u8>> = of_family.collect();
        let mut value = self.priority.to_be_bytes().to_vec();
        value.push(u8::try_from(addresses.len()).ok().filter(|n| *n > 0)?);
        value.push(u8::try_from(self.name.len()).ok()?);
        value.extend(addresses.concat());
        value.extend(self.name.as_bytes());
        let mut alpn = Vec::new();
        for protocol in &self.alpn {
            alpn.push(u8::try_from(protocol.len()).ok()?);
            alpn.extend(protocol.as_bytes());
        }
        let port = self.port.map(|port| port.to_be_bytes().to_vec());
        let path = self.doh_path.clone().map(String::into_bytes);
        let parameters = [
            (key::ALPN, alpn),
            (key::PORT, port.unwrap_or_default()),
            (key::DOH_PATH, path.unwrap_or_default()),
        ];
        for (key, data) in parameters.into_iter().filter(|(_, data)| !data.is_empty()) {
            value.extend(key.to_be_bytes());
            value.extend(u16::try_from(data.len()).ok()?.to_be_bytes());
            value.extend(data);
        }
        Some(value)
    }

    fn digest(&self, is_named: bool) -> Option<CfgAttribute> {
        let name = if is_named { self.name.as_bytes() } else { &[] };
        let head = [1, u8::try_from(name.len()).ok()?];
        Some(CfgAttribute {
            kind: CfgAttrType::ENCDNS_DIGEST_INFO,
            value: [&head[..], name, &SHA2_256[..], &self.spki_sha256?[..]].concat(),
        })
    }

    fn parse(attribute: &CfgAttribute) -> Option<Self> {
        let is_v4 = match attribute.kind {
            CfgAttrType::ENCDNS_IP4 => true,
            CfgAttrType::ENCDNS_IP6 => false,
            _ => return None,
        };
        let mut c = Cursor::new(&attribute.value, 0);
        let priority = c.u16(WHAT).ok().filter(|priority| *priority != 0)?;
        let [count, name_len] = c.array::<2>(WHAT).ok()?;
        let address = |_| match is_v4 {
            true => c.array::<4>(WHAT).map(IpAddr::from).ok(),
            false => c.array::<16>(WHAT).map(IpAddr::from).ok(),
        };
        let mut addresses: Vec<IpAddr> = (0..count).map(address).collect::<Option<_>>()?;
        addresses.retain(|address| !address.is_unspecified());
        addresses.truncate(MAX_RESOLVER_ADDRESSES);
        let mut resolver = Self {
            priority,
            name: host_name(c.take(name_len.into(), WHAT).ok()?)?,
            addresses,
            ..Self::default()
        };
        let mut last = None;
        while !c.is_empty() {
            // Keys are in strictly increasing order (RFC 9460 §2.2).
            let key = c.u16(WHAT).ok().filter(|key| Some(*key) > last)?;
            let len = c.u16(WHAT).ok()?;
            resolver.set(key, c.take(len.into(), WHAT).ok()?)?;
            last = Some(key);
        }
        (!resolver.addresses.is_empty()).then_some(resolver)
    }

    /// Takes one service parameter; `None` if it rules the resolver out.
    fn set(&mut self, key: u16, value: &[u8]) -> Option<()> {
        let mut c = Cursor::new(value, 0);
        match key {
            key::MANDATORY => {
                // A resolver is of no use if it requires a parameter that we do not support
                // (RFC 9460 §8).
                let known = [key::ALPN, key::PORT, key::DOH_PATH].map(u16::to_be_bytes);
                let is_known = |key: &[u8]| known.iter().any(|known| known[..] == *key);
                return value.chunks(2).all(is_known).then_some(());
            }
            key::ALPN => {
                while !c.is_empty() {
                    let len = c.u8(WHAT).ok()?;
                    let protocol = str::from_utf8(c.take(len.into(), WHAT).ok()?).ok();
                    let protocol = protocol.filter(|text| Self::is_protocol(text));
                    self.alpn.extend(protocol.map(str::to_owned));
                }
                self.alpn.truncate(MAX_RESOLVER_PROTOCOLS);
            }
            key::PORT => self.port = Some(u16::from_be_bytes(value.try_into().ok()?)),
            key::IPV4_HINT | key::IPV6_HINT => return None,
            key::DOH_PATH => {
                let path = str::from_utf8(value).ok();
                self.doh_path = Some(path.filter(|text| Self::is_doh_path(text))?.to_owned());
            }
            _ => {}
        }
        Some(())
    }
}

/// Priority and name, then `key=value` for what is set. No value has a space.
impl fmt::Display for EncryptedResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        let addresses = addresses.join(",");
        let alpn = self.alpn.join(",");
        write!(f, "{} {} addrs={addresses}", self.priority, self.name)?;
        write!(f, " alpn={alpn}")?;
        if let Some(port) = self.port {
            write!(f, " port={port}")?;
        }
        if let Some(path) = &self.doh_path {
            write!(f, " dohpath={path}")?;
        }
        if let Some(digest) = &self.spki_sha256 {
            write!(f, " spki-sha256={:x}", base16ct::HexDisplay(digest))?;
        }
        Ok(())
    }
}

/// A digest, and the name of its resolver unless it is for all.
fn parse_digest(value: &[u8]) -> Option<(Option<String>, [u8; 32])> {
    let (name, rest) = match value {
        [1, 0, rest @ ..] => (None, rest),
        [1, len, rest @ ..] => {
            let (name, rest) = rest.split_at_checked(usize::from(*len))?;
            (Some(host_name(name)?), rest)
        }
        _ => return None,
    };
    Some((name, rest.strip_prefix(&SHA2_256)?.try_into().ok()?))
}

fn host_name(bytes: &[u8]) -> Option<String> {
    let name = str::from_utf8(bytes).ok().filter(|n| is_host_name(n))?;
    Some(name.trim_end_matches('.').to_ascii_lowercase())
}

fn is_made_of(text: &str, signs: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || signs.contains(c);
    !text.is_empty() && text.chars().all(is_allowed)
}

#[cfg(test)]
mod tests;
