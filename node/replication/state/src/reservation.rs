//! Reservations: the outbound sequence numbers of a Child SA that an epoch may use.
//!
//! Each reservation starts at the end of the previous one, whichever member held it, so ranges of
//! different epochs never overlap, however much was used. This does not depend on clocks or leases.

use crate::limits::MAX_EXTENSION;
use evergate_model::{GatewayId, RESERVABLE_ESN_BITS};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The first sequence number of an SA (RFC 4303 §2.2).
const FIRST: u64 = 1;

evergate_catalog::limits! {
    /// Sequence numbers in the first reservation of a new Child SA, or after a takeover. Without a
    /// majority it lasts an hour at 1,000 packets a second, and 32 bits have room for 1,024
    /// takeovers.
    const INITIAL: u64 = 1 << 22;
}

/// The outbound sequence numbers of one Child SA that the current epoch of its gateway may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    gateway: GatewayId,
    epoch: u32,
    esn: bool,
    range: Range<u64>,
}

impl Reservation {
    /// The reservation of a new Child SA.
    pub(crate) fn new(gateway: GatewayId, epoch: u32, esn: bool) -> Self {
        let mut new = Self {
            gateway,
            epoch,
            esn,
            range: FIRST..FIRST,
        };
        new.grow(INITIAL);
        new
    }

    /// The gateway of the Child SA.
    pub fn gateway(&self) -> GatewayId {
        self.gateway
    }

    /// The epoch that may use the range.
    pub fn epoch(&self) -> u32 {
        self.epoch
    }

    /// Whether the Child SA has extended sequence numbers.
    pub fn esn(&self) -> bool {
        self.esn
    }

    /// The reserved sequence numbers. Empty when the space of the SA is used up. Nothing at or
    /// above its end was ever reserved.
    pub fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    /// Returns the count of numbers in the SA's space that were never reserved.
    pub fn unreserved(&self) -> u64 {
        self.limit().saturating_sub(self.range.end)
    }

    /// Starts a new epoch with the numbers after all earlier reservations.
    pub(crate) fn take(&mut self, epoch: u32) {
        debug_assert!(
            epoch > self.epoch,
            "epoch {epoch} follows epoch {}",
            self.epoch
        );
        self.move_to(self.gateway, epoch);
    }

    /// Gives an epoch of any gateway the numbers after all earlier reservations.
    pub(crate) fn move_to(&mut self, gateway: GatewayId, epoch: u32) {
        (self.gateway, self.epoch) = (gateway, epoch);
        self.range = self.range.end..self.range.end;
        self.grow(INITIAL);
    }

    /// Reserves more sequence numbers for the same epoch, directly after the current range. Returns
    /// the added range.
    pub(crate) fn grow(&mut self, count: u64) -> Range<u64> {
        let from = self.range.end;
        self.range.end = from
            .saturating_add(count.min(MAX_EXTENSION))
            .min(self.limit());
        debug_assert!(
            FIRST <= self.range.start && self.range.start <= from && from <= self.range.end,
            "sequence numbers below {from} could be reserved again: {self:?}"
        );
        from..self.range.end
    }

    /// The end of the space: a sequence number must not cycle (RFC 4303 §3.3.3).
    fn limit(&self) -> u64 {
        1 << if self.esn { RESERVABLE_ESN_BITS } else { 32 }
    }
}
