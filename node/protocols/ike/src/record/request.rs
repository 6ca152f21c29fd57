//! Our pending requests, with the state needed to process their responses.

use super::{Datagrams, MobikePurpose, MobikeRequest, QcdState, ReplayEdge};
use crate::crypto::{EspSuite, IkeSuite, KeyPair};
use evergate_model::{Mode, SaId, Secret, UnixMillis, alias::Aliases, selector::TrafficSelector};
use serde::{Deserialize, Serialize};

/// An unanswered request, as first sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRequest {
    /// The request's Message ID.
    pub id: u32,
    /// The whole message; a successor sends the same bytes.
    #[serde(with = "super::datagrams")]
    pub datagrams: Datagrams,
    /// The purpose of the request.
    pub task: RequestKind,
    /// The peer's SPIs of unknown Child SAs that it has deleted since. The response, possibly still
    /// in flight, may create one of them.
    pub deleted: Vec<u32>,
}

/// The purpose of a request, with the state needed to process the response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestKind {
    /// IKE_SA_INIT or IKE_AUTH: the phase has the rest.
    Connect,
    /// An empty INFORMATIONAL: a liveness check (DPD), or the probe after a takeover.
    Liveness,
    /// CREATE_CHILD_SA for a new Child SA, or one that replaces another.
    CreateChild(ChildOffer),
    /// CREATE_CHILD_SA for a new IKE SA that replaces this one.
    RekeyIke(IkeOffer),
    /// Asks for a resumption ticket (RFC 5723 §4.1).
    Ticket,
    /// IKE_FOLLOWUP_KE: continues a CREATE_CHILD_SA with an additional key exchange, using this key
    /// pair.
    FollowUp(Box<FollowUp>, KeyPair),
    /// Deletes Child SAs, named by our inbound SPIs.
    DeleteChildren(Vec<u32>),
    /// Deletes this IKE SA.
    DeleteIke,
    /// Gives the peer a new QCD token (RFC 6290 §4.3, §4.4).
    QcdToken,
    /// A MOBIKE exchange (RFC 4555).
    Mobike(MobikeRequest),
    /// Asks the peer to skip ESP sequence numbers (RFC 6311 §5.2), which had reached these edges.
    SyncReplayCounters(Vec<ReplayEdge>),
    /// Asks the original initiator to reauthenticate (RFC 4478 §2).
    AskToReauthenticate,
    /// Asks the original initiator to go to another gateway (RFC 5685 §5).
    Redirect,
}

/// Our offer for a Child SA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildOffer {
    /// Name in the configuration.
    pub name: String,
    /// Our inbound SPI.
    pub spi_in: u32,
    /// Our nonce; in IKE_AUTH that of IKE_SA_INIT.
    pub nonce: Vec<u8>,
    /// Our key pair, if a key exchange is offered.
    pub key: Option<KeyPair>,
    /// Offered local traffic selectors.
    pub local_ts: Vec<TrafficSelector>,
    /// Offered remote traffic selectors.
    pub remote_ts: Vec<TrafficSelector>,
    /// Whether transport mode was asked for.
    pub transport: bool,
    /// Whether IP-TFS was asked for.
    pub aggfrag: bool,
    /// Our inbound SPI of the Child SA that is to be replaced.
    pub replaces: Option<u32>,
}

/// Our offer for a new IKE SA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IkeOffer {
    /// The new SA's ID, which is also our SPI.
    pub id: SaId,
    /// Our nonce.
    pub nonce: Vec<u8>,
    /// Our key pair.
    pub key: KeyPair,
}

/// A CREATE_CHILD_SA with additional key exchanges outstanding (RFC 9370 §2.2.4).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowUp {
    /// The responder-chosen value that links the exchanges on the wire; empty at the initiator.
    pub link: Vec<u8>,
    /// The SA to create.
    pub goal: AgreedSa,
    /// The secrets of the completed key exchanges, in order; never empty.
    pub secrets: Vec<Secret>,
    /// The time when a responder discards it.
    pub expires_at: UnixMillis,
}

/// The SA negotiated by a CREATE_CHILD_SA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AgreedSa {
    /// A Child SA.
    Child(AgreedChild),
    /// An IKE SA that replaces the current one.
    Ike(AgreedIke),
}

