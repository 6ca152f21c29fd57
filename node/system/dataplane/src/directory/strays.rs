//! ESP with an unknown SPI. A peer can use a new Child SA before this member has applied the entry
//! that created it, so such packets wait briefly for their SA to be listed.

use super::Directory;
use crate::{HeldPacket, Hold, Holds, OuterDatagram};
use evergate_sync::Mutex;
use std::{
    collections::VecDeque,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// ESP packets with unknown SPIs that wait for this member to learn of their Child SA. A flood
    /// fills this buffer, and never reaches another member.
    const MAX_STRAYS: usize = 512;
    /// Time that such a packet waits. A member normally lags behind the log by milliseconds.
    const STRAY_WAIT: Duration = Duration::from_millis(200);
}

/// The waiting packets, oldest first, with their arrival times and SPIs.
#[derive(Default)]
pub(super) struct Strays(Mutex<VecDeque<(Instant, u32, OuterDatagram)>>);

impl Strays {
    /// Moves the packets with this SPI to a queue.
    pub(super) fn pass(&self, spi_in: u32, to: &Hold) {
        let mut waiting = self.0.lock();
        if waiting.iter().any(|(_, spi, _)| *spi == spi_in) {
            let (its, others) = waiting.drain(..).partition(|(_, spi, _)| *spi == spi_in);
            *waiting = others;
            for (_, _, datagram) in its {
                to.offer(HeldPacket::Outer(datagram));
            }
        }
    }
}

impl Directory {
    /// Keeps ESP whose SPI is not listed. Returns false if there is no room, or no other member
    /// serves a gateway.
    pub(crate) fn keep_stray(
        &self,
        spi: u32,
        now: Instant,
        datagram: impl FnOnce() -> OuterDatagram,
    ) -> bool {
        if !self.has_others.load(Ordering::Acquire) {
            return false;
        }
        let mut waiting = self.strays.0.lock();
        let has_room = waiting.len() < MAX_STRAYS;
        if has_room {
            waiting.push_back((now, spi, datagram()));
        }
        has_room
    }

    /// Whether any packet waits for its SA.
    pub(crate) fn has_strays(&self) -> bool {
        !self.strays.0.lock().is_empty()
    }

    /// Ends the wait of the packets that are due, and returns how many are lost.
    pub(crate) fn expire_strays(&self, now: Instant, holds: &Holds) -> usize {
        let mut waiting = self.strays.0.lock();
        let due = waiting.partition_point(|(at, ..)| now.duration_since(*at) >= STRAY_WAIT);
        let due: Vec<_> = waiting.drain(..due).collect();
        drop(waiting);
        // The SA may have been listed just before the packet was kept.
        let is_lost = |(_, spi, datagram)| !self.relay_esp(spi, holds, || datagram);
        due.into_iter().map(is_lost).filter(|lost| *lost).count()
    }
}
