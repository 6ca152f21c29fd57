//! Reads the traffic counters of Child SAs from the data plane.

use evergate_dataplane::{ChildStats, DataPlane, LastPackets};
use evergate_state::Traffic;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::SystemTime,
};

/// The counters of Child SAs, by inbound SPI. Each SA's counters are read when first needed, and
/// only once. All methods return `None` for a Child SA that is not in the data plane.
pub(crate) struct ChildCounters<'p> {
    plane: &'p dyn DataPlane,
    last_packets: BTreeMap<u32, LastPackets>,
    traffic: BTreeMap<u32, Traffic>,
}

impl<'p> ChildCounters<'p> {
    pub(crate) fn new(plane: &'p dyn DataPlane) -> Self {
        Self {
            plane,
            last_packets: BTreeMap::new(),
            traffic: BTreeMap::new(),
        }
    }

    /// The times of the last packets. They are cheap to read, but may lag.
    pub(crate) fn last_packets(&mut self, spi_in: u32) -> Option<LastPackets> {
        read_once(&mut self.last_packets, spi_in, || {
            self.plane.last_packets(spi_in)
        })
    }

    /// Whether the times of the last packets show no recent traffic.
    pub(crate) fn is_idle(&mut self, spi_in: u32) -> Option<bool> {
        Some(self.last_packets(spi_in)?.is_idle(SystemTime::now()))
    }

    /// The exact traffic since installation. With the kernel data plane it costs two queries.
    pub(crate) fn traffic(&mut self, spi_in: u32) -> Option<Traffic> {
        read_once(&mut self.traffic, spi_in, || {
            self.plane.stats(spi_in).as_ref().map(traffic_of)
        })
    }

    /// The traffic. Also returns `None` for an idle Child SA, to save queries: there may be a
    /// hundred thousand idle SAs.
    pub(crate) fn traffic_unless_idle(&mut self, spi_in: u32) -> Option<Traffic> {
        match self.is_idle(spi_in)? {
            true => None,
            false => self.traffic(spi_in),
        }
    }
}

/// The absence of a Child SA is not remembered: a worker may install it at any moment.
fn read_once<T: Copy>(
    known: &mut BTreeMap<u32, T>,
    spi_in: u32,
    read: impl FnOnce() -> Option<T>,
) -> Option<T> {
    match known.entry(spi_in) {
        Entry::Occupied(entry) => Some(*entry.get()),
        Entry::Vacant(entry) => Some(*entry.insert(read()?)),
    }
}

/// Extracts the counts of bytes and packets.
pub(crate) fn traffic_of(stats: &ChildStats) -> Traffic {
    Traffic {
        bytes_in: stats.bytes_in,
        bytes_out: stats.bytes_out,
        packets_in: stats.packets_in,
        packets_out: stats.packets_out,
    }
}