/// A Child SA that both ends agreed on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgreedChild {
    /// Name in the configuration.
    pub name: String,
    /// The suite.
    pub suite: EspSuite,
    /// Our SPI.
    pub spi_in: u32,
    /// The peer's SPI.
    pub spi_out: u32,
    /// Tunnel or transport mode.
    pub mode: Mode,
    /// Local traffic selectors.
    pub local_ts: Vec<TrafficSelector>,
    /// Remote traffic selectors.
    pub remote_ts: Vec<TrafficSelector>,
    /// The translation of the peer's networks.
    #[serde(default)]
    pub aliases: Aliases,
    /// The nonce of the exchange's initiator.
    pub nonce_i: Vec<u8>,
    /// The nonce of its responder.
    pub nonce_r: Vec<u8>,
    /// Our inbound SPI of the Child SA that is to be replaced.
    pub replaces: Option<u32>,
    /// Whether it is one of several for the same traffic (RFC 9611).
    pub per_cpu: bool,
}

/// An IKE SA that both ends agreed on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgreedIke {
    /// The SA's ID, which is also our SPI.
    pub id: SaId,
    /// The peer's SPI.
    pub remote_spi: u64,
    /// The suite.
    pub suite: IkeSuite,
    /// The SA's tokens for quick crash detection.
    pub qcd: QcdState,
    /// The nonce of the exchange's initiator.
    pub nonce_i: Vec<u8>,
    /// The nonce of its responder.
    pub nonce_r: Vec<u8>,
}

impl FollowUp {
    /// The IKE SA being created, if any.
    pub(super) fn ike_spi(&self) -> Option<SaId> {
        match &self.goal {
            AgreedSa::Ike(goal) => Some(goal.id),
            AgreedSa::Child(_) => None,
        }
    }

    /// Our SPI of the Child SA being created, if any.
    pub fn child_spi(&self) -> Option<u32> {
        match &self.goal {
            AgreedSa::Child(goal) => Some(goal.spi_in),
            AgreedSa::Ike(_) => None,
        }
    }
}

impl RequestKind {
    /// Our SPI of the requested Child SA, if any.
    pub fn child_spi(&self) -> Option<u32> {
        match self {
            Self::CreateChild(offer) => Some(offer.spi_in),
            Self::FollowUp(follow_up, _) => follow_up.child_spi(),
            _ => None,
        }
    }

    /// The requested IKE SA, if any.
    pub(super) fn ike_spi(&self) -> Option<SaId> {
        match self {
            Self::RekeyIke(offer) => Some(offer.id),
            Self::FollowUp(follow_up, _) => follow_up.ike_spi(),
            _ => None,
        }
    }

    /// Whether the SA works as well without the response, as long as the peer is alive.
    pub(crate) fn is_probe(&self) -> bool {
        match self {
            Self::Liveness | Self::SyncReplayCounters(_) => true,
            Self::Mobike(asked) => asked.purpose == MobikePurpose::NatProbe,
            _ => false,
        }
    }

    /// Whether the response may confirm a Child SA that the peer has already created.
    pub fn makes_child(&self) -> bool {
        self.child_spi().is_some()
    }

    /// Whether the request rekeys the IKE SA.
    pub fn is_ike_rekey(&self) -> bool {
        match self {
            Self::RekeyIke(_) => true,
            Self::FollowUp(f, _) => matches!(f.goal, AgreedSa::Ike(_)),
            _ => false,
        }
    }

    /// Whether the request blocks an IKE rekey by the peer while pending (RFC 7296 §2.25.2).
    pub fn forbids_ike_rekey(&self) -> bool {
        match self {
            Self::CreateChild(_) | Self::DeleteChildren(_) | Self::DeleteIke => true,
            Self::FollowUp(f, _) => matches!(f.goal, AgreedSa::Child(_)),
            Self::Connect
            | Self::Ticket
            | Self::Liveness
            | Self::SyncReplayCounters(_)
            | Self::QcdToken
            | Self::Mobike(_)
            | Self::RekeyIke(_)
            | Self::Redirect
            | Self::AskToReauthenticate => false,
        }
    }
}
