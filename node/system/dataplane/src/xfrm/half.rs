//! One direction of a Child SA, with counters summed over its successive kernel states.

use super::states::StateReport;

/// A state of a Child SA in the kernel, and those that it had before.
#[derive(Default)]
pub(super) struct SaHalf {
    pub(super) installed: bool,
    /// Totals of the previous states.
    pub(super) packets: u64,
    bytes: u64,
    replayed: u64,
    forged: u64,
}

impl SaHalf {
    /// Records that the state is gone, with its final counters if known.
    pub(super) fn ended(&mut self, report: Option<&StateReport>) {
        self.installed = false;
        if let Some(report) = report {
            self.packets += report.packets;
            self.bytes += report.bytes;
            self.replayed += report.replayed;
            self.forged += report.forged;
        }
    }

    /// Returns the totals including the current state.
    pub(super) fn totals(&self, report: Option<&StateReport>) -> StateTotals {
        let none = StateReport::default();
        let report = report.unwrap_or(&none);
        StateTotals {
            packets: self.packets + report.packets,
            bytes: self.bytes + report.bytes,
            replayed: self.replayed + report.replayed,
            forged: self.forged + report.forged,
        }
    }
}

/// Counters summed over all states of one direction.
pub(super) struct StateTotals {
    pub(super) packets: u64,
    pub(super) bytes: u64,
    pub(super) replayed: u64,
    pub(super) forged: u64,
}
