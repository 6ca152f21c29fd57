//! Packets (RFC 2865 §3), and the two checksums that authenticate them.

use crate::attribute::{Attribute, Attributes, split};
use evergate_model::Secret;
use hmac::{Hmac, KeyInit, Mac};
use md5::{Digest, Md5};
use subtle::ConstantTimeEq;

evergate_catalog::limits! {
    /// Length of a RADIUS packet, in bytes. RFC 2865 §3.
    pub(crate) const MAX_PACKET: usize = 4096;
}

/// The length of the header, in bytes.
pub(crate) const HEADER: usize = 20;

/// The placeholder for a checksum while it is computed.
const ZEROS: [u8; 16] = [0; 16];

/// The type of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// RFC 2865 §4.1.
    AccessRequest = 1,
    /// RFC 2865 §4.2.
    AccessAccept = 2,
    /// RFC 2865 §4.3.
    AccessReject = 3,
    /// RFC 2866 §4.1.
    AccountingRequest = 4,
    /// RFC 2866 §4.2.
    AccountingResponse = 5,
    /// RFC 2865 §4.4.
    AccessChallenge = 11,
    /// RFC 5997 §3.
    StatusServer = 12,
    /// RFC 5176 §2.1.
    DisconnectRequest = 40,
    /// RFC 5176 §2.1.
    DisconnectAck = 41,
    /// RFC 5176 §2.1.
    DisconnectNak = 42,
    /// RFC 5176 §2.2.
    CoaRequest = 43,
    /// RFC 5176 §2.2.
    CoaAck = 44,
    /// RFC 5176 §2.2.
    CoaNak = 45,
}

impl Code {
    pub(crate) const ALL: [Self; 13] = [
        Self::AccessRequest,
        Self::AccessAccept,
        Self::AccessReject,
        Self::AccountingRequest,
        Self::AccountingResponse,
        Self::AccessChallenge,
        Self::StatusServer,
        Self::DisconnectRequest,
        Self::DisconnectAck,
        Self::DisconnectNak,
        Self::CoaRequest,
        Self::CoaAck,
        Self::CoaNak,
    ];

    /// Whether this is a response to such a request.
    fn answers(self, request: Self) -> bool {
        match self {
            Self::AccessAccept | Self::AccessReject | Self::AccessChallenge => {
                matches!(request, Self::AccessRequest | Self::StatusServer)
            }
            Self::AccountingResponse => {
                matches!(request, Self::AccountingRequest | Self::StatusServer)
            }
            Self::DisconnectAck | Self::DisconnectNak => request == Self::DisconnectRequest,
            Self::CoaAck | Self::CoaNak => request == Self::CoaRequest,
            _ => false,
        }
    }
}

/// Error from decoding, encoding or authenticating a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PacketError {
    /// The packet is truncated, or the lengths of its attributes do not add up.
    #[error("the packet's lengths do not add up")]
    Malformed,
    /// The packet is longer than RFC 2865 §3 allows.
    #[error("the packet is longer than {MAX_PACKET} bytes")]
    TooLong,
    /// The packet's code is unknown or unexpected.
    #[error("code {0} is not expected")]
    Code(u8),
    /// A checksum is wrong.
    #[error("the packet was not made with the shared secret")]
    Forged,
    /// The packet lacks a required Message-Authenticator.
    #[error("the packet has no Message-Authenticator")]
    Unsigned,
}

/// A packet. It always fits into a datagram, and is written exactly as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    code: Code,
    id: u8,
    authenticator: [u8; 16],
    attributes: Attributes,
}

