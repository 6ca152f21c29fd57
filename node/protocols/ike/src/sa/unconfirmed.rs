//! Rekeys by the peer that a successor finds unfinished (invariant 10).
//!
//! The predecessor may have [refused](super::postponed) such a rekey, and died before it could undo
//! the commit. The record then looks as if the peer had the new SA. So the successor keeps the old
//! SA until it has evidence:
//!
//! - A new Child SA takes over once the peer sends on it, rekeys it or deletes the old one. It is
//!   removed if the peer rekeys the old one again, or does none of this in [`REPLACED_LINGER`].
//! - A new IKE SA gets a liveness check before we delete the old one. If the peer answers only on
//!   the old one, the rekey is [undone](super::undo_rekey).

use super::{
    Question, SaCommand, context::EstablishedContext, runtime::SaRuntime, undo_rekey::is_unused,
};
use crate::record::{
    ChildRecord, ChildState, CloseReason, Deadline, GIVES_WAY, REPLACED_LINGER, Record,
};
use evergate_model::UnixMillis;
use std::time::Duration;

evergate_catalog::limits! {
    /// Wait for the peer to answer on the IKE SA of a rekey that a takeover has interrupted. It
    /// covers two lost messages.
    const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
}

/// What a successor has found out about unfinished rekeys.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Evidence {
    /// Our inbound SPIs of the new Child SAs that the peer has sent on.
    pub(super) used: Vec<u32>,
    /// The time of the last look at the new Child SAs.
    looked_at: UnixMillis,
    ike: IkeCheck,
}

/// The progress of the check of the IKE SA that has replaced this one.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum IkeCheck {
    #[default]
    NotBegun,
    /// Its record was asked for, to see whether it needs a liveness check.
    Begun,
    /// The peer has until this time to answer.
    Probing(UnixMillis),
    /// Its record was asked for again, to see whether the peer has answered.
    Ending,
    Done,
}

impl Evidence {
    /// The earliest time for the Delete of a replaced IKE SA; `None` while a question is open.
    pub(super) fn delete_not_before(&self) -> Option<UnixMillis> {
        match self.ike {
            IkeCheck::NotBegun | IkeCheck::Done => Some(UnixMillis(0)),
            IkeCheck::Probing(until) => Some(until),
            IkeCheck::Begun | IkeCheck::Ending => None,
        }
    }
}

/// Whether the peer may lack this Child SA of its own rekey. An IKE SA does not know what happened
/// before the rekey that created it, so it takes its older Child SAs for inherited too.
pub(super) fn is_unconfirmed<P>(
    child: &ChildRecord,
    record: &Record<P>,
    runtime: &SaRuntime,
) -> bool {
    child.state == ChildState::Standby
        && child.replaces.is_some()
        && (child.created <= runtime.pacing.resumed_at || child.created < record.created)
        && !runtime.rekey.evidence.used.contains(&child.spi_in)
}

/// The time of the next look at the unconfirmed Child SAs, if there are any.
pub(super) fn next_look(record: &Record, runtime: &SaRuntime) -> Option<UnixMillis> {
    let last = runtime.rekey.evidence.looked_at;
    let mut children = record.children().iter();
    children
        .any(|child| is_unconfirmed(child, record, runtime))
        .then(|| last.max(runtime.pacing.resumed_at).max(record.created) + GIVES_WAY)
}

impl EstablishedContext<'_, '_> {
    fn unconfirmed_children(&self) -> impl Iterator<Item = &ChildRecord> {
        let children = self.record.phase.children.iter();
        children.filter(|child| is_unconfirmed(child, &self.record, self.runtime))
    }

    /// Gives up the unconfirmed Child SAs for which the peer cannot be waiting any more.
    pub(super) fn look_at_unconfirmed(&mut self) {
        let now = self.env.now;
        let has_listened = self.runtime.pacing.resumed_at + GIVES_WAY <= now;
        if !has_listened || self.unconfirmed_children().next().is_none() {
            return;
        }
        self.runtime.rekey.evidence.looked_at = now;
        let overdue: Vec<_> = self
            .unconfirmed_children()
            .filter(|new| new.created + REPLACED_LINGER <= now)
            .filter_map(|new| Some((new.spi_in, new.replaces?)))
            .collect();
        for (new, old) in overdue {
            self.give_up_child(new, old);
        }
    }

    /// Deletes the new Child SA and rekeys the old one, which also shows that the peer has it.
    fn give_up_child(&mut self, new: u32, old: u32) {
        let now = self.env.now;
        let soon = Deadline::after_delete(now, CloseReason::Rekeyed);
        for child in &mut self.record.phase.children {
            if child.spi_in == new {
                child.replaces = None;
                child.deadline = Some(soon.or_earlier(child.deadline));
            } else if child.spi_in == old {
                child.rekey_at = Some(now);
            }
        }
        self.commit();
    }

    /// Removes the unconfirmed replacement of a Child SA that the peer rekeys again.
    pub(super) fn remove_unconfirmed(&mut self, old: u32) {
        let found = self
            .unconfirmed_children()
            .find(|c| c.replaces == Some(old));
        if let Some(spi_in) = found.map(|new| new.spi_in) {
            self.remove_child(spi_in, CloseReason::Rekeyed);
        }
    }

    /// Deletes this IKE SA, unless its replacement must be checked first. A successor's first
    /// request is a liveness check, so a peer that has this SA has just been heard.
    pub(super) fn delete_ike_or_check(&mut self) {
        let e = &self.record.phase;
        let Some(by) = e.replaced_by.filter(|_| e.deadline.is_none()) else {
            return self.delete_ike();
        };
        let is_in_doubt = self.runtime.pacing.resumed_at != UnixMillis(0)
            && self.record.inbound.end() > 0
            && self.env.now < self.runtime.heard + ANSWER_TIMEOUT;
        self.runtime.rekey.evidence.ike = match self.runtime.rekey.evidence.ike {
            IkeCheck::NotBegun if is_in_doubt => IkeCheck::Begun,
            IkeCheck::Probing(_) => IkeCheck::Ending,
            _ => return self.delete_ike(),
        };
        self.ask(Question::Replacement(by));
    }

    /// Handles the record of the IKE SA that has replaced this one.
    pub(super) fn replacement_found(&mut self, new: Option<&Record>) {
        let check = self.runtime.rekey.evidence.ike;
        self.runtime.rekey.evidence.ike = IkeCheck::Done;
        match new.filter(|new| is_unused(new)) {
            Some(new) if check == IkeCheck::Begun => {
                self.runtime.rekey.evidence.ike = IkeCheck::Probing(self.env.now + ANSWER_TIMEOUT);
                self.forward_command(new.id, SaCommand::ConfirmChild);
            }
            Some(new) => self.undo_ike_rekey(new),
            None => {}
        }
    }
}
