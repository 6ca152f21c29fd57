//! What IKE shows of the path to a peer, and probes that cannot end an SA (invariants 10 and 16).

use super::{IkeSa, mobike};
use crate::record::{AnyPhase, RequestKind};
use evergate_model::UnixMillis;

/// This process's contact with the peer of an IKE SA.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// The time of the peer's last authentic message, if this process has had one.
    pub heard: Option<UnixMillis>,
    /// The time at which we last began to wait for a response, or else took the SA over.
    pub asked: UnixMillis,
    /// Whether we still wait, for a response that every peer gives.
    pub is_waiting: bool,
}

impl IkeSa {
    /// Returns the contact with the peer.
    pub fn contact(&self) -> Contact {
        let may_be_ignored = |task: &RequestKind| matches!(task, RequestKind::Redirect);
        Contact {
            heard: (!self.is_unheard()).then_some(self.runtime.heard),
            asked: self.runtime.requests.since,
            is_waiting: !self.record().outbound.tasks().all(may_be_ignored),
        }
    }

    /// Asks for a liveness check (RFC 7296 §2.4) whose timeout ends nothing. If a request is
    /// pending, returns its datagrams instead, to be sent once more on the record's path.
    pub fn probe(&mut self) -> Vec<Vec<u8>> {
        let record = self.shared_record();
        let Some(established) = record.phase.established() else {
            return Vec::new();
        };
        match record.outbound.pending.first() {
            // The requests of a search for a path have paths of their own.
            Some(request)
                if self.runtime.roaming.is_none() || request.task == RequestKind::Liveness =>
            {
                return request.datagrams.clone();
            }
            Some(_) => {}
            // An answer would put off the check that finds a changed mapping (RFC 4555 §3.8).
            None => self.runtime.observation_due = !mobike::watches_nat(established, &record.path),
        }
        Vec::new()
    }
}