impl Packet {
    /// Reads a datagram. Bytes beyond the packet's length are padding.
    ///
    /// # Errors
    /// If the packet is malformed, too long, or has an unknown code.
    pub fn parse(datagram: &[u8]) -> Result<Self, PacketError> {
        let header = datagram.first_chunk::<HEADER>();
        let &[code, id, high, low, authenticator @ ..] = header.ok_or(PacketError::Malformed)?;
        let length = usize::from(u16::from_be_bytes([high, low]));
        if length > MAX_PACKET {
            return Err(PacketError::TooLong);
        }
        let attributes = datagram.get(HEADER..length).and_then(split);
        let attributes = attributes.ok_or(PacketError::Malformed)?.into_iter();
        let attributes = attributes.map(|(kind, value)| (Attribute(kind), value.to_vec()));
        let known = Code::ALL.into_iter().find(|known| *known as u8 == code);
        Ok(Self {
            code: known.ok_or(PacketError::Code(code))?,
            id,
            authenticator,
            attributes: Attributes(attributes.collect()),
        })
    }

    /// Makes a request. Its first attribute is a Message-Authenticator, so that nothing can be put
    /// before it to find an MD5 collision (CVE-2024-3596). An Accounting-Request must have none
    /// (RFC 3579 §3.3), and some proxies discard one that has.
    ///
    /// # Errors
    /// [`PacketError::TooLong`].
    ///
    /// # Panics
    /// If the system has no source of randomness.
    pub fn request(
        code: Code,
        id: u8,
        attributes: &Attributes,
        secret: &Secret,
    ) -> Result<Self, PacketError> {
        if code == Code::AccountingRequest {
            // RFC 2866 §3.
            return Ok(Self::new(code, id, ZEROS, attributes.clone())?.sealed(secret));
        }
        if !matches!(code, Code::AccessRequest | Code::StatusServer) {
            // RFC 5176 §2.3.
            return Ok(Self::signed(code, id, ZEROS, attributes, secret)?.sealed(secret));
        }
        let mut random = ZEROS;
        aws_lc_rs::rand::fill(&mut random).expect("the system has a source of randomness");
        Self::signed(code, id, random, attributes, secret)
    }

    /// Makes the response to this request, likewise with a Message-Authenticator.
    ///
    /// # Errors
    /// [`PacketError::TooLong`].
    pub fn respond(
        &self,
        code: Code,
        attributes: &Attributes,
        secret: &Secret,
    ) -> Result<Self, PacketError> {
        Ok(Self::signed(code, self.id, self.authenticator, attributes, secret)?.sealed(secret))
    }

    /// The packet's type.
    pub fn code(&self) -> Code {
        self.code
    }

    /// The number that pairs a response with its request.
    pub fn id(&self) -> u8 {
        self.id
    }

    /// The Request or Response Authenticator.
    pub fn authenticator(&self) -> &[u8; 16] {
        &self.authenticator
    }

    /// The packet's attributes.
    pub fn attributes(&self) -> &Attributes {
        &self.attributes
    }

