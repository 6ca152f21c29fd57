//! Child SAs: pairs of ESP SAs.

use super::Deadline;
use crate::crypto::EspSuite;
use evergate_model::{
    InterfaceId, Mode, PerCpu, Secret, ShortList, UnixMillis, alias::Aliases,
    selector::TrafficSelector,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Time for which a Child SA that the peer has requested leaves sending to an older one for the
/// same traffic. Until the peer uses the new SA or deletes the old one, the peer may not have
/// installed the new SA (make before break). A peer that missed our response retransmits within
/// four seconds.
pub const GIVES_WAY: Duration = Duration::from_secs(5);

/// A Child SA: a pair of ESP SAs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildRecord {
    /// Name in the configuration.
    pub name: String,
    /// Our (inbound) SPI, unique in the cluster.
    pub spi_in: u32,
    /// The peer's (outbound) SPI.
    pub spi_out: u32,
    /// The suite.
    pub suite: EspSuite,
    /// Key and salt for packets to us.
    pub key_in: Secret,
    /// Key and salt for packets to the peer.
    pub key_out: Secret,
    /// Tunnel or transport mode.
    pub mode: Mode,
    /// The Child SA's tunnel interface. Stored here because the selectors may cover all addresses,
    /// and must not be routed into the tunnel after the child is removed from the policy.
    pub interface: Option<InterfaceId>,
    /// Local traffic selectors.
    pub local_ts: ShortList<TrafficSelector>,
    /// Remote traffic selectors, with the [aliases](Self::aliases) in place of the real networks.
    pub remote_ts: ShortList<TrafficSelector>,
    /// The translation of the peer's networks under which the selectors were negotiated.
    #[serde(default)]
    pub aliases: Aliases,
    /// Creation time.
    pub created: UnixMillis,
    /// Rekey time, if any.
    pub rekey_at: Option<UnixMillis>,
    /// The end of its lifetime, if any.
    pub expires_at: Option<UnixMillis>,
    /// The Child SA's deadline, if one was set. See [`Self::end`].
    pub deadline: Option<Deadline>,
    /// Whether we initiated the exchange that made it.
    pub initiated: bool,
    /// The lower of its two nonces (RFC 7296 §2.8.1). Set only if a rekey created it, since only
    /// rekeys can collide.
    pub lowest_nonce: Vec<u8>,
    /// Our inbound SPI of the Child SA that this one replaces, while the old SA exists.
    pub replaces: Option<u32>,
    /// The Child SA's place among per-CPU Child SAs, if both ends agreed on those.
    pub per_cpu: Option<PerCpu>,
    /// The lifecycle state.
    pub state: ChildState,
}

impl ChildRecord {
    /// The CPU that sends on it, unless it is an ordinary or a fallback SA.
    pub fn cpu(&self) -> Option<u16> {
        self.per_cpu?.cpu
    }
}

/// The lifecycle state of a Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChildState {
    /// Created by the peer's rekey. Receives, but does not send until the peer deletes the old SA
    /// (RFC 7296 §2.8), or for [`GIVES_WAY`].
    Standby,
    /// Sends and receives.
    Live,
    /// Replaced by a rekey: receives, no longer sends, and will be deleted.
    Replaced,
}

/// The right edge of a Child SA's anti-replay window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayEdge {
    /// Our inbound SPI.
    pub spi_in: u32,
    /// A sequence number that the peer has used or skipped.
    pub number: u64,
}
