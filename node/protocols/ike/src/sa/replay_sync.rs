//! Replay counter synchronisation (RFC 6311 §5.2, §6.4), as the cluster and as its peer.
//!
//! A successor does not know which ESP packets arrived after the last report of a replay edge. It
//! asks the peer to skip sequence numbers, and then rejects all sequence numbers below the new
//! edge.

use super::{
    Effect, Failure, IkeEvent,
    context::{EstablishedContext, find_error, find_notify, notify},
};
use crate::{
    record::{ReplayEdge, RequestKind},
    wire::{ExchangeType, NotifyType, Payload},
};

/// The delta that we ask for: more packets than a Child SA receives between a report and the end of
/// a lease, and only a thousandth of the 32-bit space.
pub(super) const DELTA: u32 = 1 << 22;

/// Parses a delta. Either width is accepted for any Child SA, since its meaning is clear.
fn parse_delta(data: &[u8]) -> Option<u64> {
    match data.try_into() {
        Ok(short) => Some(u32::from_be_bytes(short).into()),
        Err(_) => data.try_into().ok().map(u64::from_be_bytes),
    }
}

impl EstablishedContext<'_, '_> {
    // ---- as the cluster ----

    /// Puts a synchronisation on the agenda, if the peer supports it.
    pub(super) fn want_replay_sync(&mut self, edges: Vec<ReplayEdge>) {
        if self.record.phase.replay_counter_sync {
            *self.runtime.stale_edges = edges;
        }
    }

    /// Asks the peer to skip sequence numbers.
    pub(super) fn start_replay_sync(&mut self) {
        let edges = std::mem::take(&mut *self.runtime.stale_edges);
        let has = |esn| self.record.children().iter().any(|c| c.suite.esn == esn);
        let delta = match (has(false), has(true)) {
            (true, false) => DELTA.to_be_bytes().to_vec(),
            (false, true) => u64::from(DELTA).to_be_bytes().to_vec(),
            // No delta width fits a mix of ESN and non-ESN Child SAs (§6.4).
            _ => return,
        };
        self.request(
            ExchangeType::INFORMATIONAL,
            &[notify(NotifyType::IPSEC_REPLAY_COUNTER_SYNC, delta)],
            RequestKind::SyncReplayCounters(edges),
        );
        self.commit();
    }

    /// Handles the response. The peer had reached `edges` before it saw the request, so it is now
    /// at least the delta beyond them, whichever member asked and however long ago.
    pub(super) fn replay_sync_response(&mut self, edges: &[ReplayEdge], payloads: &[Payload]) {
        self.commit();
        if let Some(error) = find_error(payloads) {
            return self.fail(Failure::PeerRefused(error.kind));
        }
        // The request did not cover Child SAs that a rekey has moved to another IKE SA.
        let children = self.record.children();
        let is_here = |edge: &&ReplayEdge| children.iter().any(|c| c.spi_in == edge.spi_in);
        let raised = edges.iter().filter(is_here).map(|edge| ReplayEdge {
            number: edge.number.saturating_add(DELTA.into()),
            ..*edge
        });
        self.effects.extend(raised.map(Effect::RaiseReplayEdge));
    }

    /// Takes the synchronisation that is due or unanswered, for the IKE SA that replaces this one.
    pub(super) fn take_replay_sync(&mut self) -> Option<Vec<ReplayEdge>> {
        if !self.runtime.stale_edges.is_empty() {
            return Some(std::mem::take(&mut *self.runtime.stale_edges));
        }
        self.record.outbound.tasks().find_map(|task| match task {
            RequestKind::SyncReplayCounters(edges) => Some(edges.clone()),
            _ => None,
        })
    }

    // ---- as its peer ----

    /// Skips the sequence numbers that a new request asks us to skip, if any.
    pub(super) fn replay_sync_request(&mut self, payloads: &[Payload]) {
        let Some(request) = find_notify(payloads, NotifyType::IPSEC_REPLAY_COUNTER_SYNC) else {
            return;
        };
        if !self.record.phase.replay_counter_sync {
            return self.ignore(Failure::Invalid(
                "replay counter synchronisation was not negotiated",
            ));
        }
        let Some(delta) = parse_delta(&request.data) else {
            return self.ignore(Failure::Invalid(
                "a replay counter delta has neither 4 nor 8 bytes",
            ));
        };
        if delta > 0 {
            self.effects.push(Effect::SkipSequenceNumbers { delta });
            self.report(IkeEvent::AskedToSkip { delta });
        }
    }
}