    /// The datagram.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode(&self.authenticator, None)
    }

    /// Checks a request whose authenticator is a checksum: all but Access-Request and
    /// Status-Server. A Message-Authenticator is optional in those (RFC 5176 §3.4).
    ///
    /// # Errors
    /// [`PacketError::Forged`].
    pub fn verify_request(&self, secret: &Secret) -> Result<(), PacketError> {
        self.verify_authenticator(&ZEROS, secret)?;
        self.verify_signature(&ZEROS, secret)
    }

    /// Checks that this is a response to the request, from a sender that has the shared secret.
    ///
    /// # Errors
    /// If the response is of the wrong type, forged, or lacks a Message-Authenticator that it
    /// needs.
    pub fn verify_response(&self, request: &Self, secret: &Secret) -> Result<(), PacketError> {
        if !self.code.answers(request.code) {
            return Err(PacketError::Code(self.code as u8));
        }
        self.verify_authenticator(&request.authenticator, secret)?;
        let has = |attribute| self.attributes.first(attribute).is_some();
        let needs_signature = match self.code {
            // No RFC defines it for accounting, and servers compute it in different ways.
            Code::AccountingResponse => return Ok(()),
            // An Access-Reject grants nothing, and older servers do not sign one that carries no
            // EAP.
            Code::AccessReject => has(Attribute::EAP_MESSAGE),
            _ => request.code == Code::AccessRequest,
        };
        if needs_signature && !has(Attribute::MESSAGE_AUTHENTICATOR) {
            return Err(PacketError::Unsigned);
        }
        self.verify_signature(&request.authenticator, secret)
    }

    fn new(
        code: Code,
        id: u8,
        authenticator: [u8; 16],
        attributes: Attributes,
    ) -> Result<Self, PacketError> {
        let packet = Self {
            code,
            id,
            authenticator,
            attributes,
        };
        match packet.length() > MAX_PACKET {
            true => Err(PacketError::TooLong),
            false => Ok(packet),
        }
    }

    /// A packet whose Message-Authenticator is computed over this authenticator.
    fn signed(
        code: Code,
        id: u8,
        authenticator: [u8; 16],
        attributes: &Attributes,
        secret: &Secret,
    ) -> Result<Self, PacketError> {
        let mut all = vec![(Attribute::MESSAGE_AUTHENTICATOR, ZEROS.to_vec())];
        all.extend_from_slice(&attributes.0);
        let mut packet = Self::new(code, id, authenticator, Attributes(all))?;
        packet.attributes.0[0].1 = packet.signature(&authenticator, secret).to_vec();
        Ok(packet)
    }

    /// Replaces the authenticator by the checksum over it and all else.
    fn sealed(mut self, secret: &Secret) -> Self {
        self.authenticator = self.checksum(&self.authenticator, secret);
        self
    }

    fn verify_authenticator(&self, over: &[u8; 16], secret: &Secret) -> Result<(), PacketError> {
        same(&self.authenticator, &self.checksum(over, secret))
    }

    fn verify_signature(&self, over: &[u8; 16], secret: &Secret) -> Result<(), PacketError> {
        let mut given = self.attributes.all(Attribute::MESSAGE_AUTHENTICATOR);
        match (given.next(), given.next()) {
            (None, _) => Ok(()),
            (Some(given), None) if given.len() == ZEROS.len() => {
                same(given, &self.signature(over, secret))
            }
            _ => Err(PacketError::Forged),
        }
    }

    fn checksum(&self, authenticator: &[u8; 16], secret: &Secret) -> [u8; 16] {
        md5(&[&self.encode(authenticator, None), secret.expose()])
    }

    /// The value of the Message-Authenticator (RFC 3579 §3.2).
    fn signature(&self, authenticator: &[u8; 16], secret: &Secret) -> [u8; 16] {
        let mac = Hmac::<Md5>::new_from_slice(secret.expose());
        let mut mac = mac.expect("HMAC takes a key of any length");
        mac.update(&self.encode(authenticator, Some(Attribute::MESSAGE_AUTHENTICATOR)));
        mac.finalize().into_bytes().into()
    }

    fn length(&self) -> usize {
        let attributes = self.attributes.iter().map(|(_, value)| 2 + value.len());
        HEADER + attributes.sum::<usize>()
    }

    /// Writes the packet with another authenticator, and with zeros in the `blank` attribute.
    #[expect(clippy::cast_possible_truncation, reason = "lengths are checked")]
    fn encode(&self, authenticator: &[u8; 16], blank: Option<Attribute>) -> Vec<u8> {
        let length = self.length();
        let mut bytes = Vec::with_capacity(length);
        bytes.extend([self.code as u8, self.id]);
        bytes.extend((length as u16).to_be_bytes());
        bytes.extend(authenticator);
        for (kind, value) in self.attributes.iter() {
            bytes.extend([kind.0, (2 + value.len()) as u8]);
            match Some(kind) == blank {
                true => bytes.resize(bytes.len() + value.len(), 0),
                false => bytes.extend(value),
            }
        }
        bytes
    }
}

fn same(given: &[u8], expected: &[u8]) -> Result<(), PacketError> {
    let is_same = bool::from(given.ct_eq(expected));
    is_same.ok_or(PacketError::Forged)
}

/// MD5 of the concatenation.
pub(crate) fn md5(parts: &[&[u8]]) -> [u8; 16] {
    let mut hash = Md5::new();
    for part in parts {
        hash.update(part);
    }
    hash.finalize().into()
}
