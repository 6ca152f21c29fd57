//! Responses to our MOBIKE requests (RFC 4555 §3.5, §3.7, §3.8).

use super::super::{
    Failure,
    context::{EstablishedContext, find_error, find_notify},
    nat,
};
use crate::{
    record::{CloseReason, Established, MobikePurpose, MobikeRequest, Path},
    wire::{Header, NotifyType, Payload},
};
use subtle::ConstantTimeEq;

impl EstablishedContext<'_, '_> {
    /// Handles the response to a MOBIKE request.
    pub(in crate::sa) fn mobike_response(
        &mut self,
        asked: &MobikeRequest,
        header: &Header,
        payloads: &[Payload],
    ) {
        let refused = find_error(payloads).map(|n| n.kind);
        let returned = find_notify(payloads, NotifyType::COOKIE2);
        if let Some(cookie) = &asked.cookie {
            let same = returned.is_some_and(|n| bool::from(n.data.ct_eq(cookie)));
            // A refusal may omit COOKIE2.
            if !same && (returned.is_some() || refused.is_none()) {
                self.fail(match returned {
                    Some(_) => Failure::Cookie2,
                    None => Failure::NoCookie2,
                });
                return self.close(CloseReason::SetupFailed);
            }
        }
        if let Some(announced) = asked.announced.clone().filter(|_| refused.is_none())
            && let Some(mobike) = self.mobike()
        {
            mobike.announced = Some(announced);
        }
        match returned {
            // After a refusal, only further ESP leads to another check.
            None if asked.cookie.is_some() => self.runtime.roaming().rebinding = None,
            _ => self.finish_rebinding(asked),
        }
        let path = self.record.path;
        if asked.sent != (path.local, path.remote) {
            // The request was sent on several paths, so the response does not show which works. It
            // will be reissued if still needed.
            return;
        }
        if let (Some(roaming), None) = (&mut self.runtime.roaming, refused) {
            roaming.settled();
        }
        match (asked.purpose, refused) {
            (MobikePurpose::Update, None) => self.updated(header, payloads),
            (MobikePurpose::Update, Some(kind)) => self.update_refused(kind),
            (MobikePurpose::Check, _) => self.move_children(),
            (MobikePurpose::Announce, Some(kind)) => {
                // Announce again only when the addresses change.
                if let Some(mobike) = self.mobike() {
                    mobike.announced = asked.announced.clone();
                }
                self.fail(Failure::PeerRefused(kind));
            }
            (MobikePurpose::Announce, None) => {}
            (MobikePurpose::NatProbe, _) => self.nat_probed(payloads),
        }
    }

    /// Completes an address update that the peer accepted.
    fn updated(&mut self, header: &Header, payloads: &[Payload]) {
        let path = self.record.path;
        let encap = self.forces_encapsulation();
        if nat::supported(payloads) {
            let (nat_local, nat_remote) = nat::detect(header, payloads, path.local, path.remote);
            self.record.path.nat_local = nat_local || encap;
            self.record.path.nat_remote = nat_remote;
        }
        let seen = destination(payloads);
        if let Some(mobike) = self.mobike() {
            mobike.pending_update = false;
            mobike.seen_as = seen;
        }
        self.move_children();
    }

    /// Tries other addresses, if any, after the peer refused an update.
    fn update_refused(&mut self, kind: NotifyType) {
        self.fail(Failure::PeerRefused(kind));
        if let Some(mobike) = self.mobike() {
            mobike.pending_update = false;
        }
        self.find_paths();
        self.runtime.roaming().was_refused(&self.record.path);
    }

    /// Schedules an update if our NAT mapping has changed.
    fn nat_probed(&mut self, payloads: &[Payload]) {
        let seen = destination(payloads);
        if let Some(mobike) = self.mobike()
            && seen.is_some()
            && seen != mobike.seen_as
        {
            mobike.pending_update = true;
        }
    }
}

/// Whether liveness checks should also detect changes in our NAT mapping (RFC 4555 §3.8).
pub(in crate::sa) fn watches_nat(e: &Established, path: &Path) -> bool {
    path.nat_local && e.mobike.as_ref().is_some_and(|m| m.initiator)
}

fn destination(payloads: &[Payload]) -> Option<Vec<u8>> {
    find_notify(payloads, NotifyType::NAT_DETECTION_DESTINATION_IP).map(|n| n.data.clone())
}
