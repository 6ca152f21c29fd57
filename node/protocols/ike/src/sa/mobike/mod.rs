//! MOBIKE (RFC 4555): changes the outer addresses of an IKE SA while it and its Child SAs stay up.
//!
//! The *initiator* here is the initiator of the original IKE SA, regardless of rekeys; it chooses
//! the addresses. The record ([`Mobike`]) tracks what the peer has been sent, so a successor can
//! derive the outstanding updates. Retransmitted requests, and those overtaken by a newer one
//! within the window, are answered but not applied, so a late message cannot restore an old
//! address.

mod notifies;
mod rebinding;
mod request;
mod response;
mod roam;

pub(super) use notifies::harmless;
#[cfg(test)]
pub(super) use notifies::unexpected_nat;
pub(super) use response::watches_nat;
pub(super) use roam::{Roaming, UNANSWERED};

use super::{
    Effect,
    context::{EstablishedContext, StepContext, find_notify, header, notify},
    nat,
    runtime::SaRuntime,
};
use crate::{
    policy::{Connection, Policy},
    record::{Established, Mobike, MobikePurpose, MobikeRequest, Path, Phase, Record, RequestKind},
    wire::{ExchangeType, NotifyType, Payload},
};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The address pairs available to an SA, as seen by the member that serves it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathCandidates {
    /// Our outer addresses.
    pub own: Vec<IpAddr>,
    /// Routable (local, remote) address pairs, best first. Empty while we are offline.
    pub pairs: Vec<(IpAddr, IpAddr)>,
}

/// Placeholder addresses for a request that was sent on several paths.
const NOWHERE: (SocketAddr, SocketAddr) = {
    let nowhere = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
    (nowhere, nowhere)
};

/// Length of a COOKIE2 of ours (RFC 4555 §4.2.5 allows 8 to 64).
const COOKIE_LEN: usize = 16;

/// The next MOBIKE request to send once nothing is pending.
pub(super) fn wanted(e: &Established, path: &Path, runtime: &SaRuntime) -> Option<MobikePurpose> {
    if e.replaced_by.is_some() {
        return None;
    }
    let is_rebinding = runtime
        .roaming
        .as_ref()
        .is_some_and(|r| r.rebinding.is_some());
    let Some(mobike) = &e.mobike else {
        return is_rebinding.then_some(MobikePurpose::Check);
    };
    if mobike.pending_update {
        return Some(MobikePurpose::Update);
    }
    if mobike.children_path.is_some() || is_rebinding {
        return Some(MobikePurpose::Check);
    }
    let others = runtime.roaming.as_ref()?.others(path)?;
    (mobike.announced.as_ref() != Some(&others)).then_some(MobikePurpose::Announce)
}

/// Whether the peer needs no update when our addresses are `own`: it chooses the path, our current
/// address remains, and it knows the others. Lets the caller skip a step, which matters with many
/// SAs.
pub fn knows_our_addresses(record: &Record, own: &[IpAddr], policy: &Policy) -> bool {
    let Phase::Established(e) = &record.phase else {
        return true;
    };
    let Some(mobike) = &e.mobike else {
        return true;
    };
    let used = record.path.local.ip();
    let connection = policy.connection(&record.connection);
    let others = connection.map(|c| notifies::others(own, used, c));
    !mobike.initiator && own.contains(&used) && others.is_none_or(|o| mobike.announced == Some(o))
}

impl<P> StepContext<'_, '_, P> {
    /// The MOBIKE notifies for our IKE_AUTH message.
    pub(super) fn offer_mobike(&self, connection: &Connection) -> Vec<Payload> {
        if !connection.mobike {
            return Vec::new();
        }
        let mut payloads = vec![notify(NotifyType::MOBIKE_SUPPORTED, Vec::new())];
        payloads.extend(notifies::additional(&self.others(connection)));
        payloads
    }

    /// Our additional outer addresses that the connection allows.
    fn others(&self, connection: &Connection) -> Vec<IpAddr> {
        notifies::others(self.env.addresses, self.record.path.local.ip(), connection)
    }
}

impl EstablishedContext<'_, '_> {
    // ---- in IKE_AUTH ----

    /// Negotiates MOBIKE from the peer's IKE_AUTH request and returns the response payloads.
    pub(super) fn accept_mobike(
        &mut self,
        connection: &Connection,
        payloads: &[Payload],
    ) -> Vec<Payload> {
        let others = self.others(connection);
        if !self.begin_mobike(connection, payloads, false, others) {
            return Vec::new();
        }
        self.offer_mobike(connection)
    }

