//! The record of an IKE SA: everything another member needs to take it over.
//!
//! A record is plain data. Only steps ([`crate::sa`]) change it, and a change takes effect only
//! once committed. State that a successor does not need (retransmission counts, when the peer was
//! last heard, the number of sealed messages) lives in the SA's runtime state instead.

mod basis;
mod child;
mod datagrams;
mod deadline;
mod dns;
mod eap;
mod established;
mod half_open_step;
mod login;
mod mobike;
mod outbound;
mod path;
mod phase;
mod proof;
mod qcd;
mod reauth;
mod redirect;
mod request;
mod resumption;
mod setup;
mod window;

pub use crate::fingerprint::Fingerprint;
pub use basis::Basis;
pub use child::{ChildRecord, ChildState, GIVES_WAY, ReplayEdge};
pub use datagrams::Datagrams;
pub(crate) use deadline::REPLACED_LINGER;
pub use deadline::{DELETE_TIMEOUT, Deadline};
pub use dns::DnsSettings;
pub use eap::{LoginProgress, LoginStage, OwnLogin, ProvenUser, Relayed};
pub use established::{CollidingRekey, Established, SyncAnswer, SyncRequest};
pub use half_open_step::{HalfOpenStep, Written};
pub use login::{Device, Entitlements, Login};
pub use mobike::{Mobike, MobikePurpose, MobikeRequest};
pub use outbound::{MAX_IN_FLIGHT, OutboundWindow, RequestScope};
pub use path::Path;
pub use phase::{AnyPhase, CloseReason, Phase, Tombstone};
pub(crate) use proof::{Evidence, ProvenCredential};
pub use proof::{Proof, UsedPpk};
pub use qcd::QcdState;
pub use reauth::ReauthState;
pub use redirect::{RedirectStage, RedirectState, RedirectSupport, RedirectTrail};
pub use request::{
    AgreedChild, AgreedIke, AgreedSa, ChildOffer, FollowUp, IkeOffer, PendingRequest, RequestKind,
};
pub use resumption::{AuthBasis, HeldTicket, Resumable, SavedSession, TicketState};
pub use setup::{
    AuthParams, AuthRounds, AuthSent, HalfOpen, InitSent, Intermediate, IntermediatePpk,
    Intermediates, Negotiated, Opening,
};
pub use window::{CachedResponse, InboundWindow};

use crate::identity::Identity;
use evergate_model::{GatewayId, SaId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Our role in the IKE SA, which determines the key directions and the I flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// We sent the SA's first message.
    Initiator,
    /// The peer sent the SA's first message.
    Responder,
}

/// The replicated state of an IKE SA and its Child SAs. There may be a hundred thousand records, so
/// rarely used fields are boxed.
///
/// `P` is the SA's phase. Steps of an established SA use [`Established`], so the type rules out any
/// other phase.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record<P = Phase> {
    /// The SA's ID, which is also our SPI.
    pub id: SaId,
    /// The virtual gateway that it belongs to.
    pub gateway: GatewayId,
    /// Incremented with every committed change.
    pub revision: u64,
    /// Our role.
    pub role: Role,
    /// The peer's SPI; zero while not known.
    pub remote_spi: u64,
    /// Name of the connection; guessed from the addresses until the peer has authenticated.
    pub connection: String,
    /// Addresses.
    pub path: Path,
    /// Whether both ends support fragmentation (RFC 7383).
    pub fragmentation: bool,
    /// Creation time.
    pub created: UnixMillis,
    /// The peer's requests.
    pub inbound: InboundWindow,
    /// Our requests.
    pub outbound: OutboundWindow,
    /// The IKE SA that this one replaces, while reauthentication is in progress.
    pub succeeds: Option<Box<ReauthState>>,
    /// The SA's redirects (RFC 5685).
    pub redirect: RedirectState,
    /// The current phase.
    pub phase: P,
}

