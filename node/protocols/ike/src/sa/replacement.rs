//! The time in which a Child SA and its replacement both exist (RFC 7296 §2.8).
//!
//! The end that rekeys deletes the old SA. Neither half of that may take for ever:
//!
//! - After our rekey, the old SA is deleted [`OVERLAP`] after it was replaced. The new SA is not
//!   rekeyed before that.
//! - After the peer's rekey, the new SA sends after [`GIVES_WAY`], also if no Delete has come. The
//!   old SA is then deleted at the deadline that every replaced SA has. An earlier Delete could
//!   reach a peer that still waits for our response, and would end its tunnel (invariant 10).
//!   A successor first needs [evidence](super::unconfirmed) that the peer has the new SA.

use super::{
    agenda::OVERLAP,
    context::{EstablishedContext, find_notify},
    runtime::SaRuntime,
    unconfirmed::is_unconfirmed,
};
use crate::{
    record::{
        ChildRecord, ChildState, CloseReason, Established, GIVES_WAY, REPLACED_LINGER, Record,
    },
    wire::{NotifyType, Payload},
};
use evergate_model::UnixMillis;

/// The time at which we delete a Child SA that we have replaced. `None` for any other, and for one
/// that the peer should delete.
pub(super) fn deletion_time(e: &Established, old: &ChildRecord) -> Option<UnixMillis> {
    if old.state != ChildState::Replaced {
        return None;
    }
    // Our new SA forgets its predecessor unless it has lost a collision, and so was never used.
    if old.initiated && old.replaces.is_some() {
        return Some(old.created);
    }
    let is_of_peer = |new: &ChildRecord| new.replaces == Some(old.spi_in) && !new.initiated;
    if e.children.iter().any(is_of_peer) {
        return None;
    }
    // The deadline is the committed record of the moment at which the SA was replaced.
    let lingers = old.deadline.filter(|d| d.reason == CloseReason::Rekeyed)?;
    let early = UnixMillis(0) + (REPLACED_LINGER - OVERLAP);
    Some(UnixMillis(lingers.delete_at()?.0.saturating_sub(early.0)))
}

/// Whether this Child SA comes from a rekey of ours that the Delete has not completed yet. Another
/// rekey must wait: on that Delete, strongSwan 6.1 would have no SA left that it sends on.
pub(super) fn has_predecessor(e: &Established, spi_in: u32) -> bool {
    let mut of_our_rekeys = e
        .children
        .iter()
        .filter(|c| c.initiated && !c.lowest_nonce.is_empty());
    // The new SA does not name the old one, but one step has made the one and replaced the other.
    of_our_rekeys
        .find(|c| c.spi_in == spi_in)
        .is_some_and(|new| {
            let mut deletions = e.children.iter().map(|old| deletion_time(e, old));
            deletions.any(|at| at == Some(new.created + OVERLAP))
        })
}

/// The Child SAs of the peer's rekeys that do not send yet, each with the time at which it starts.
pub(super) fn promotions<'e, P>(
    e: &'e Established,
    record: &'e Record<P>,
    runtime: &'e SaRuntime,
) -> impl Iterator<Item = (UnixMillis, &'e ChildRecord)> {
    // The predecessor of this process may have died before it sent the response.
    let resumed = runtime.pacing.resumed_at;
    let repeated = runtime.pacing.repeated_at;
    let time = move |child: &ChildRecord| {
        // A peer that rekeys the new SA has it.
        if e.children.iter().any(|c| c.replaces == Some(child.spi_in)) {
            return Some(child.created);
        }
        if is_unconfirmed(child, record, runtime) {
            return None;
        }
        // A peer that repeats its request lacks the new SA, and may miss this response too. Its
        // intervals grow, but none is twice as long as all before it together.
        let next_repetition = repeated + 2 * repeated.since(child.created);
        let usual = child.created.max(resumed) + GIVES_WAY;
        Some(usual.max(next_repetition.min(child.created + REPLACED_LINGER)))
    };
    let waits = |child: &&ChildRecord| child.state == ChildState::Standby;
    let waiting = e.children.iter().filter(waits);
    let replacing = waiting.filter(|child| child.replaces.is_some());
    replacing.filter_map(move |child| Some((time(child)?, child)))
}

impl EstablishedContext<'_, '_> {
    /// Sends on each Child SA of the peer's rekeys whose predecessor the peer has not deleted in
    /// time. The peer may have dropped the predecessor without a Delete.
    pub(super) fn promote_standbys(&mut self) {
        let due: Vec<_> = promotions(&self.record.phase, &self.record, self.runtime)
            .filter(|(at, _)| *at <= self.env.now)
            .filter_map(|(_, new)| Some((new.spi_in, new.replaces?)))
            .collect();
        for (new, old) in due {
            // The new SA comes first, so that there is always one to send on.
            self.set_state(new, ChildState::Live);
            self.set_state(old, ChildState::Replaced);
            self.commit();
        }
    }

    fn set_state(&mut self, spi_in: u32, state: ChildState) {
        let mut children = self.record.phase.children.iter_mut();
        if let Some(child) = children.find(|child| child.spi_in == spi_in) {
            child.state = state;
            self.update_plane(spi_in);
        }
    }

    /// Gives a deadline to the Child SAs that will never send: those that are replaced, and those
    /// of the peer that have lost a collision.
    pub(super) fn limit_replaced_children(&mut self) {
        let deadline = self.lingering(CloseReason::Rekeyed);
        for child in &mut self.record.phase.children {
            let has_lost = child.state == ChildState::Standby && child.replaces.is_none();
            if child.state == ChildState::Replaced || has_lost {
                child.deadline.get_or_insert(deadline);
            }
        }
    }

    /// If this request rekeys a Child SA whose predecessor still waits for our Delete, sends the
    /// Delete now, ahead of the response. strongSwan 6.1 otherwise drops the SA in the middle
    /// without a Delete
    /// (`cluster-tests/findings/strongswan-drops-a-child-sa-between-two-rekeys.sh`).
    pub(super) fn delete_predecessor_first(&mut self, request: &[Payload]) {
        let Some(rekey) = find_notify(request, NotifyType::REKEY_SA) else {
            return;
        };
        let is_named = |child: &&ChildRecord| rekey.spi == child.spi_out.to_be_bytes();
        let rekeyed = self.record.phase.children.iter().find(is_named);
        if let Some(ours) = rekeyed.filter(|child| child.initiated) {
            self.start_deletions_due_by(ours.created + OVERLAP);
        }
    }
}
