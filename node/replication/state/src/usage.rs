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
pub struct Usage {
    /// Bytes of inner packets.
    pub bytes: u64,
    /// Packets.
    pub packets: u64,
}

impl Usage {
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
pub struct IkeSaUsage {
    /// Since both ends were authenticated.
    pub all: Usage,
    /// The part from before the IKE SA's last rekey; totals carry over a rekey.
    pub before_rekey: Usage,
}

impl IkeSaUsage {
    /// The initial usage of the IKE SA that replaces this one in a rekey.
    #[must_use]
    pub fn rekeyed(self) -> Self {
        Self {
            before_rekey: self.all,
            ..self
        }
    }

    /// Usage since the last rekey.
    pub fn since_rekey(&self) -> Usage {
        self.all.since(self.before_rekey)
    }
}

impl State {
    pub(crate) fn record_usage(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        usage: &[(u32, Usage)],
    ) -> Result<Outcome, Refusal> {
        self.check_epoch(gateway, epoch)?;
        for &(spi, more) in usage {
            let reservation = self.body.reservations.get(&spi);
            if reservation.is_some_and(|r| r.gateway() == gateway) {
                self.body
                    .usage
                    .get_or_insert_with(spi, Usage::default)
                    .raise(more);
            }
        }
        Ok(Outcome::Applied)
    }

    pub(crate) fn record_ike_usage(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        usage: &[(SaId, Usage)],
    ) -> Result<Outcome, Refusal> {
        self.check_epoch(gateway, epoch)?;
        for &(sa, more) in usage {
            // A replaced SA has already passed on its usage.
            let there = |r: &Record| r.gateway == gateway && r.identities().is_some();
            if self.sa(sa).is_some_and(|r| there(r)) {
                let known = self
                    .body
                    .ike_usage
                    .get_or_insert_with(sa, IkeSaUsage::default);
                known.all.raise(more);
            }
        }
        Ok(Outcome::Applied)
    }

    /// Updates usage after a record is written: a rekey passes it to the new IKE SA, and closing
    /// drops it.
    pub(crate) fn transfer_usage(&mut self, record: &Record) {
        let usage = &mut self.body.ike_usage;
        if let Some(by) = record.replaced_by()
            && let Some(known) = usage.remove(&record.id)
            && self.body.sas.contains_key(&by)
        {
            usage.insert(by, known.rekeyed());
        }
        if matches!(record.phase, Phase::Closed(_)) {
            usage.remove(&record.id);
        }
    }
}
