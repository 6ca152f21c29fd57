//! Decisions to end SAs (invariant 11). Any member can commit such a decision, and apply makes them
//! itself for displaced SAs and ended sessions. The member that owns the gateway at that time
//! carries out the decision.

use crate::{apply::RecordBatch, command::Outcome, state::State};
use evergate_ike::record::{AnyPhase, CloseReason, Deadline, Phase};
use evergate_model::{GatewayId, SaId};
use serde::{Deserialize, Serialize};

/// An IKE SA or a Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SaKey {
    /// An IKE SA, with its Child SAs.
    Ike(SaId),
    /// A Child SA, by our inbound SPI.
    Child(u32),
}

impl State {
    /// The deadline that was decided for an SA, until the SA is closed.
    pub fn ending(&self, sa: SaKey) -> Option<Deadline> {
        self.body.endings.get(&sa).copied()
    }

    /// All SAs that must end and are still open, each with its IKE SA and its gateway.
    pub fn endings(&self) -> impl Iterator<Item = (SaKey, SaId, GatewayId, Deadline)> {
        self.body.endings.iter().filter_map(|(&key, &deadline)| {
            let record = self.sa(self.ike_sa_of(key)?)?;
            Some((key, record.id, record.gateway, deadline))
        })
    }

    /// Whether it was decided that an IKE SA ends.
    pub(crate) fn is_ending(&self, sa: SaId) -> bool {
        self.ending(SaKey::Ike(sa)).is_some()
    }

    /// Applies [`Command::Terminate`](crate::Command::Terminate).
    pub(crate) fn terminate(&mut self, sas: &[SaKey]) -> Outcome {
        let deadline = Deadline::after_delete(self.clock(), CloseReason::DeletedByUs);
        for &sa in sas {
            self.end(sa, deadline);
            // The proposer may have missed a rekey.
            if let Some(heir) = self.heir_of(sa) {
                self.end(heir, deadline);
            }
        }
        Outcome::Applied
    }

    /// Gives an SA a deadline, unless it has an earlier one. Returns whether the SA is open.
    pub(crate) fn end(&mut self, sa: SaKey, deadline: Deadline) -> bool {
        let record = self.ike_sa_of(sa).and_then(|id| self.sa(id));
        let is_open = record.is_some_and(|r| !matches!(r.phase, Phase::Closed(_)));
        if is_open {
            let deadline = deadline.or_earlier(self.ending(sa));
            self.body.endings.insert(sa, deadline);
        }
        is_open
    }

    /// The deadlines that the SAs of a batch inherit from the SAs that they replace. Call this
    /// function before the batch is written.
    pub(crate) fn inherited_endings(&self, batch: &RecordBatch<'_>) -> Vec<(SaKey, Deadline)> {
        let mut inherited = Vec::new();
        if self.body.endings.is_empty() {
            return inherited;
        }
        // A batch is one step of one IKE SA, which has created the new SAs, or undoes a rekey.
        let of_creator = batch.keys().find_map(|id| self.ending(SaKey::Ike(*id)));
        for record in batch.values() {
            let before = self.sa(record.id);
            let is_back = before.is_some_and(|old| old.replaced_by().is_some())
                && record.replaced_by().is_none();
            if (before.is_none() || is_back) && record.phase.established().is_some() {
                inherited.extend(of_creator.map(|deadline| (SaKey::Ike(record.id), deadline)));
            }
            for child in record.children() {
                let of_old = child
                    .replaces
                    .and_then(|old| self.ending(SaKey::Child(old)));
                inherited.extend(of_old.map(|deadline| (SaKey::Child(child.spi_in), deadline)));
            }
        }
        inherited
    }

    /// The IKE SA that a key names, or that has the Child SA.
    pub fn ike_sa_of(&self, sa: SaKey) -> Option<SaId> {
        match sa {
            SaKey::Ike(id) => Some(id),
            SaKey::Child(spi) => self.spi_owner(spi),
        }
    }

    /// The SA that a rekey has created in place of this SA.
    fn heir_of(&self, sa: SaKey) -> Option<SaKey> {
        let record = self.sa(self.ike_sa_of(sa)?)?;
        match sa {
            SaKey::Ike(_) => record.replaced_by().map(SaKey::Ike),
            SaKey::Child(spi) => record
                .children()
                .iter()
                .find(|child| child.replaces == Some(spi))
                .map(|child| SaKey::Child(child.spi_in)),
        }
    }
}
