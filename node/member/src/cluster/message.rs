//! Lease messages between members and the leader.

use super::CoordinationError;
use evergate_model::GatewayId;
use evergate_ownership::{lease::RenewalRequest, placement::UplinkHealth};
use evergate_state::Owner;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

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
    postcard::to_stdvec(message)
        .map(Into::into)
        .map_err(CoordinationError::from)
}

/// Reads a message.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CoordinationError> {
    match postcard::take_from_bytes(bytes) {
        Ok((message, [])) => Ok(message),
        Ok(_) => Err(CoordinationError::TrailingBytes("message")),
        Err(e) => Err(e.into()),
    }
}
