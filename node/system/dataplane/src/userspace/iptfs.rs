//! State that a Child SA in IP-TFS mode (RFC 9347) keeps between batches.

use evergate_esp::aggfrag::{Decoder, Encoder};
use evergate_model::{IptfsSettings, Lane};
use evergate_sync::Mutex;
use std::collections::VecDeque;

/// The IP-TFS state of a Child SA. The state is not replicated: a takeover loses the packets that
/// are queued here, like those in a socket's buffer.
pub(crate) struct Iptfs {
    pub(crate) settings: IptfsSettings,
    /// All packets of a peer reach one worker, so this lock is rarely contended.
    pub(crate) decoder: Mutex<Decoder>,
    /// Empty unless the SA is paced.
    pub(crate) backlog: Mutex<Backlog>,
}

impl Iptfs {
    pub(crate) fn new(settings: IptfsSettings) -> Self {
        Self {
            settings,
            decoder: Mutex::new(Decoder::new(settings.reorder_window)),
            backlog: Mutex::default(),
        }
    }

    /// The largest outer IP packet on a path with this MTU, in bytes.
    pub(crate) fn packet_size(&self, path_mtu: u32) -> u32 {
        match self.settings.packet_size {
            0 => path_mtu,
            size => path_mtu.min(size.into()),
        }
    }
}

/// The inner packets that an ESP packet completes, which are what statistics count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Carried {
    pub(crate) packets: usize,
    pub(crate) bytes: usize,
}

impl Carried {
    /// One packet of this length.
    pub(crate) fn one(bytes: usize) -> Self {
        Self { packets: 1, bytes }
    }

    /// The sum of both.
    #[must_use]
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            packets: self.packets + other.packets,
            bytes: self.bytes + other.bytes,
        }
    }
}

/// The inner packets that wait for the pacer.
#[derive(Default)]
pub(crate) struct Backlog {
    packets: VecDeque<(Lane, Vec<u8>)>,
    bytes: usize,
    /// Bytes of the first packet that have been sent.
    sent: usize,
}

impl Backlog {
    /// Queues a packet, unless more than `most` bytes would wait. Returns whether the packet was
    /// queued.
    pub(crate) fn push(&mut self, lane: Lane, packet: &[u8], most: usize) -> bool {
        let fits = self.bytes + packet.len() <= most;
        if fits {
            self.bytes += packet.len();
            self.packets.push_back((lane, packet.to_vec()));
        }
        fits
    }

    /// Moves what fits into a payload.
    pub(crate) fn fill(&mut self, encoder: &mut Encoder) -> Carried {
        let mut carried = Carried::default();
        while let Some((_, packet)) = self.packets.front() {
            self.sent += encoder.push(packet, self.sent);
            if self.sent < packet.len() {
                break;
            }
            carried = carried.and(Carried::one(packet.len()));
            self.sent = 0;
            self.packets.pop_front();
        }
        self.bytes -= carried.bytes;
        carried
    }

    /// Returns all packets, whole: a partly sent packet starts over (RFC 9347 §2.2.3).
    pub(crate) fn into_packets(self) -> impl ExactSizeIterator<Item = (Lane, Vec<u8>)> {
        self.packets.into_iter()
    }
}
