//! Payloads (RFC 7296 §3.2 to §3.16) as types.

use super::*;
use evergate_model::selector::TrafficSelector;
use serde::{Deserialize, Serialize};

/// One payload, parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// Security Association.
    Sa(Vec<Proposal>),
    /// Key Exchange.
    Ke(KeyExchange),
    /// Identification of the initiator.
    IdI(Identification),
    /// Identification of the responder.
    IdR(Identification),
    /// Certificate: encoding and data.
    Cert {
        /// Certificate encoding (RFC 7296 §3.6).
        encoding: u8,
        /// Certificate data.
        data: Vec<u8>,
    },
    /// Certificate request: encoding and CAs.
    CertReq {
        /// Certificate encoding (RFC 7296 §3.7).
        encoding: u8,
        /// Concatenated hashes of the CAs' keys.
        data: Vec<u8>,
    },
    /// Authentication data.
    Auth(Auth),
    /// Nonce, 16 to 256 bytes.
    Nonce(Vec<u8>),
    /// Notify.
    Notify(Notify),
    /// Delete.
    Delete(Delete),
    /// Vendor ID.
    Vendor(Vec<u8>),
    /// Traffic selectors of the initiator.
    TsI(Vec<TrafficSelector>),
    /// Traffic selectors of the responder.
    TsR(Vec<TrafficSelector>),
    /// Traffic selectors of either end, with security labels among them.
    LabeledTs(Box<LabeledSelectors>),
    /// Configuration.
    Cp(Configuration),
    /// An EAP message, opaque here.
    Eap(Vec<u8>),
    /// A payload of a type that we do not know, without the critical bit (with it, parsing fails).
    Unknown {
        /// The payload's type.
        kind: PayloadType,
        /// The payload's body.
        data: Vec<u8>,
    },
}

/// A TS payload that has security labels (RFC 9478 §2.1). It is a payload of its own, so that
/// nothing takes its address ranges and overlooks the labels that restrict them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabeledSelectors {
    /// TSi or TSr.
    pub kind: PayloadType,
    /// The address ranges.
    pub selectors: Vec<TrafficSelector>,
    /// The labels, which are opaque; at least one.
    pub labels: Vec<Vec<u8>>,
}

/// A proposal (RFC 7296 §3.3.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The proposal's number, from 1.
    pub number: u8,
    /// The protocol that it is for.
    pub protocol: Protocol,
    /// The sender's SPI: empty, 4 (AH, ESP) or 8 bytes (IKE rekey).
    pub spi: Vec<u8>,
    /// The transforms on offer.
    pub transforms: Vec<Transform>,
}

/// A transform (RFC 7296 §3.3.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transform {
    /// The transform type.
    pub kind: TransformType,
    /// The algorithm.
    pub id: u16,
    /// The Key Length attribute in bits, where present.
    pub key_bits: Option<u16>,
    /// Whether an unknown attribute was present, which makes the transform unacceptable.
    pub unknown_attribute: bool,
}

/// Key Exchange data (RFC 7296 §3.4).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyExchange {
    /// The key exchange method.
    pub group: u16,
    /// The public value.
    pub data: Vec<u8>,
}

/// Identification (RFC 7296 §3.5) as it is on the wire; `identity` gives it meaning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identification {
    /// The type of identity.
    pub kind: IdType,
    /// Three reserved bytes, kept because AUTH covers them.
    pub reserved: [u8; 3],
    /// The identity.
    pub data: Vec<u8>,
}

/// Authentication data (RFC 7296 §3.8).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    /// The method.
    pub method: AuthMethod,
    /// The data.
    pub data: Vec<u8>,
}

/// A notification (RFC 7296 §3.10).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notify {
    /// The protocol of the SA that it is about; `NONE` if it is about none.
    pub protocol: Protocol,
    /// The SPI of that SA: empty or 4 bytes (8 in IKE rekey).
    pub spi: Vec<u8>,
    /// The type.
    pub kind: NotifyType,
    /// Type-specific data.
    pub data: Vec<u8>,
}

/// A deletion (RFC 7296 §3.11).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delete {
    /// This IKE SA.
    Ike,
    /// Child SAs, by the sender's inbound SPIs.
    Child {
        /// AH or ESP.
        protocol: Protocol,
        /// The SPIs.
        spis: Vec<u32>,
    },
}

/// Configuration (RFC 7296 §3.15).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// Request, reply, set or ack.
    pub kind: CfgType,
    /// The attributes.
    pub attributes: Vec<CfgAttribute>,
}

/// A configuration attribute (RFC 7296 §3.15.1), its value not interpreted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CfgAttribute {
    /// The type.
    pub kind: CfgAttrType,
    /// The value; empty in requests that ask for any.
    pub value: Vec<u8>,
}

/// An error from parsing a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// A structure is shorter than its declared length.
    #[error("{what} at offset {offset} is truncated")]
    Truncated {
        /// The name of the structure.
        what: &'static str,
        /// Offset from the start of the message (or of the decrypted chain).
        offset: usize,
    },
    /// A field has an invalid value.
    #[error("{what} at offset {offset} is invalid")]
    Invalid {
        /// The name of the field.
        what: &'static str,
        /// Offset from the start of the message (or of the decrypted chain).
        offset: usize,
    },
    /// A list exceeds its limit.
    #[error("too many {what}")]
    TooMany {
        /// The name of the list's elements.
        what: &'static str,
    },
    /// An unknown payload has its critical bit set (RFC 7296 §2.5).
    #[error("payload type {0} is unknown and critical")]
    UnknownCritical(u8),
    /// The major version is not 2.
    #[error("major version {0} is not supported")]
    MajorVersion(u8),
}

/// A received message: header, cleartext payloads, and the protected part if any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    /// The header.
    pub header: Header,
    /// Payloads before the Encrypted payload, which is the last.
    pub payloads: Vec<Payload>,
    /// The Encrypted payload.
    pub protected: Option<Protected<'a>>,
}

impl Message<'_> {
    /// Whether it is a fragment of a message (RFC 7383 §2.5).
    pub fn is_fragment(&self) -> bool {
        self.protected.is_some_and(|p| p.fragment.is_some())
    }
}

/// An Encrypted payload (RFC 7296 §3.14), or a fragment of one (RFC 7383), not yet opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protected<'a> {
    /// Type of the first payload inside.
    pub first: PayloadType,
    /// The AEAD's associated data: the message up to the IV.
    pub associated: &'a [u8],
    /// IV, ciphertext and ICV.
    pub body: &'a [u8],
    /// Number and total of fragments, if this is a fragment.
    pub fragment: Option<(u16, u16)>,
}
