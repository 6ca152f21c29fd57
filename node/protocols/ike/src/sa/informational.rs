//! INFORMATIONAL exchanges: liveness checks (DPD), deletions, notifications (RFC 7296 §1.4, §1.4.1,
//! §2.4, §2.25.1).

use super::{Failure, context::EstablishedContext};
use crate::{
    record::{CloseReason, RequestKind},
    wire::{Delete, ExchangeType, NotifyType, Payload, Protocol},
};
use std::time::Duration;

/// Time after the authentication in which a client's Delete may be its refusal of our response.
const REFUSAL_WINDOW: Duration = Duration::from_secs(3);

evergate_catalog::limits! {
    /// Child SA deletions by the peer remembered while our request for one is in flight. A request
    /// creates only one, and a peer has no reason to name others.
    const MAX_DELETED: usize = 16;
}

/// Our outbound SPIs of the Child SAs that a request of the peer deletes.
pub(super) fn deleted_children(payloads: &[Payload]) -> Vec<u32> {
    payloads
        .iter()
        .filter_map(|p| match p {
            Payload::Delete(Delete::Child {
                protocol: Protocol::ESP,
                spis,
            }) => Some(spis),
            _ => None,
        })
        .flatten()
        .copied()
        .collect()
}

impl EstablishedContext<'_, '_> {
    /// Handles the peer's INFORMATIONAL request.
    pub(super) fn informational(&mut self, id: u32, payloads: &[Payload]) {
        // A liveness check changes nothing, so respond without waiting for a commit (unless the
        // peer has moved).
        if let Some(answer) = super::mobike::harmless(payloads) {
            self.commit_lazily();
            return self.respond(ExchangeType::INFORMATIONAL, id, &answer);
        }
        self.commit();
        if let Some(failure) = super::windows_clients::reported(payloads) {
            self.fail(failure);
        }
        let fatal = payloads.iter().find_map(|p| match p {
            Payload::Notify(n)
                if matches!(
                    n.kind,
                    NotifyType::AUTHENTICATION_FAILED | NotifyType::INVALID_SYNTAX
                ) =>
            {
                Some(n.kind)
            }
            _ => None,
        });
        if let Some(kind) = fatal {
            self.fail(Failure::PeerRefused(kind));
            self.respond(ExchangeType::INFORMATIONAL, id, &[]);
            return self.close(CloseReason::SetupFailed);
        }
        if payloads
            .iter()
            .any(|p| matches!(p, Payload::Delete(Delete::Ike)))
        {
            return self.delete_request(id);
        }
        self.note_authentication_lifetime(payloads);
        self.note_redirect(payloads);
        self.note_window_size(payloads);
        self.note_token(payloads);
        let mut answer = self.delete_peers_children(payloads);
        self.replay_sync_request(payloads);
        answer.extend(self.mobike_request(id, payloads));
        answer.extend(self.answer_ticket_request(payloads));
        self.respond(ExchangeType::INFORMATIONAL, id, &answer);
    }

    /// Handles the peer's deletion of this IKE SA.
    fn delete_request(&mut self, id: u32) {
        if self.leaves_over_protocol() {
            self.fail(Failure::LeftOverProtocol);
        }
        let before = self.effects.len();
        self.respond(ExchangeType::INFORMATIONAL, id, &[]);
        // Remove the Child SAs before responding: the peer stops receiving once it has the
        // response, and another IKE SA may cover the same traffic.
        let response = self.effects.split_off(before);
        self.adopt_colliding_rekey();
        let replaced = self.established().replaced_by.is_some();
        self.close(if replaced {
            CloseReason::Rekeyed
        } else if self.record.is_peer_leaving(self.env.now) {
            CloseReason::Redirected
        } else {
            CloseReason::DeletedByPeer
        });
        self.effects.extend(response);
    }

