//! The redirect state of an IKE SA (RFC 5685).

use crate::wire::GatewayIdentity;
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The redirects of an IKE SA. A rekey keeps them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedirectState {
    /// The redirect support that the original initiator announced.
    pub support: RedirectSupport,
    /// The latest redirect away from this SA.
    pub stage: Option<Box<RedirectStage>>,
    /// As client: the redirects that led here.
    pub trail: Option<Box<RedirectTrail>>,
}

/// The redirect support that a client announces in its first message (RFC 5685 §3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RedirectSupport {
    /// No announcement, so the client must not be redirected.
    #[default]
    None,
    /// REDIRECT_SUPPORTED.
    Announced,
    /// REDIRECTED_FROM, which implies support.
    Redirected,
}

/// The progress of a redirect away from an authenticated SA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedirectStage {
    /// As gateway: we redirected the peer in IKE_AUTH, so the SA only awaits its deletion.
    TurnedAway,
    /// As gateway: we asked the peer to leave. The peer is served until it leaves.
    Sent {
        /// The other gateway.
        to: GatewayIdentity,
        /// The time of our request or, once the peer has answered, of its answer.
        at: UnixMillis,
    },
    /// As client: we acknowledged a redirect, and have yet to start the new IKE SA.
    Received(GatewayIdentity),
    /// As client: the SA's successor is at the other gateway.
    Following,
}

/// The redirects that a client has followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedirectTrail {
    /// The configured gateway, whose credentials still apply (RFC 5685 §3).
    pub origin: IpAddr,
    /// The gateway that sent the last redirect.
    pub from: IpAddr,
    /// The times of the recent redirects, to detect loops (RFC 5685 §7).
    pub times: Vec<UnixMillis>,
}

impl RedirectState {
    /// Whether we redirected the peer in IKE_AUTH.
    pub fn is_turned_away(&self) -> bool {
        self.stage.as_deref() == Some(&RedirectStage::TurnedAway)
    }

    /// Whether the SA's successor is at another gateway.
    pub(crate) fn is_following(&self) -> bool {
        self.stage.as_deref() == Some(&RedirectStage::Following)
    }

    /// Returns the target and time of our last redirect of the established peer.
    pub fn sent(&self) -> Option<(&GatewayIdentity, UnixMillis)> {
        match self.stage.as_deref()? {
            RedirectStage::Sent { to, at } => Some((to, *at)),
            _ => None,
        }
    }
}

impl From<RedirectSupport> for RedirectState {
    fn from(support: RedirectSupport) -> Self {
        Self {
            support,
            ..Self::default()
        }
    }
}
