//! Quick crash detection (RFC 6290).

use evergate_model::Secret;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The tokens of an IKE SA.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QcdState {
    /// The token with which the peer can prove that it has lost this SA.
    pub peer_token: Option<Secret>,
    /// Our address in the token that we last gave the peer for this SA.
    pub issued_for: Option<IpAddr>,
    /// Whether a new token of ours is worth an exchange of its own. Unchanged by rekeys.
    pub renews: bool,
}

impl QcdState {
    /// Whether to send the peer a token, now that our address is `local` (§4.3, §4.4).
    pub(crate) fn is_token_due(&self, local: IpAddr) -> bool {
        self.renews && self.issued_for != Some(local)
    }
}
