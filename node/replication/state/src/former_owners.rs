//! The processes that have lost a gateway without knowing it, and may be forwarding in holdover.

use crate::{
    command::Outcome,
    state::{Owner, State},
};
use evergate_model::{GatewayId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// One process's ownership of a gateway, for one epoch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tenure {
    /// The gateway.
    pub gateway: GatewayId,
    /// The epoch in which the process had the gateway.
    pub epoch: u32,
    /// The process.
    pub owner: Owner,
}

impl State {
    /// The tenures that a takeover has ended, and whose process may still forward at `now`. Each
    /// comes with the end of its holdover. A member that has restarted or was removed has none.
    pub fn former_owners(&self, now: UnixMillis) -> impl Iterator<Item = (&Tenure, UnixMillis)> {
        let all = self.body.former_owners.iter();
        all.map(|(tenure, until)| (tenure, *until))
            .filter(move |(tenure, until)| now < *until && self.is_current(&tenure.owner))
    }

    /// Whether one of the [former owners](Self::former_owners) has had this gateway.
    pub fn has_former_owner(&self, gateway: GatewayId, now: UnixMillis) -> bool {
        self.former_owners(now)
            .any(|(tenure, _)| tenure.gateway == gateway)
    }

    /// Applies [`Command::NoteFormerOwner`](crate::Command::NoteFormerOwner).
    pub(crate) fn note_former_owner(&mut self, tenure: &Tenure, holdover: Duration) -> Outcome {
        // The assignment before this command may have been refused.
        if tenure.epoch < self.epoch(tenure.gateway) {
            let until = self.clock() + holdover;
            self.body.former_owners.insert(tenure.clone(), until);
        }
        let lasting = self.former_owners(self.clock());
        let lasting = lasting.map(|(tenure, until)| (tenure.clone(), until));
        self.body.former_owners = lasting.collect();
        Outcome::Applied
    }
}
