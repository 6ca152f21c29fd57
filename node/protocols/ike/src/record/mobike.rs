//! MOBIKE state (RFC 4555) of an established IKE SA.

use super::Path;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// Addresses of an IKE SA whose ends both support MOBIKE.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mobike {
    /// Whether we initiated the original IKE SA, and so choose the addresses (RFC 4555 §1.3).
    /// Unchanged by rekeys.
    pub initiator: bool,
    /// The additional addresses last announced by the peer.
    pub peer_addresses: Vec<IpAddr>,
    /// The additional addresses that we last announced; `None` if they must be announced again.
    pub announced: Option<Vec<IpAddr>>,
    /// The path that Child SAs keep using until the peer responds from its new address (RFC
    /// 4555 §3.7).
    pub children_path: Option<Path>,
    /// Whether an address update must be sent to the peer (RFC 4555 §3.5).
    pub pending_update: bool,
    /// NAT_DETECTION_DESTINATION_IP from the last update response: our address as the peer sees it
    /// (RFC 4555 §3.8).
    pub seen_as: Option<Vec<u8>>,
    /// The Message ID of the peer's newest request with address information. With a window, older
    /// ones may arrive later (RFC 4555 §3.5).
    pub newest: Option<u32>,
}

impl Mobike {
    /// Carries the state over to a new IKE SA, clearing the NAT hash, which depends on the SPIs,
    /// and the Message ID.
    pub(crate) fn with_new_spis(mut self) -> Self {
        self.seen_as = None;
        self.newest = None;
        self
    }
}

/// A pending MOBIKE request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MobikeRequest {
    /// The purpose of the request.
    pub purpose: MobikePurpose,
    /// Local and remote address at first transmission. The response applies only to this pair.
    pub sent: (SocketAddr, SocketAddr),
    /// COOKIE2, which the peer echoes if it receives the request.
    pub cookie: Option<Vec<u8>>,
    /// The additional addresses that the request announces.
    pub announced: Option<Vec<IpAddr>>,
}

/// The purpose of a MOBIKE request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MobikePurpose {
    /// Updates the SA's addresses (RFC 4555 §3.5).
    Update,
    /// Checks return routability of the peer's new address (RFC 4555 §3.7).
    Check,
    /// Announces our additional addresses (RFC 4555 §3.6).
    Announce,
    /// Detects changes in our NAT mapping (RFC 4555 §3.8).
    NatProbe,
}
