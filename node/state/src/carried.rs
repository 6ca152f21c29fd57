//! Traffic usage: monotonic counters that are reported periodically and survive takeovers.

use crate::{
    command::{Outcome, Refusal},
    state::State,
};
use evergate_ike::record::{Phase, Record};
use evergate_model::{GatewayId, SaId};
use serde::{Deserialize, Serialize};

/// Traffic volume: of one Child SA in its busier direction, or of several in both directions
/// combined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carried {
    /// Bytes of inner packets.
    pub bytes: u64,
    /// Packets.
    pub packets: u64,
}

impl Carried {
    /// The saturating sum.
    #[must_use]
    pub fn plus(self, more: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(more.bytes),
            packets: self.packets.saturating_add(more.packets),
        }
    }

    /// The increase since `before`.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(before.bytes),
            packets: self.packets.saturating_sub(before.packets),
        }
    }

    fn raise(&mut self, more: Self) {
        self.bytes = self.bytes.max(more.bytes);
        self.packets = self.packets.max(more.packets);
    }
}

/// Total usage of an IKE SA's past and present Child SAs, in both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CarriedTogether {
    /// Since both ends were authenticated.
    pub all: Carried,
    /// The part from before the IKE SA's last rekey; totals carry over a rekey.
    pub before_rekey: Carried,
}

impl CarriedTogether {
    /// The initial usage of the IKE SA that replaces this one in a rekey.
    #[must_use]
    pub fn rekeyed(self) -> Self {
        Self {
            before_rekey: self.all,
            ..self
        }
    }

    /// Usage since the last rekey.
    pub fn since_rekey(&self) -> Carried {
        self.all.since(self.before_rekey)
    }
}

impl State {
    pub(crate) fn note_carried(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        carried: &[(u32, Carried)],
    ) -> Result<Outcome, Refusal> {
        self.check_epoch(gateway, epoch)?;
        for &(spi, more) in carried {
            let reservation = self.body.reservations.get(&spi);
            if reservation.is_some_and(|r| r.gateway() == gateway) {
                self.body.carried.entry(spi).or_default().raise(more);
            }
        }
        Ok(Outcome::Applied)
    }

    pub(crate) fn note_carried_together(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        carried: &[(SaId, Carried)],
    ) -> Result<Outcome, Refusal> {
        self.check_epoch(gateway, epoch)?;
        for &(sa, more) in carried {
            // A replaced SA has already passed on its usage.
            let there = |r: &Record| r.gateway == gateway && r.identities().is_some();
            if self.sa(sa).is_some_and(|r| there(r)) {
                let known = self.body.carried_together.entry(sa).or_default();
                known.all.raise(more);
            }
        }
        Ok(Outcome::Applied)
    }

    /// Updates usage after a record is written: a rekey passes it to the new IKE SA, and closing
    /// drops it.
    pub(crate) fn hand_on_carried(&mut self, record: &Record) {
        let carried = &mut self.body.carried_together;
        if let Some(by) = record.replaced_by()
            && let Some(known) = carried.remove(&record.id)
            && self.body.sas.contains_key(&by)
        {
            carried.insert(by, known.rekeyed());
        }
        if matches!(record.phase, Phase::Closed(_)) {
            carried.remove(&record.id);
        }
    }
}
