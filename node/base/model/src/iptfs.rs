//! The settings of IP Traffic Flow Security (RFC 9347).

use serde::{Deserialize, Serialize};

/// Settings for aggregating and fragmenting inner packets at one end of a Child SA. The ends need
/// not agree on any of it (RFC 9347 §4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IptfsSettings {
    /// The largest outer IP packet in bytes, if the path allows it; zero for the path MTU.
    pub packet_size: u16,
    /// Whether an inner packet may be spread over several outer ones.
    pub fragmentation: bool,
    /// The number of outer packets that may overtake one whose fragment is still of use.
    pub reorder_window: u8,
    /// The constant rate of outer IP packets in kbit/s. Zero sends on demand, without padding.
    pub kbit_per_second: u32,
    /// Bytes of inner packets that may wait for their turn at a constant rate.
    pub max_queue_size: u32,
}

impl IptfsSettings {
    /// Whether outer packets have one size and rate, whatever there is to send (RFC 9347 §2.4.1).
    /// Such a Child SA hides its traffic, so an ordinary tunnel cannot take its place.
    pub const fn is_paced(&self) -> bool {
        self.kbit_per_second > 0
    }
}

impl Default for IptfsSettings {
    fn default() -> Self {
        Self {
            packet_size: 0,
            fragmentation: true,
            reorder_window: 16,
            kbit_per_second: 0,
            max_queue_size: 1 << 20,
        }
    }
}
