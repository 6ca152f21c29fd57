//! Where a connection's peers are redirected to (RFC 5685).

use crate::wire::GatewayIdentity;
use evergate_model::GatewayId;
use serde::{Deserialize, Serialize};

/// Where the new peers of a connection belong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedirectPolicy {
    /// On the gateway that they connect to.
    #[default]
    No,
    /// On whichever gateway of this cluster evens out the load.
    Load,
    /// On this gateway of this cluster, while it takes peers.
    Gateway(GatewayId),
    /// At this address or host name, whose state we do not know.
    Outside(GatewayIdentity),
}
