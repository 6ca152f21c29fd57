//! The delivery of alerts to people.

use evergate_model::Secret;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The webhook to which the cluster posts its alerts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertPolicy {
    /// An HTTPS URL in ASCII. Its path is often the receiver's only credential.
    pub webhook: Option<Secret>,
    /// The CAs that are trusted for TLS, in DER. If there are none, the host's are.
    pub authorities: Vec<Vec<u8>>,
    /// The longest time without a message. Zero: only changes are posted.
    pub heartbeat: Duration,
}

impl AlertPolicy {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
