//! Debug assertions on the state, which every simulated seed and every drill checks.
//!
//! The assertions run for each command, so none takes time in proportion to the number of SAs. The
//! property tests compare whole tables.

use crate::{apply::spis_of, state::State};
use evergate_ike::record::Record;

impl State {
    /// The number of rows in the main tables. A refused command changes none of them.
    pub(crate) fn table_sizes(&self) -> [usize; 6] {
        [
            self.body.members.len(),
            self.body.gateways.len(),
            self.body.sas.len(),
            self.body.reservations.len(),
            self.spis.len(),
            self.leases().len(),
        ]
    }

    /// Asserts that no table has more rows than the table that its keys come from.
    pub(crate) fn assert_tables_agree(&self) {
        debug_assert!(
            self.body.reservations.len() <= self.spis.len(),
            "a reservation has outlived its Child SA"
        );
        debug_assert!(
            self.body.replay_edges.len() <= self.body.reservations.len(),
            "a replay edge has outlived its Child SA"
        );
        self.body.leases.assert_indexed();
    }

    /// Asserts that a record which was stored in `epoch` owns its SPIs, has a reservation of that
    /// epoch for each Child SA (invariant 1), and holds the lease of each address (invariant 6).
    pub(crate) fn assert_stored(&self, record: &Record, epoch: u32) {
        let sa = record.id;
        debug_assert!(
            spis_of(record).all(|used| self.spi_owner(used.spi) == Some(sa)),
            "an SPI of IKE SA {sa} is indexed for another SA"
        );
        debug_assert!(
            record.children().iter().all(|child| {
                let reservation = self.body.reservations.get(&child.spi_in);
                reservation.is_some_and(|r| r.gateway() == record.gateway && r.epoch() == epoch)
            }),
            "a Child SA of IKE SA {sa} has no reservation in epoch {epoch}"
        );
        debug_assert!(
            record.peer_vips().iter().all(|address| {
                let lease = self.lease_of(*address);
                lease.is_some_and(|lease| lease.holders().any(|holder| holder == sa))
            }),
            "IKE SA {sa} has an address without its lease"
        );
    }
}
