//! Receive moderation: a worker pauses during a burst, like a network card's interrupt coalescing.
//!
//! Fetching packets one by one costs more than decrypting them, and writing them to the device
//! singly costs the kernel twice as much as ten at a time.

use crate::{
    sockets::SocketRole,
    sys::{BATCH, RING_BATCH},
};
use std::{thread, time::Duration};

/// A batch of at least this many packets indicates that more will follow.
const BURST: usize = 4;
/// The pause. The kernel may add up to the same again.
const PAUSE: Duration = Duration::from_micros(50);

/// The rate at which packets arrive, estimated from one batch. Among a worker's sockets, the
/// highest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Inflow {
    /// A pause would delay the next packet and collect no others.
    Sparse,
    /// A pause makes the next batch larger.
    Burst,
    /// The batch was large, so the next one is probably waiting.
    Backlog,
}

impl Inflow {
    /// Estimates the rate from a batch of packets from a ring.
    pub(super) fn of_ring(packets: usize) -> Self {
        match packets {
            ..BURST => Self::Sparse,
            RING_BATCH.. => Self::Backlog,
            _ => Self::Burst,
        }
    }

    /// Estimates the rate from a batch of messages from a socket's queue. UDP needs no pause,
    /// because the kernel joins the datagrams of a burst into one message (GRO).
    pub(super) fn of_queue(role: SocketRole, messages: usize) -> Self {
        match messages {
            ..BURST => Self::Sparse,
            BURST..BATCH if role.is_raw() => Self::Burst,
            _ => Self::Backlog,
        }
    }

    /// Lets the packets of a burst accumulate.
    pub(super) fn pause(self) {
        if self == Self::Burst {
            thread::sleep(PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_burst_of_single_packets_is_worth_a_pause() {
        let plain = |messages| Inflow::of_queue(SocketRole::Esp, messages);
        assert_eq!(plain(BURST - 1), Inflow::Sparse);
        assert_eq!(plain(BURST), Inflow::Burst);
        assert_eq!(plain(BATCH), Inflow::Backlog);
        assert_eq!(Inflow::of_ring(BATCH), Inflow::Burst);
        assert_eq!(Inflow::of_ring(RING_BATCH), Inflow::Backlog);
    }

    #[test]
    fn a_burst_on_one_socket_does_not_hold_up_the_backlog_of_another() {
        let udp = Inflow::of_queue(SocketRole::Nat, BURST);
        assert_eq!(Inflow::of_ring(BURST).max(udp), Inflow::Backlog);
    }
}
