//! Make-before-break reauthentication: a new IKE SA replaces one that is still in use.

use evergate_model::SaId;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The state that a new IKE SA inherits through reauthentication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReauthState {
    /// The IKE SA being replaced; the SA's own ID if it exists only for Child SAs that another IKE
    /// SA could not create.
    pub old: SaId,
    /// Configured names of the Child SAs to create before the old IKE SA is deleted.
    pub children: Vec<String>,
    /// Our current virtual addresses, which are requested again.
    pub addresses: Vec<IpAddr>,
}
