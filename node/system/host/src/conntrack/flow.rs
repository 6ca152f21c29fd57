//! An entry of connection tracking, reduced to what another host needs. Members send these types to
//! each other, so their encoding must not change.

use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The addresses and ports of a flow's packets in one direction.
///
/// The identifier of an ICMP echo counts as the port of the host that asks. Ports that a protocol
/// lacks are zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FlowTuple {
    /// The source address and port.
    pub source: (IpAddr, u16),
    /// The destination address and port.
    pub destination: (IpAddr, u16),
}

impl FlowTuple {
    /// The tuple of the answers, if nothing is translated.
    pub fn reversed(self) -> Self {
        Self {
            source: self.destination,
            destination: self.source,
        }
    }
}

/// What identifies a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FlowKey {
    /// The first packet, as it arrived.
    pub original: FlowTuple,
    /// The IP protocol number.
    pub protocol: u8,
    /// The conntrack zone.
    pub zone: u16,
}

/// What the kernel knows of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowState {
    /// The answers, as they arrive. They differ from the reversed original by the translation.
    pub reply: FlowTuple,
    /// The state of the protocol.
    pub protocol: ProtocolState,
    /// Whether there was an answer.
    pub is_answered: bool,
    /// Whether the kernel keeps the entry when its table is full.
    pub is_assured: bool,
    /// The conntrack mark.
    pub mark: u32,
    /// Seconds until the entry expires, if no packet comes.
    pub timeout: u32,
}

/// The state of a flow's protocol, in the kernel's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProtocolState {
    /// The protocol has no state, or a notification was about something else.
    Unknown,
    /// A value of `enum tcp_conntrack`. Sequence numbers and windows are not available.
    Tcp(u8),
    /// A value of `enum sctp_conntrack`, and the verification tags of both directions.
    Sctp(u8, [u32; 2]),
}

impl ProtocolState {
    /// TCP: a SYN was seen.
    pub const SYN_SENT: Self = Self::Tcp(1);
    /// TCP: the SYN was answered.
    pub const SYN_RECEIVED: Self = Self::Tcp(2);
    /// TCP: the handshake is complete.
    pub const ESTABLISHED: Self = Self::Tcp(3);

    /// Whether a TCP connection is over: in TIME_WAIT, or reset.
    pub fn is_closed(self) -> bool {
        matches!(self, Self::Tcp(7 | 8))
    }
}
