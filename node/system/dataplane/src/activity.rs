//! Tracks which Child SAs have received packets, so that idle SAs need not be polled.

use evergate_sync::{Mutex, MutexGuard};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
use tokio::sync::Notify;

/// The inbound SPIs on which authentic packets arrived since the last [`take`](Self::take).
///
/// All Child SAs of a virtual gateway share one list, which holds at most one entry per Child SA.
#[derive(Debug, Default)]
pub struct InboundActivity {
    /// Number of calls of `take`. The number changes only while `spis` is locked.
    round: AtomicU64,
    spis: Mutex<Vec<u32>>,
    first_packet: Notify,
}

impl InboundActivity {
    /// Returns the SPIs and starts a new round.
    ///
    /// A packet that arrives during the call may count for the old round before its other effects
    /// are visible, so callers check these Child SAs once more after the next call.
    pub fn take(&self) -> Vec<u32> {
        let mut spis = self.spis();
        self.round.fetch_add(1, Ordering::Relaxed);
        // The capacity stays, so that packet threads do not allocate in each round.
        spis.split_off(0)
    }

    /// Waits until the present round has a packet. Only one task may wait.
    pub async fn begun(&self) {
        while self.spis().is_empty() {
            self.first_packet.notified().await;
        }
    }

    /// Returns the marker with which a data plane records packets of one Child SA.
    pub fn marker(self: &Arc<Self>, spi_in: u32) -> ActivityMarker {
        ActivityMarker {
            activity: Arc::clone(self),
            marked_in: AtomicU64::new(u64::MAX),
            spi_in,
        }
    }

    fn spis(&self) -> MutexGuard<'_, Vec<u32>> {
        self.spis.lock()
    }
}

/// One Child SA's access to its [`InboundActivity`].
#[derive(Debug)]
pub struct ActivityMarker {
    activity: Arc<InboundActivity>,
    /// The last round that lists this Child SA.
    marked_in: AtomicU64,
    spi_in: u32,
}

impl ActivityMarker {
    /// Records a packet. Only the first one of a round takes a lock.
    #[inline]
    pub fn mark(&self) {
        if self.marked_in.load(Ordering::Relaxed) != self.activity.round.load(Ordering::Relaxed) {
            self.enlist();
        }
    }

    #[cold]
    fn enlist(&self) {
        let mut spis = self.activity.spis();
        let round = self.activity.round.load(Ordering::Relaxed);
        if self.marked_in.swap(round, Ordering::Relaxed) != round {
            spis.push(self.spi_in);
            if spis.len() == 1 {
                self.activity.first_packet.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_lists_each_active_child_once_and_no_idle_one() {
        let activity = Arc::<InboundActivity>::default();
        let [first, second, _idle] = [256, 257, 258].map(|spi| activity.marker(spi));
        for marker in [&first, &second, &first] {
            marker.mark();
        }
        assert_eq!(activity.take(), [256, 257]);
        assert!(activity.take().is_empty());
        second.mark();
        assert_eq!(activity.take(), [257]);
    }
}
