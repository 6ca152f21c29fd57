//! The phases of an IKE SA.

use super::{AuthSent, Established, HalfOpen, InitSent, Intermediate};
use crate::crypto::{IkeKeys, IkeSuite};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};

/// The phase of an IKE SA. Each variant holds only the state valid in that phase.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// We sent IKE_SA_INIT or IKE_SESSION_RESUME.
    InitSent(Box<InitSent>),
    /// We answered IKE_SA_INIT or IKE_SESSION_RESUME and wait for IKE_AUTH.
    HalfOpen(Box<HalfOpen>),
    /// We sent IKE_INTERMEDIATE.
    Intermediate(Box<Intermediate>),
    /// We sent IKE_AUTH.
    AuthSent(Box<AuthSent>),
    /// Both ends are authenticated.
    Established(Box<Established>),
    /// Closed, but kept so that its last response can be retransmitted.
    Closed(Box<Tombstone>),
}

impl Phase {
    /// The name of the child for which we are setting up this IKE SA, if we are.
    pub fn first_child(&self) -> Option<&str> {
        match self {
            Self::InitSent(sent) => Some(&sent.child),
            Self::Intermediate(sent) => Some(&sent.intent.child),
            Self::AuthSent(sent) => Some(&sent.child.name),
            Self::HalfOpen(_) | Self::Established(_) | Self::Closed(_) => None,
        }
    }
}

/// The reason why an IKE SA ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloseReason {
    /// The peer deleted the SA.
    DeletedByPeer,
    /// We deleted the SA.
    DeletedByUs,
    /// The peer did not answer.
    PeerSilent,
    /// The peer proved that it no longer has the SA (RFC 6290).
    PeerLostState,
    /// A rekey replaced the SA.
    Rekeyed,
    /// The peer authenticated again and no longer needs this SA.
    Displaced,
    /// We reauthenticated, and the new IKE SA replaced it.
    Reauthenticated,
    /// The client left for another gateway (RFC 5685).
    Redirected,
    /// The IKE SA's lifetime ended.
    Expired,
    /// The setup failed.
    SetupFailed,
    /// The policy no longer admits the SA.
    Withdrawn,
    /// The IKE SA was left without a Child SA.
    Childless,
    /// Another device of the user has taken the SA's place (`max_devices`). Since format 2.
    Evicted,
}

impl CloseReason {
    /// Whether neither end meant to close the SA, so that its session may be resumed.
    pub fn is_interruption(self) -> bool {
        matches!(self, Self::PeerSilent | Self::PeerLostState)
    }
}

/// A tombstone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// Suite and keys, kept to verify retransmitted requests before answering them.
    pub protection: Option<(IkeSuite, IkeKeys)>,
    /// The reason why the SA ended.
    pub reason: CloseReason,
    /// The time when the tombstone is discarded.
    pub expires_at: UnixMillis,
}

impl From<Box<Established>> for Phase {
    fn from(established: Box<Established>) -> Self {
        Self::Established(established)
    }
}

/// The phase of an SA, known at run time ([`Phase`]) or at compile time ([`Established`]).
pub trait AnyPhase {
    /// The established state, if the SA is established.
    fn established(&self) -> Option<&Established>;

    /// Mutable access to the established state.
    fn established_mut(&mut self) -> Option<&mut Established>;

    /// Suite and keys, once there are any.
    fn protection(&self) -> Option<(IkeSuite, &IkeKeys)>;
}

impl AnyPhase for Phase {
    fn established(&self) -> Option<&Established> {
        match self {
            Self::Established(e) => Some(e),
            _ => None,
        }
    }

    fn established_mut(&mut self) -> Option<&mut Established> {
        match self {
            Self::Established(e) => Some(e),
            _ => None,
        }
    }

    fn protection(&self) -> Option<(IkeSuite, &IkeKeys)> {
        match self {
            Self::InitSent(_) => None,
            Self::HalfOpen(h) => Some((h.negotiated.suite, &h.negotiated.keys)),
            Self::Intermediate(i) => Some((i.negotiated.suite, &i.negotiated.keys)),
            Self::AuthSent(a) => Some((a.negotiated.suite, &a.negotiated.keys)),
            Self::Established(e) => e.protection(),
            Self::Closed(c) => c.protection.as_ref().map(|(s, k)| (*s, k)),
        }
    }
}

impl AnyPhase for Box<Established> {
    fn established(&self) -> Option<&Established> {
        Some(self)
    }

    fn established_mut(&mut self) -> Option<&mut Established> {
        Some(self)
    }

    fn protection(&self) -> Option<(IkeSuite, &IkeKeys)> {
        Some((self.suite, &self.keys))
    }
}
