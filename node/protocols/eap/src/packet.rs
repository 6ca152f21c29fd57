//! The packet format (RFC 3748 §4) and the method types.

use crate::EapError;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum length of an identity in bytes, which is what RADIUS can carry (RFC 2865 §5.1).
pub const MAX_IDENTITY: usize = 253;

const HEADER_LEN: usize = 4;
const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;
const SUCCESS: u8 = 3;
const FAILURE: u8 = 4;

/// The Type field of a request or response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EapType(pub u8);

impl EapType {
    /// Identity (RFC 3748 §5.1).
    pub const IDENTITY: Self = Self(1);
    /// Notification (RFC 3748 §5.2).
    pub const NOTIFICATION: Self = Self(2);
    /// Legacy Nak (RFC 3748 §5.3.1).
    pub const NAK: Self = Self(3);
    /// EAP-TLS (RFC 5216).
    pub const TLS: Self = Self(13);
    /// EAP-MSCHAPv2.
    pub const MSCHAPV2: Self = Self(26);

    /// The methods that may be relayed to a RADIUS server, by name. Each derives a key.
    pub const RELAYABLE: [(&str, Self); 10] = [
        ("mschapv2", Self::MSCHAPV2),
        ("tls", Self::TLS),
        ("peap", Self(25)),
        ("ttls", Self(21)),
        ("fast", Self(43)),
        ("teap", Self(55)),
        ("pwd", Self(52)),
        ("sim", Self(18)),
        ("aka", Self(23)),
        ("aka-prime", Self(50)),
    ];

    /// Whether this is an authentication method, and not Identity, Notification or Nak.
    pub fn is_method(self) -> bool {
        !matches!(self, Self::IDENTITY | Self::NOTIFICATION | Self::NAK)
    }

    /// Whether the method authenticates an inner name that only the server sees, regardless of the
    /// EAP identity. A relay must assume this of every method except TLS and MSCHAPv2.
    pub fn has_inner_name(self) -> bool {
        !matches!(self, Self::MSCHAPV2 | Self::TLS)
    }

    /// Whether the method authenticates both ends, derives a key and resists dictionary attacks, so
    /// that it needs no other authentication of the server (RFC 5998 §4). These are TLS, SIM, TTLS,
    /// AKA, FAST, PAX, SAKE, AKA', GPSK, pwd and EKE.
    pub fn is_safe_alone(self) -> bool {
        matches!(self.0, 13 | 18 | 21 | 23 | 43 | 46 | 48 | 50..=53)
    }
}

/// A method that this crate implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Method {
    /// A password, by MSCHAPv2 (RFC 2759).
    Mschapv2,
    /// A certificate, by TLS 1.2 or 1.3 (RFC 5216, RFC 9190).
    Tls,
}

impl Method {
    /// The method's type on the wire.
    pub fn kind(self) -> EapType {
        match self {
            Self::Mschapv2 => EapType::MSCHAPV2,
            Self::Tls => EapType::TLS,
        }
    }
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Mschapv2 => "eap-mschapv2",
            Self::Tls => "eap-tls",
        })
    }
}

/// An EAP packet. The first field is the identifier; requests and responses add type and data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packet<'a> {
    /// From the server.
    Request(u8, EapType, &'a [u8]),
    /// From the peer, with the identifier of the request.
    Response(u8, EapType, &'a [u8]),
    /// The server accepts the peer.
    Success(u8),
    /// The server refuses the peer.
    Failure(u8),
}

impl<'a> Packet<'a> {
    /// Parses a packet. Bytes beyond its length are padding (RFC 3748 §4).
    ///
    /// # Errors
    /// If the packet is truncated or has an unknown code.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, EapError> {
        let truncated = || EapError::Malformed("the packet is truncated");
        let &[code, id, high, low] = bytes.first_chunk().ok_or_else(truncated)?;
        let len = usize::from(u16::from_be_bytes([high, low]));
        match (code, bytes.get(HEADER_LEN..len).ok_or_else(truncated)?) {
            (REQUEST, [kind, data @ ..]) => Ok(Self::Request(id, EapType(*kind), data)),
            (RESPONSE, [kind, data @ ..]) => Ok(Self::Response(id, EapType(*kind), data)),
            (SUCCESS, []) => Ok(Self::Success(id)),
            (FAILURE, []) => Ok(Self::Failure(id)),
            _ => Err(EapError::Malformed(
                "the code does not match the packet length",
            )),
        }
    }

    /// Encodes the packet, whose data must leave it shorter than 64 KiB.
    pub fn to_bytes(self) -> Vec<u8> {
        let (code, id, kind, data) = match self {
            Self::Request(id, kind, data) => (REQUEST, id, Some(kind.0), data),
            Self::Response(id, kind, data) => (RESPONSE, id, Some(kind.0), data),
            Self::Success(id) => (SUCCESS, id, None, &[][..]),
            Self::Failure(id) => (FAILURE, id, None, &[][..]),
        };
        let len = length_field(HEADER_LEN + kind.as_slice().len() + data.len());
        [&[code, id], &len[..], kind.as_slice(), data].concat()
    }
}

/// A length as 16 bits.
pub(crate) fn length_field(len: usize) -> [u8; 2] {
    u16::try_from(len).unwrap_or(u16::MAX).to_be_bytes()
}
