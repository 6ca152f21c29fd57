//! The data of REDIRECT and REDIRECTED_FROM (RFC 5685 §9.2, §9.3).

use serde::{Deserialize, Serialize};
use std::{fmt, net::IpAddr};

/// The types of gateway identities.
const IPV4: u8 = 1;
const IPV6: u8 = 2;
const FQDN: u8 = 3;

/// The gateway that a redirect names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GatewayIdentity {
    /// The gateway's address.
    Address(IpAddr),
    /// The gateway's host name, which the client resolves.
    Name(String),
}

impl GatewayIdentity {
    /// Reads an address or a host name; `None` if no gateway can have it.
    pub fn from_text(text: &str) -> Option<Self> {
        match text.parse() {
            Ok(address) => Self::from_address(address),
            Err(_) => is_host_name(text).then(|| Self::Name(text.to_owned())),
        }
    }

    /// The identity with this address; `None` if no gateway can have it.
    pub fn from_address(address: IpAddr) -> Option<Self> {
        let special = match address {
            IpAddr::V4(a) => a.is_broadcast(),
            IpAddr::V6(a) => a.is_unicast_link_local() || a.to_ipv4_mapped().is_some(),
        };
        let nobody = address.is_unspecified() || address.is_multicast() || address.is_loopback();
        (!special && !nobody).then_some(Self::Address(address))
    }

    /// Splits notify data into the identity and the nonce, which may be empty.
    pub fn parse(data: &[u8]) -> Option<(Self, &[u8])> {
        let ([kind, length], rest) = data.split_first_chunk()?;
        let (body, nonce) = rest.split_at_checked(usize::from(*length))?;
        let identity = match *kind {
            IPV4 => Self::from_address(<[u8; 4]>::try_from(body).ok()?.into()),
            IPV6 => Self::from_address(<[u8; 16]>::try_from(body).ok()?.into()),
            FQDN => Self::from_text(str::from_utf8(body).ok()?),
            _ => None,
        };
        Some((identity?, nonce))
    }

    /// Builds notify data: the identity, then the nonce.
    pub fn emit(&self, nonce: &[u8]) -> Vec<u8> {
        let (kind, body): (u8, &[u8]) = match self {
            Self::Address(IpAddr::V4(address)) => (IPV4, &address.octets()),
            Self::Address(IpAddr::V6(address)) => (IPV6, &address.octets()),
            Self::Name(name) => (FQDN, name.as_bytes()),
        };
        // Every host name fits.
        let length = u8::try_from(body.len()).unwrap_or(u8::MAX);
        [&[kind, length], body, nonce].concat()
    }
}

impl fmt::Display for GatewayIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

/// Whether the text is a host name. A mistyped address is not (RFC 3696 §2: a top-level domain is
/// not all digits).
pub fn is_host_name(text: &str) -> bool {
    let label = |l: &str| {
        (1..=63).contains(&l.len())
            && !l.starts_with('-')
            && !l.ends_with('-')
            && l.chars()
                .all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
    };
    let name = text.strip_suffix('.').unwrap_or(text);
    let last = name.rsplit('.').next().unwrap_or_default();
    name.len() <= 253 && name.split('.').all(label) && !last.chars().all(|c| c.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_has_its_encoding_and_no_part_of_one_parses() {
        let cases: [(&str, &[u8]); 3] = [
            ("192.0.2.7", &[1, 4, 192, 0, 2, 7]),
            (
                "2001:db8::7",
                b"\x02\x10\x20\x01\x0d\xb8\0\0\0\0\0\0\0\0\0\0\0\x07",
            ),
            ("gw.test", b"\x03\x07gw.test"),
        ];
        for (text, bytes) in cases {
            let identity = GatewayIdentity::from_text(text).unwrap();
            let data = identity.emit(b"nonce");
            assert_eq!(data, [bytes, b"nonce"].concat());
            assert_eq!(
                GatewayIdentity::parse(&data),
                Some((identity, &b"nonce"[..]))
            );
            assert!((0..bytes.len()).all(|cut| GatewayIdentity::parse(&bytes[..cut]).is_none()));
        }
    }

    #[test]
    fn what_no_gateway_can_be_is_refused() {
        let addresses = [
            "0.0.0.0",
            "127.0.0.1",
            "224.0.0.1",
            "255.255.255.255",
            "::",
            "fe80::1",
            "::ffff:127.0.0.1",
        ];
        for address in addresses {
            let data = GatewayIdentity::Address(address.parse().unwrap()).emit(&[]);
            assert_eq!(GatewayIdentity::parse(&data), None, "{address}");
        }
        for name in ["", "a..b", "a\nb", "a\0", "-a", "192.0.2", "127.0.0.1"] {
            let data = GatewayIdentity::Name(name.into()).emit(&[]);
            assert_eq!(GatewayIdentity::parse(&data), None, "{name}");
        }
        for kind in [0, IPV6, FQDN, 4] {
            assert_eq!(GatewayIdentity::parse(&[kind, 4, 192, 0, 2, 7]), None);
        }
    }
}