    /// Enables MOBIKE if the IKE_AUTH response accepts it.
    pub(super) fn mobike_accepted(&mut self, connection: &Connection, payloads: &[Payload]) {
        let others = self.others(connection);
        self.begin_mobike(connection, payloads, true, others);
    }

    fn begin_mobike(
        &mut self,
        connection: &Connection,
        payloads: &[Payload],
        initiator: bool,
        announced: Vec<IpAddr>,
    ) -> bool {
        let both =
            connection.mobike && find_notify(payloads, NotifyType::MOBIKE_SUPPORTED).is_some();
        if both {
            self.established().mobike = Some(Box::new(Mobike {
                initiator,
                peer_addresses: notifies::addresses(payloads).unwrap_or_default(),
                announced: Some(announced),
                children_path: None,
                pending_update: false,
                seen_as: None,
                newest: None,
            }));
        }
        both
    }

    // ---- our requests ----

    /// Sends a MOBIKE request on the record's path.
    fn ask_on_path(&mut self, purpose: MobikePurpose) {
        let path = self.record.path;
        let has_mobike = self.mobike().is_some();
        let encap = self.forces_encapsulation();
        let waits = self.record.children_path() != path;
        let others = self.runtime.roaming.as_ref().and_then(|r| r.others(&path));
        let mut payloads = Vec::new();
        if purpose == MobikePurpose::Update {
            payloads.push(notify(NotifyType::UPDATE_SA_ADDRESSES, Vec::new()));
        }
        // Libreswan echoes COOKIE2 only alongside NAT detection notifies, which any INFORMATIONAL
        // request may carry (RFC 4555 §3.8).
        if has_mobike && purpose != MobikePurpose::Announce {
            let header = header(&self.record, ExchangeType::INFORMATIONAL, false, 0);
            payloads.extend(nat::notifies(
                &header,
                path.local,
                path.remote,
                encap,
                self.env.rng,
            ));
        }
        let tells = matches!(purpose, MobikePurpose::Update | MobikePurpose::Announce);
        let announced = others.filter(|_| tells);
        if let Some(others) = &announced {
            payloads.extend(notifies::complete(others));
        }
        let checks = purpose == MobikePurpose::Check || (purpose == MobikePurpose::Update && waits);
        let cookie = (has_mobike && checks).then(|| {
            let mut cookie = vec![0; COOKIE_LEN];
            self.env.rng.fill(&mut cookie);
            cookie
        });
        if let Some(cookie) = &cookie {
            payloads.push(notify(NotifyType::COOKIE2, cookie.clone()));
        }
        let asked = MobikeRequest {
            purpose,
            sent: (path.local, path.remote),
            cookie,
            announced,
        };
        self.request(
            ExchangeType::INFORMATIONAL,
            &payloads,
            RequestKind::Mobike(asked),
        );
        self.commit();
    }

    /// Invalidates pending MOBIKE requests after a path change. They are retransmitted on the new
    /// path, so a response does not show which address they reached: a peer could read COOKIE2 at
    /// its own address and echo it for any other.
    pub(super) fn invalidate_mobike_requests(&mut self) {
        if let Some(roaming) = &mut self.runtime.roaming {
            roaming.rebinding = None;
        }
        for pending in &mut self.record.outbound.pending {
            if let RequestKind::Mobike(asked) = &mut pending.task {
                asked.sent = NOWHERE;
            }
        }
    }

    /// Moves the Child SAs to the record's path.
    pub(super) fn move_children(&mut self) {
        if let Some(mobike) = self.mobike() {
            mobike.children_path = None;
        }
        let path = self.record.path;
        let spis_in = self.record.children().iter().map(|c| c.spi_in).collect();
        self.effects.push(Effect::MoveChildren { spis_in, path });
    }

    /// The SA's MOBIKE state.
    fn mobike(&mut self) -> Option<&mut Mobike> {
        self.record.phase.mobike.as_deref_mut()
    }

    /// Retransmits pending requests immediately after a path change.
    pub(super) fn retransmit_now(&mut self) {
        let at = self.env.now;
        for repeat in self.runtime.requests.retransmits.values_mut() {
            *repeat = super::runtime::RetransmitState { sent: 0, at };
        }
    }
}
