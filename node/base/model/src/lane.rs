//! Lanes: the interface and mark with which a packet enters the data plane.

use crate::Mark;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

/// Identifies a tunnel interface. It follows from the name, so all members agree on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InterfaceId(NonZeroU32);

impl InterfaceId {
    /// The bits that an ID uses.
    pub const MASK: u32 = 0x00ff_ffff;

    /// The ID of the interface with this name (FNV-1a). Records hold it, so it must never change.
    /// The configuration refuses two names with one ID.
    pub fn of(name: &str) -> Self {
        let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        let hash = name.bytes().fold(0x811c_9dc5, step);
        Self::from_bits(hash ^ hash >> 24).unwrap_or(Self(NonZeroU32::MIN))
    }

    /// The ID in the bits of [`Self::MASK`], unless they are all zero.
    pub fn from_bits(bits: u32) -> Option<Self> {
        NonZeroU32::new(bits & Self::MASK).map(Self)
    }

    /// The ID as a number.
    pub fn bits(self) -> u32 {
        self.0.get()
    }
}

/// The attributes that distinguish packets besides their headers. Each lane has outbound policies
/// of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lane {
    /// The tunnel interface that the packets were routed into; `None` for the data plane's own
    /// device.
    pub interface: Option<InterfaceId>,
    /// The `mark_out` that the packets match.
    pub mark: Mark,
}

impl Lane {
    /// The lane of the packets on an interface that match no mark.
    pub fn unmarked(interface: Option<InterfaceId>) -> Self {
        let mark = Mark::default();
        Self { interface, mark }
    }
}
