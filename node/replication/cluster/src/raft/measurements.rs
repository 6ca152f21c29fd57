//! The round trips to other members and the duration of disk writes, which timers follow.

use super::copies::Copies;
use evergate_ownership::paths::{PathTable, split};
use evergate_sync::{Mutex, MutexGuard};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// A member's recent measurements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measured {
    /// The round-trip time to the most distant member.
    pub round_trip: Duration,
    /// The duration of the last durable write to the log, or of the current write if that is
    /// longer.
    pub last_write: Duration,
    /// Like `last_write`, but with the shortest of the last three writes, so that a single slow
    /// write does not raise the value.
    pub usual_write: Duration,
}

impl Measured {
    /// The time of one step that needs another member's disk, assuming that its disk is as fast as
    /// this member's.
    pub fn commit(&self) -> Duration {
        self.round_trip + self.last_write
    }
}

/// The measurements of this process. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Measurements(Arc<Shared>);

#[derive(Default)]
struct Shared {
    paths: Mutex<PathTable>,
    /// Notified at each answer on a path.
    answered: Notify,
    /// The round-trip time to the most distant member.
    farthest: Mutex<Duration>,
    writes: Mutex<Writes>,
    copies: Mutex<Copies>,
}

#[derive(Default)]
struct Writes {
    /// The durations of the last writes, newest first.
    recent: [Duration; 3],
    running_since: Option<Instant>,
}

impl Measurements {
    pub(crate) fn read(&self) -> Measured {
        let round_trip = *self.0.farthest.lock();
        let writes = self.0.writes.lock();
        let running = writes.running_since.map_or(Duration::ZERO, |t| t.elapsed());
        let shortest = writes.recent.into_iter().min().unwrap_or_default();
        Measured {
            round_trip,
            last_write: writes.recent[0].max(running),
            usual_write: shortest.max(running),
        }
    }

    /// Runs any access to the disk. It counts as a write while it lasts, because writes wait for
    /// it.
    pub(crate) fn access<T>(&self, access: impl FnOnce() -> T) -> T {
        self.0.writes.lock().running_since = Some(Instant::now());
        let result = access();
        self.0.writes.lock().running_since = None;
        result
    }

    /// Runs and times a durable write.
    pub(crate) fn write<T>(&self, write: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = write();
        let mut writes = self.0.writes.lock();
        writes.recent.rotate_right(1);
        writes.recent[0] = began.elapsed();
        result
    }

    pub(crate) fn copies(&self) -> MutexGuard<'_, Copies> {
        self.0.copies.lock()
    }

    pub(crate) fn paths(&self) -> MutexGuard<'_, PathTable> {
        self.0.paths.lock()
    }

    /// Uses the round-trip time to the most distant of the members with these addresses from now
    /// on.
    pub(crate) fn survey<'a>(&self, members: impl Iterator<Item = &'a str>) {
        let times = members.map(|addresses| self.paths().round_trip(addresses));
        let farthest = times.max().unwrap_or_default();
        *self.0.farthest.lock() = farthest;
    }

    /// Notes that a request is sent to one address, and returns the time.
    pub(crate) fn asked(&self, address: &str) -> Instant {
        let now = Instant::now();
        self.paths().asked(address, now);
        now
    }

    /// Notes an answer, with the time of its request if it is a measure of the round trip.
    pub(crate) fn answered(&self, address: &str, asked: Option<Instant>) {
        self.paths().answered(address, asked.map(|t| t.elapsed()));
        self.0.answered.notify_waiters();
    }

    /// Returns the address at which to reach a member now.
    pub(crate) fn choose<'a>(&self, addresses: &'a str) -> &'a str {
        self.paths().choose(addresses, Instant::now())
    }

    /// Resolves when a different address of the member is to be used instead of this one.
    pub(crate) async fn displaced(&self, addresses: &str, used: &str) {
        if split(addresses).nth(1).is_none() {
            return std::future::pending().await;
        }
        loop {
            let answered = self.0.answered.notified();
            if self.choose(addresses) != used {
                return;
            }
            answered.await;
        }
    }
}
