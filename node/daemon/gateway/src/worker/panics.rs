//! Limits a panic to the SA whose handling has caused it.

use super::{Worker, commit::WorkerCompletion};
use crate::{children, service::mailbox::WorkerMessage};
use evergate_ike::{record::CloseReason, sa::IkeEvent};
use evergate_model::SaId;
use evergate_tasks::{contain, contain_future};
use futures::{FutureExt, future::BoxFuture};

impl Worker {
    /// Does some work, and drops its SA if it panics.
    pub(super) fn contained(&mut self, sa: Option<SaId>, work: impl FnOnce(&mut Self)) {
        if contain("ike-sa", || work(self)).is_none()
            && let Some(sa) = sa
        {
            self.drop_after_panic(sa);
        }
    }

    /// Awaits an outcome for an SA beside the other work, and drops the SA if that panics.
    pub(super) fn await_outcome(
        &mut self,
        sa: SaId,
        outcome: BoxFuture<'static, WorkerCompletion>,
    ) {
        let contained = contain_future("ike-sa", outcome);
        let outcome = contained.map(move |done| done.unwrap_or(WorkerCompletion::Panicked { sa }));
        self.pending.push(outcome.boxed());
    }

    /// The SA may be half changed, and its record could make a successor panic too. The peer
    /// recovers as from a restart of its gateway.
    pub(super) fn drop_after_panic(&mut self, sa: SaId) {
        let own = self.slots.get(&sa).map(|slot| slot.sa.shared_record());
        let committed = self.service.parts.log.read(|state| state.sa(sa).cloned());
        for record in own.iter().chain(&committed) {
            children::uninstall(&self.service, record);
        }
        // With this reason for its Child SAs too, the initiator would not start them again.
        let reason = CloseReason::DeletedByUs;
        contain("ike-sa", || {
            self.publish(sa, IkeEvent::IkeClosed { reason })
        });
        self.forget(sa);
    }
}

/// Computes the step for an input. A datagram that causes a panic is dropped, and its SA stays:
/// anybody may have sent the datagram, and a step changes no record.
pub(super) fn contained_step<T>(is_datagram: bool, step: impl FnOnce() -> T) -> Option<T> {
    match is_datagram {
        true => contain("ike-message", step),
        false => Some(step()),
    }
}

impl WorkerMessage {
    /// The only SA that the message concerns.
    pub(super) fn sa(&self) -> Option<SaId> {
        match self {
            Self::Datagram { sa, .. }
            | Self::Command { sa, .. }
            | Self::EspFrom { sa, .. }
            | Self::Evict(sa)
            | Self::CheckLiveness(sa) => Some(*sa),
            Self::NewSa(new) => Some(new.record.id),
            Self::Admit(record) => Some(record.id),
            _ => None,
        }
    }
}

impl WorkerCompletion {
    /// The SA that is dropped if the handling of the outcome panics.
    pub(super) fn sa(&self) -> Option<SaId> {
        match self {
            Self::Put { sa, .. } | Self::Leased { sa, .. } | Self::Answered { sa, .. } => Some(*sa),
            Self::Panicked { .. }
            | Self::Counted { .. }
            | Self::Removed { .. }
            | Self::Moved { .. } => None,
        }
    }
}