    /// Whether a Delete of the IKE SA at this moment looks like Android's refusal of a selector.
    fn leaves_over_protocol(&self) -> bool {
        let established = &self.record.phase;
        let mut selectors = established.children.iter().flat_map(|c| c.local_ts.iter());
        !established.peer_vips.is_empty()
            && self.env.now < established.authenticated + REFUSAL_WINDOW
            && selectors.any(|selector| selector.protocol != 0)
    }

    /// Deletes the Child SAs listed by the peer. The response lists our SPIs, except those already
    /// in a pending Delete of ours.
    fn delete_peers_children(&mut self, payloads: &[Payload]) -> Vec<Payload> {
        let in_ours = self.record.outbound.deleting();
        let mut ours = Vec::new();
        for spi_out in deleted_children(payloads) {
            let found = self
                .established()
                .children
                .iter()
                .find(|c| c.spi_out == spi_out)
                .map(|c| c.spi_in);
            let Some(spi_in) = found else {
                self.deleted_early(spi_out);
                continue;
            };
            if !in_ours.contains(&spi_in) {
                ours.push(spi_in);
            }
            self.remove_child(spi_in, CloseReason::DeletedByPeer);
        }
        match ours.is_empty() {
            true => Vec::new(),
            false => vec![Payload::Delete(Delete::Child {
                protocol: Protocol::ESP,
                spis: ours,
            })],
        }
    }

    /// Remembers the deletion of an unknown Child SA, which a response still in flight may create.
    fn deleted_early(&mut self, spi_out: u32) {
        let pending = self.record.outbound.pending.iter_mut();
        for pending in pending.filter(|p| p.task.makes_child()) {
            // A request creates only one SA, so keeping the last few SPIs is enough.
            if pending.deleted.len() == MAX_DELETED {
                pending.deleted.remove(0);
            }
            pending.deleted.push(spi_out);
        }
    }

    /// Removes Child SAs that a response just created but the peer has already deleted.
    pub(super) fn deleted_meanwhile(&mut self, deleted: &[u32]) {
        let children = self.record.children().iter();
        let gone: Vec<u32> = children
            .filter(|c| deleted.contains(&c.spi_out))
            .map(|c| c.spi_in)
            .collect();
        for spi_in in gone {
            self.remove_child(spi_in, CloseReason::DeletedByPeer);
        }
    }

    /// Asks the peer to delete Child SAs, by our inbound SPIs.
    pub(super) fn delete_children(&mut self, spis: Vec<u32>) {
        let payload = Payload::Delete(Delete::Child {
            protocol: Protocol::ESP,
            spis: spis.clone(),
        });
        self.request(
            ExchangeType::INFORMATIONAL,
            &[payload],
            RequestKind::DeleteChildren(spis),
        );
        self.commit();
    }

    /// Asks the peer to delete this IKE SA.
    pub(super) fn delete_ike(&mut self) {
        self.end_resumption();
        let e = &self.record.phase;
        if e.replaced_by.is_none() && !e.is_ending(self.env.now) {
            let reason = match self.runtime.retirement.retired {
                true if self.record.redirect.is_following() => CloseReason::Redirected,
                true => CloseReason::Reauthenticated,
                false => CloseReason::DeletedByUs,
            };
            self.record.phase.deadline = Some(self.lingering(reason).or_earlier(e.deadline));
        }
        self.request(
            ExchangeType::INFORMATIONAL,
            &[Payload::Delete(Delete::Ike)],
            RequestKind::DeleteIke,
        );
        self.commit();
    }

    /// Sends a liveness check (DPD). The check changes nothing, so it need not be committed first.
    pub(super) fn check_liveness(&mut self) {
        self.request(ExchangeType::INFORMATIONAL, &[], RequestKind::Liveness);
        self.commit_lazily();
    }

    /// The close reason for an IKE SA that we have ended.
    pub(super) fn delete_reason(&self) -> CloseReason {
        let e = &self.record.phase;
        match (e.replaced_by, e.deadline) {
            (Some(_), _) => CloseReason::Rekeyed,
            (None, Some(deadline)) => deadline.reason,
            (None, None) => CloseReason::Expired,
        }
    }
}
