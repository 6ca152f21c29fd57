//! Limits a panic to the SA whose handling has caused it.

use super::{Worker, commit::WorkerCompletion};
use crate::{children, service::mailbox::WorkerMessage};
use evergate_model::SaId;
use evergate_tasks::contain;

impl Worker {
    /// Does some work, and drops its SA if it panics. The SA may be half changed, and its record
    /// could make a successor panic too. The peer recovers as from a restart of its gateway.
    pub(super) fn contained(&mut self, sa: Option<SaId>, work: impl FnOnce(&mut Self)) {
        if contain("ike-sa", || work(self)).is_none()
            && let Some(sa) = sa
        {
            let own = self.slots.get(&sa).map(|slot| slot.sa.shared_record());
            let committed = self.service.parts.log.read(|state| state.sa(sa).cloned());
            for record in own.iter().chain(&committed) {
                children::uninstall(&self.service, record);
            }
            self.forget(sa);
        }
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
    /// The only SA that the outcome concerns.
    pub(super) fn sa(&self) -> Option<SaId> {
        match self {
            Self::Put { sa, .. } | Self::Leased { sa, .. } | Self::Answered { sa, .. } => Some(*sa),
            Self::Counted { .. } | Self::Removed { .. } | Self::Moved { .. } => None,
        }
    }
}
