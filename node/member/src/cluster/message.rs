//! Lease messages between members and the leader.

use super::CoordinationError;
use evergate_model::{GatewayId, wire};
use evergate_ownership::{lease::RenewalRequest, placement::UplinkHealth};
use evergate_state::Owner;
use serde::{Deserialize, Serialize};

/// A member's request to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum LeaderRequest {
    /// Renew the member's leases, and note the state of its links.
    Leases(RenewalRequest, UplinkHealth),
    /// Move a gateway.
    Move {
        /// The gateway to move.
        gateway: GatewayId,
        /// The member that should get it.
        member: String,
    },
    /// Hand over all gateways of a stopping process.
    Leave(Owner),
}

/// Writes a message.
pub(super) fn encode<T: Serialize>(message: &T) -> Result<bytes::Bytes, CoordinationError> {
    Ok(wire::encode(message)?.into())
}

/// Reads a message.
pub(super) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, CoordinationError> {
    Ok(wire::decode(bytes)?)
}