impl<P> Record<P> {
    /// Replaces the phase and returns the previous one.
    pub(crate) fn replace_phase<Q>(self, phase: Q) -> (Record<Q>, P) {
        let record = Record {
            id: self.id,
            gateway: self.gateway,
            revision: self.revision,
            role: self.role,
            remote_spi: self.remote_spi,
            connection: self.connection,
            path: self.path,
            fragmentation: self.fragmentation,
            created: self.created,
            inbound: self.inbound,
            outbound: self.outbound,
            succeeds: self.succeeds,
            redirect: self.redirect,
            phase,
        };
        (record, self.phase)
    }
}

impl<P: AnyPhase> Record<P> {
    /// The outer addresses of its Child SAs: those of the IKE SA, unless the peer's new address is
    /// still to be checked.
    pub fn children_path(&self) -> Path {
        let mobike = self.phase.established().and_then(|e| e.mobike.as_ref());
        mobike.and_then(|m| m.children_path).unwrap_or(self.path)
    }

    /// The Child SAs; none unless established.
    pub fn children(&self) -> &[ChildRecord] {
        self.phase.established().map_or(&[], |e| &e.children)
    }

    /// Virtual addresses assigned to us by the peer.
    pub fn our_vips(&self) -> &[IpAddr] {
        self.phase.established().map_or(&[], |e| &e.our_vips)
    }

    /// Inner addresses that its peer holds from our pools.
    pub fn peer_vips(&self) -> &[IpAddr] {
        self.phase.established().map_or(&[], |e| &e.peer_vips)
    }
}

impl Record {
    /// The identities of both ends, ours first, while the SA is established and nothing has
    /// replaced it. An SA that was redirected in IKE_AUTH is not counted among its peer's SAs.
    pub fn identities(&self) -> Option<(&Identity, &Identity)> {
        match &self.phase {
            _ if self.redirect.is_turned_away() => None,
            Phase::Established(e) if e.replaced_by.is_none() => Some((&e.local_id, &e.remote_id)),
            _ => None,
        }
    }

    /// Whether the SA is established, and no request, rekey, replacement or deletion is in
    /// progress.
    pub(crate) fn is_quiet(&self) -> bool {
        let Some(e) = self.identities().and(self.phase.established()) else {
            return false;
        };
        let is_settled = |c: &ChildRecord| {
            c.state == ChildState::Live && c.replaces.is_none() && c.deadline.is_none()
        };
        self.outbound.pending.is_empty()
            && self.succeeds.is_none()
            && (self.redirect.stage.is_none() || self.redirect.sent().is_some())
            && e.follow_ups.is_empty()
            && e.owed_deletes.is_empty()
            && e.collision.is_none()
            && e.successor.is_none()
            && e.sync_request.is_none()
            && e.deadline.is_none()
            && e.children.iter().all(is_settled)
    }

    /// The IKE SA that has replaced this one by a rekey.
    pub fn replaced_by(&self) -> Option<SaId> {
        match &self.phase {
            Phase::Established(e) => e.replaced_by,
            _ => None,
        }
    }

    /// Our inbound SPIs in pending Child SA requests. The peer may use one before its response
    /// arrives.
    pub fn offered_children(&self) -> impl Iterator<Item = u32> {
        let in_auth = match &self.phase {
            Phase::AuthSent(sent) => Some(sent.child.spi_in),
            _ => None,
        };
        in_auth
            .into_iter()
            .chain(self.outbound.tasks().filter_map(RequestKind::child_spi))
    }

    /// Possible replacement IKE SAs that the peer may already know: those we requested, and the
    /// peer's own that await a key exchange or the outcome of a rekey collision.
    pub fn pending_replacements(&self) -> impl Iterator<Item = SaId> {
        let rival = match &self.phase {
            Phase::Established(e) => e.collision.as_ref().map(|rival| rival.record.id),
            _ => None,
        };
        let asked = self.outbound.tasks().filter_map(RequestKind::ike_spi);
        let follow_ups = self
            .phase
            .established()
            .into_iter()
            .flat_map(|e| &e.follow_ups);
        let granted = follow_ups.filter_map(FollowUp::ike_spi);
        rival.into_iter().chain(asked).chain(granted)
    }
}
