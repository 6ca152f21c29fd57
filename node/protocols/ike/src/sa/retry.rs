//! Repetition of a CREATE_CHILD_SA request that the peer has refused for now (RFC 7296 §2.25), or
//! wants with another key exchange (§1.3).
//!
//! Two ends that rekey the IKE SA and a Child SA at once refuse each other, and RFC 7296 names no
//! winner. Here the IKE rekey yields: it waits longer than any Child SA does, and twice as long
//! each time. All consecutive retries count towards one limit, beyond which a refusal is final.

use super::context::{EstablishedContext, find_error, find_notify};
use crate::{
    record::RequestKind,
    wire::{NotifyType, Payload},
};
use std::time::Duration;

evergate_catalog::limits! {
    /// Consecutive retries of requests that the peer refuses temporarily. After that the refusal is
    /// final.
    const MAX_RETRIES: u32 = 16;
}

/// The shortest wait, and the random time that is added to it.
const SHORTEST_WAIT: Duration = Duration::from_millis(300);
const JITTER_MS: u32 = 1200;

evergate_catalog::limits! {
    /// Doublings of the retry delay of a refused IKE rekey. The growing delay lets exchanges for
    /// Child SAs go first.
    const MAX_DOUBLINGS: u32 = 4;
}

impl EstablishedContext<'_, '_> {
    /// Counts the response to a request that creates an SA.
    pub(super) fn count_retry(&mut self, task: &RequestKind, payloads: &[Payload]) {
        if !task.makes_child() && !task.is_ike_rekey() {
            return;
        }
        let refusals = &mut self.runtime.rekey.refusals;
        *refusals = match find_error(payloads) {
            // The refusal after the last retry has ended that series.
            Some(_) => *refusals % (MAX_RETRIES + 1) + 1,
            // A further key exchange may still be refused.
            None if find_notify(payloads, NotifyType::ADDITIONAL_KEY_EXCHANGE).is_some() => {
                *refusals
            }
            None => 0,
        };
    }

    /// Whether the request that was just refused may be repeated.
    pub(super) fn may_retry(&self) -> bool {
        self.runtime.rekey.refusals <= MAX_RETRIES
    }

    /// The wait before a request for a Child SA is repeated. It is random, so that two ends that
    /// both ask for Child SAs do not collide again.
    pub(super) fn child_backoff(&mut self) -> Duration {
        let jitter = Duration::from_millis((self.env.rng.next_u32() % JITTER_MS).into());
        (SHORTEST_WAIT + jitter) * (1 + self.runtime.rekey.refusals / 4)
    }

    /// The wait before an IKE rekey is repeated. It leaves most of the SA's remaining life for the
    /// attempts after it.
    pub(super) fn ike_backoff(&mut self) -> Duration {
        let longest_of_child = SHORTEST_WAIT + Duration::from_millis(JITTER_MS.into());
        let doublings = self.runtime.rekey.refusals.saturating_sub(1);
        let yielded = longest_of_child * (1 << doublings.min(MAX_DOUBLINGS));
        let left = self
            .record
            .phase
            .expires_at
            .map(|at| at.since(self.env.now));
        self.child_backoff() + left.map_or(yielded, |left| yielded.min(left / 4))
    }
}
