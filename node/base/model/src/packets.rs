//! Packet handling options of a Child SA.

use crate::IptfsSettings;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// A Child SA's encapsulation mode (RFC 4303 §3.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Whole packets, including their own IP header.
    Tunnel,
    /// Packets without their IP header. Each side's selectors hold one address: that endpoint's, as
    /// we see it.
    Transport(OriginalAddresses),
    /// A tunnel whose ESP packets carry any number of whole packets, and parts of them (RFC 9347).
    Iptfs(IptfsSettings),
}

impl Mode {
    /// Whether this is transport mode. The other modes are tunnels.
    pub const fn is_transport(&self) -> bool {
        matches!(self, Self::Transport(_))
    }

    /// Whether it is IP-TFS.
    pub const fn is_iptfs(&self) -> bool {
        matches!(self, Self::Iptfs(_))
    }

    /// The mode's name in the configuration.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Tunnel => "tunnel",
            Self::Transport(_) => "transport",
            Self::Iptfs(_) => "iptfs",
        }
    }
}

/// Both endpoint addresses as the peer sees them, which differ from ours behind a NAT (RFC
/// 7296 §2.23.1). The peer computes checksums with these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalAddresses {
    /// Our address.
    pub local: IpAddr,
    /// The peer's own address.
    pub remote: IpAddr,
}

/// Fields copied between a tunnel's inner and outer headers (RFC 4301 §5.1.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderPolicy {
    /// Copy the inner DSCP to the outer header, which otherwise gets zero (RFC 2983 §3).
    pub dscp_out: bool,
    /// Copy the outer DSCP to the inner header (RFC 2983 §4.2).
    pub dscp_in: bool,
    /// Propagate ECN in both directions (RFC 6040 §4). Otherwise the outer header is not
    /// ECN-capable, and congestion marks on it are ignored.
    pub ecn: bool,
    /// Copy DF to the outer header; an oversized packet is fragmented before encryption or its
    /// sender is notified. Otherwise outer packets may be fragmented in transit (RFC 4301 §8.1).
    pub df: bool,
}

impl Default for HeaderPolicy {
    fn default() -> Self {
        Self {
            dscp_out: true,
            dscp_in: false,
            ecn: true,
            df: true,
        }
    }
}

/// A firewall mark, as value and mask. An empty mask means no mark.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Mark {
    /// The value; zero outside the mask.
    pub value: u32,
    /// The significant bits.
    pub mask: u32,
}

impl Mark {
    /// Whether the mask is empty.
    pub const fn is_none(self) -> bool {
        self.mask == 0
    }
}

/// The marks of a Child SA's packets, as in swanctl.conf.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Marks {
    /// `mark_in`: required on packets from the peer as they leave the tunnel.
    pub mark_in: Mark,
    /// `mark_out`: required on packets to enter the tunnel.
    pub mark_out: Mark,
    /// `set_mark_in`: set on packets from the peer on decryption.
    pub set_mark_in: Mark,
    /// `set_mark_out`: set on packets on encryption.
    pub set_mark_out: Mark,
}

impl Marks {
    /// Whether there are none.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// Whether the network card is to encrypt and decrypt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum HwOffload {
    /// No offload.
    #[default]
    No,
    /// Offload if supported.
    Auto,
    /// Offload is required; the Child SA fails without it.
    Crypto,
}

/// A Child SA's place among several that carry the same traffic, one for each CPU (RFC 9611).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PerCpu {
    /// A random number that the SAs share, and that outlasts their rekeys.
    pub group: u64,
    /// The CPU that sends on this SA, counted from zero; in user space, the worker. `None` for the
    /// fallback SA, which serves CPUs without one. Each end has its own numbers.
    pub cpu: Option<u16>,
}
