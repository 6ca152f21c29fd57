//! The outcome of an exchange: an answer, or the reason why there is none.

use crate::packet::{Packet, PacketError};
use evergate_model::Secret;
use std::{io, net::IpAddr};

/// An authentic answer.
#[derive(Debug)]
pub struct Answer {
    /// The response.
    pub packet: Packet,
    /// The key that an EAP method has derived, if the response carries one.
    pub msk: Option<Secret>,
    /// The server.
    pub from: ServerAddress,
}

/// The source of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerAddress {
    /// The server, as it is configured.
    pub host: String,
    /// The server's address: a name may stand for several machines.
    pub address: IpAddr,
}

/// The reason why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// No answer arrived.
    #[error("the server is down, does not know this host as a client, or has another secret")]
    Silent,
    /// Only datagrams that had to be discarded arrived.
    #[error("the server's answers are discarded as {}", .0.label())]
    Discarded(Discard),
    /// The TLS connection could not be made, or has ended.
    #[error("the TLS connection has failed: {0}")]
    Connection(String),
    /// The server is not known to be down, and has kept a conversation waiting for too long.
    #[error("the server has not decided within conversation_timeout")]
    Undecided,
    /// The server is not configured in this client.
    #[error("the server is no longer configured")]
    UnknownServer,
    /// The attributes cannot be encoded as a packet.
    #[error("the request cannot be sent: {0}")]
    Request(PacketError),
    /// The host could not send.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The reason why a datagram was not taken as an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Discard {
    /// The datagram is not a RADIUS packet, or not a response to this type of request.
    Malformed,
    /// No request waits for the datagram: it is a duplicate, or the request was cancelled.
    Late,
    /// The datagram's source differs from the request's destination.
    Foreign,
    /// A checksum is wrong.
    Forged,
    /// The packet lacks a Message-Authenticator.
    Unsigned,
}

impl Discard {
    /// Every reason, in the order of declaration.
    pub const ALL: [Self; 5] = [
        Self::Malformed,
        Self::Late,
        Self::Foreign,
        Self::Forged,
        Self::Unsigned,
    ];

    /// The discard reason's name in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Late => "late",
            Self::Foreign => "foreign",
            Self::Forged => "forged",
            Self::Unsigned => "unsigned",
        }
    }
}

impl From<PacketError> for Discard {
    fn from(error: PacketError) -> Self {
        match error {
            PacketError::Forged => Self::Forged,
            PacketError::Unsigned => Self::Unsigned,
            PacketError::Malformed | PacketError::TooLong | PacketError::Code(_) => Self::Malformed,
        }
    }
}
