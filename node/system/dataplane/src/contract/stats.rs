//! Data plane counters, per Child SA and in total.

use super::Drops;
use std::{
    net::SocketAddr,
    time::{Duration, SystemTime},
};

/// Statistics of a Child SA. Byte counts refer to inner packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChildStats {
    /// Inner packets received and delivered.
    pub packets_in: u64,
    /// Bytes received and delivered.
    pub bytes_in: u64,
    /// Inner packets sent.
    pub packets_out: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// Arrival time of the last authentic packet, which proves that the peer is alive.
    pub last_inbound: Option<SystemTime>,
    /// The time when the last packet was sent.
    pub last_outbound: Option<SystemTime>,
    /// The sequence number that the next outbound packet takes; `None` if none is left.
    pub next_sequence: Option<u64>,
    /// Number of outbound sequence numbers left.
    pub remaining: u64,
    /// The right edge of the anti-replay window: the highest sequence number received.
    pub replay_edge: u64,
    /// Path MTU for outer packets, if learnt.
    pub path_mtu: Option<u32>,
    /// Whether the SA is sending.
    pub outbound_active: bool,
    /// Source of the last authentic packet, if it arrived over UDP or TCP.
    pub seen_remote: Option<SocketAddr>,
    /// Dropped packets that could be attributed to the SA.
    pub drops: Drops,
}

/// The times at which a Child SA last received an authentic packet and last sent one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastPackets {
    /// Time of the last packet received.
    pub inbound: Option<SystemTime>,
    /// Time of the last packet sent.
    pub outbound: Option<SystemTime>,
}

impl LastPackets {
    /// Maximum lag of these times while traffic flows.
    pub const MAX_LAG: Duration = Duration::from_secs(15);

    /// Whether the SA is currently idle in both directions.
    pub fn is_idle(self, now: SystemTime) -> bool {
        // A clock that was set back is no evidence of idleness.
        let ago = |at: SystemTime| now.duration_since(at).unwrap_or_default();
        let last = self.inbound.max(self.outbound);
        last.is_none_or(|at| ago(at) > Self::MAX_LAG)
    }
}

/// A plane's counters since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Inner packets received and delivered.
    pub packets_in: u64,
    /// Bytes received and delivered.
    pub bytes_in: u64,
    /// Inner packets sent.
    pub packets_out: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// IKE messages received and handed on.
    pub ike_in: u64,
    /// IKE messages sent.
    pub ike_out: u64,
    /// NAT keepalives received.
    pub keepalives_in: u64,
    /// NAT keepalives sent.
    pub keepalives_out: u64,
    /// Current number of TCP connections.
    pub tcp_connections: usize,
    /// Child SAs that are preinstalled now; see [`StandbyPlane`](super::StandbyPlane).
    pub preinstalled: usize,
    /// Packets that were dropped.
    pub drops: Drops,
    /// The load of each worker. Empty if the kernel carries the packets.
    pub workers: Vec<WorkerLoad>,
}

/// The times of a worker's two threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerLoad {
    /// From the peers to the device.
    pub inbound: ThreadLoad,
    /// From the device to the peers.
    pub outbound: ThreadLoad,
}

/// The times of a thread. All but `busy` are CPU times, and count only while it has helpers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ThreadLoad {
    /// The time for which the thread has not waited for packets.
    pub busy: Duration,
    /// The time for reading packets and finding their Child SAs, which one thread does.
    pub read: Duration,
    /// The time for the cipher, which all threads share.
    pub cipher: Duration,
    /// The time for writing packets in order, which one thread does.
    pub write: Duration,
}
