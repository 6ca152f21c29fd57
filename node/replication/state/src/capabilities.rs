//! Data plane capabilities of members. A Child SA may move to any member, so only features that all
//! support are negotiated.

use crate::{
    command::{Outcome, Refusal},
    state::State,
};
use serde::{Deserialize, Serialize};

/// Bit set of optional data plane features. Unknown bits from other program versions are preserved,
/// so that all members have equal state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberCapabilities(u32);

impl MemberCapabilities {
    /// No capabilities.
    pub const NONE: Self = Self(0);
    /// Ciphers whose IV is not on the wire (RFC 8750).
    pub const IMPLICIT_IV: Self = Self(1 << 0);
    /// Transport mode (RFC 4303 §3.1.1).
    pub const TRANSPORT_MODE: Self = Self(1 << 1);
    /// IKE and ESP in TCP (RFC 9329).
    pub const TCP: Self = Self(1 << 2);
    /// Firewall marks of single Child SAs.
    pub const MARKS: Self = Self(1 << 3);
    /// Crypto offload to network cards.
    pub const OFFLOAD: Self = Self(1 << 4);
    /// Wrapped ESP (RFC 5840).
    pub const WESP: Self = Self(1 << 9);
    /// IP-TFS (RFC 9347).
    pub const IPTFS: Self = Self(1 << 7);
    /// Relaying ESP and protected packets to other members, which shared gateways need.
    pub const RELAY: Self = Self(1 << 10);
    /// Aliases for the networks of peers.
    pub const ALIASES: Self = Self(1 << 11);
    /// All capabilities known to this version.
    pub const KNOWN: Self = Self(
        Self::IMPLICIT_IV.0
            | Self::TRANSPORT_MODE.0
            | Self::WESP.0
            | Self::IPTFS.0
            | Self::TCP.0
            | Self::MARKS.0
            | Self::RELAY.0
            | Self::ALIASES.0
            | Self::OFFLOAD.0,
    );
    /// The default for a member that has not reported its capabilities.
    pub const ALL: Self = Self(u32::MAX);

    /// Whether all the given capabilities are present.
    pub fn has(self, these: Self) -> bool {
        self.0 & these.0 == these.0
    }

    /// The intersection of two sets.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// This set without the given capabilities.
    #[must_use]
    pub fn without(self, these: Self) -> Self {
        Self(self.0 & !these.0)
    }
}

impl FromIterator<Self> for MemberCapabilities {
    fn from_iter<I: IntoIterator<Item = Self>>(these: I) -> Self {
        Self(these.into_iter().fold(0, |all, one| all | one.0))
    }
}

impl State {
    /// The capabilities common to all members.
    pub fn capabilities(&self) -> MemberCapabilities {
        let all = self.body.members.values().map(|m| m.capabilities);
        all.fold(MemberCapabilities::ALL, MemberCapabilities::and)
    }

    pub(crate) fn describe(
        &mut self,
        name: &str,
        incarnation: u128,
        capabilities: MemberCapabilities,
    ) -> Result<Outcome, Refusal> {
        self.current(name, incarnation)?.capabilities = capabilities;
        Ok(Outcome::Applied)
    }
}
