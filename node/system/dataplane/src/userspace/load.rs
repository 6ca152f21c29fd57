//! Measures the load of a worker's threads, and gives a saturated one helpers.
//!
//! A thread handles its packets alone until it is saturated, so light traffic passes no further
//! thread. It then gets a [`Pipeline`], if the other threads leave a worker's share of the CPUs
//! unused. Loads are percentages of one CPU.

use crate::{
    ThreadLoad, WorkerLoad,
    counters::Counter,
    userspace::{
        direction::ThreadRole,
        pipeline::{Batch, Pipeline, thread_cpu_time},
    },
};
use evergate_catalog::log;
use std::{
    io, mem,
    sync::Arc,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Helper threads of a saturated worker, in each direction. With more, they would only wait for
    /// the stages that keep the order.
    pub const MAX_HELPERS: usize = 3;
}

/// The time over which a thread without helpers measures its load. Two in a row must be saturated.
const WINDOW: Duration = Duration::from_millis(10);
/// The same for a thread with helpers. Longer, so that a gap in the traffic does not end them.
const SPREAD_WINDOW: Duration = Duration::from_millis(100);
/// A saturated thread is busy for this share of a window.
const BUSY: u64 = 90;
/// It also runs for this share, and does not only wait for another thread or for a CPU.
const RUNNING: u64 = 60;
/// The time without helpers after some that were of no use, as on a host whose CPUs other programs
/// need. A pipeline takes up to a quarter more CPU time for the same packets.
const BACKOFF: Duration = Duration::from_secs(1);
/// The time without helpers after one could not start.
const AFTER_FAILURE: Duration = Duration::from_secs(30);

/// The loads of the threads of all workers.
pub(crate) struct Loads {
    /// The outbound threads, then the inbound ones.
    threads: Box<[ThreadCounters]>,
    /// See [`crate::PlaneConfig::always_spreads`].
    always_spreads: bool,
    started: Instant,
}

#[derive(Default)]
#[repr(align(128))]
struct ThreadCounters {
    /// The fields of [`ThreadLoad`], in nanoseconds.
    busy: Counter,
    read: Counter,
    cipher: Counter,
    write: Counter,
    /// The load in the last window, with that of the helpers.
    load: Counter,
    /// When that load counts as zero, in milliseconds after `started`: an idle thread reports none.
    valid_until: Counter,
    /// The times that the thread has woken up.
    rounds: Counter,
}

impl Loads {
    pub(crate) fn new(workers: usize, always_spreads: bool) -> Self {
        Self {
            threads: (0..2 * workers).map(|_| Default::default()).collect(),
            always_spreads,
            started: Instant::now(),
        }
    }

    /// The times of each worker since the start.
    pub(crate) fn totals(&self) -> Vec<WorkerLoad> {
        let time = |counter: &Counter| Duration::from_nanos(counter.get());
        let load = |thread: &ThreadCounters| ThreadLoad {
            busy: time(&thread.busy),
            read: time(&thread.read),
            cipher: time(&thread.cipher),
            write: time(&thread.write),
        };
        let (outbound, inbound) = self.threads.split_at(self.workers());
        let both = outbound.iter().zip(inbound);
        both.map(|(outbound, inbound)| WorkerLoad {
            outbound: load(outbound),
            inbound: load(inbound),
        })
        .collect()
    }

    /// The times that a worker's outbound or inbound thread has woken up.
    pub(crate) fn rounds(&self, role: ThreadRole, worker: usize) -> u64 {
        self.threads[self.index(role, worker)].rounds.get()
    }

    fn index(&self, role: ThreadRole, worker: usize) -> usize {
        worker + usize::from(role == ThreadRole::In) * self.workers()
    }

    fn workers(&self) -> usize {
        self.threads.len() / 2
    }

    fn millis(&self, at: Instant) -> u64 {
        nanos(at.saturating_duration_since(self.started)) / 1_000_000
    }

    fn publish(&self, thread: usize, load: u64, valid_until: Instant) {
        self.threads[thread].load.set(load);
        self.threads[thread]
            .valid_until
            .set(self.millis(valid_until));
    }

    /// The share of the workers' CPUs that is left for the helpers of a thread.
    fn spare(&self, thread: usize, now: Instant) -> u64 {
        let now = self.millis(now);
        let all = self.threads.iter().enumerate();
        let others = all.filter(|(other, t)| *other != thread && t.valid_until.get() > now);
        let used = others.map(|(_, t)| t.load.get()).sum();
        (100 * (self.workers() as u64 - 1)).saturating_sub(used)
    }
}

/// A thread's measurement of its own load, and its helpers if it has any.
pub(crate) struct Spreader<B> {
    loads: Arc<Loads>,
    /// The index in [`Loads::threads`].
    thread: usize,
    pipeline: Option<Pipeline<B>>,
    window_began: Instant,
    /// The time that batches have taken in this window.
    busy: Duration,
    /// The thread's CPU time when the window began.
    cpu_time: Duration,
    /// Whether the thread was saturated in the window before.
    was_saturated: bool,
    /// The time before which no helpers start. Helpers that are of use cancel it.
    not_before: Instant,
}

impl<B: Batch> Spreader<B> {
    /// For a worker's outbound or inbound thread.
    pub(crate) fn new(loads: &Arc<Loads>, role: ThreadRole, worker: usize) -> Self {
        Self {
            loads: Arc::clone(loads),
            thread: loads.index(role, worker),
            pipeline: None,
            window_began: Instant::now(),
            busy: Duration::ZERO,
            cpu_time: Duration::ZERO,
            was_saturated: false,
            not_before: Instant::now(),
        }
    }

    /// The pipeline that must take the thread's batches, if there is one.
    pub(crate) fn pipeline(&self) -> Option<&Pipeline<B>> {
        self.pipeline.as_ref()
    }

    /// The longest time for which the thread may wait for packets, so that its helpers end.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.pipeline.as_ref().map(|_| SPREAD_WINDOW)
    }

    /// Notes that the thread has been busy since `began`, and starts or ends its helpers. `start`
    /// gets their number. The thread must have no batch in hand.
    pub(crate) fn worked(
        &mut self,
        began: Instant,
        start: impl FnOnce(usize) -> io::Result<Pipeline<B>>,
    ) {
        let now = Instant::now();
        self.loads.threads[self.thread].rounds.add(1);
        self.busy += now.saturating_duration_since(began);
        let window = now.saturating_duration_since(self.window_began);
        let is_due = self.loads.always_spreads && self.pipeline.is_none();
        if window < self.timeout().unwrap_or(WINDOW) && !is_due {
            return;
        }
        let helpers = self.end_window(now, window, thread_cpu_time());
        if helpers == 0 {
            self.pipeline = None;
        } else if self.pipeline.is_none() {
            match start(helpers) {
                Ok(pipeline) => self.pipeline = Some(pipeline),
                Err(error) => {
                    log!(HelperFailed, %error, "cannot start a helper thread");
                    self.not_before = now + AFTER_FAILURE;
                }
            }
        }
    }

    /// Publishes the load of a window, and returns the number of helpers that the thread should
    /// have. Helpers that run already stay unless that is zero.
    fn end_window(&mut self, now: Instant, window: Duration, cpu_time: Duration) -> usize {
        let share = |time: Duration| nanos(time) / (nanos(window) / 100).max(1);
        let counters = &self.loads.threads[self.thread];
        let busy = mem::take(&mut self.busy);
        let running = cpu_time.saturating_sub(mem::replace(&mut self.cpu_time, cpu_time));
        self.window_began = now;
        counters.busy.add(nanos(busy));
        let is_saturated = share(busy) >= BUSY && share(running) >= RUNNING;
        let was_saturated = mem::replace(&mut self.was_saturated, is_saturated);
        let spare = || self.loads.spare(self.thread, now);
        let (load, helpers) = match self.pipeline.as_ref().map(Pipeline::take_times) {
            None if is_saturated && was_saturated && now >= self.not_before => {
                // Half a CPU is enough for a start, and less for going on.
                let helpers = (spare() + 50) / 100;
                if helpers > 0 {
                    self.not_before = now + BACKOFF;
                }
                (share(running), helpers)
            }
            None => (share(running), 0),
            Some(times) => {
                let read = running.saturating_sub(times.owners_cipher);
                counters.read.add(nanos(read));
                counters.cipher.add(nanos(times.cipher));
                counters.write.add(nanos(times.write));
                let load = share(read + times.cipher + times.write);
                let is_of_use = load >= 100 && spare() > 100 - BUSY;
                if is_of_use {
                    self.not_before = now;
                }
                (load, u64::from(is_of_use))
            }
        };
        let next_window = if helpers > 0 { SPREAD_WINDOW } else { WINDOW };
        self.loads.publish(self.thread, load, now + 2 * next_window);
        let helpers = match self.loads.always_spreads {
            true => self.loads.workers() - 1,
            false => usize::try_from(helpers).unwrap_or(usize::MAX),
        };
        helpers.min(MAX_HELPERS)
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Empty;

    impl Batch for Empty {
        fn apply_cipher(&mut self) {}
    }

    /// Ends a window in which a thread was busy and running for these percentages.
    fn window(spreader: &mut Spreader<Empty>, busy: u32, running: u32) -> usize {
        spreader.busy = WINDOW * busy / 100;
        let cpu_time = spreader.cpu_time + WINDOW * running / 100;
        spreader.end_window(spreader.window_began + WINDOW, WINDOW, cpu_time)
    }

    fn spreader(workers: usize) -> Spreader<Empty> {
        Spreader::new(&Arc::new(Loads::new(workers, false)), ThreadRole::In, 0)
    }

    #[test]
    fn only_a_thread_that_stays_saturated_gets_helpers() {
        let mut thread = spreader(2);
        let mut helpers = |loads: [(u32, u32); 3]| loads.map(|(b, r)| window(&mut thread, b, r));
        assert_eq!(helpers([(80, 80); 3]), [0; 3]);
        assert_eq!(helpers([(100, 20); 3]), [0; 3], "it only waits");
        assert_eq!(helpers([(100, 100), (50, 50), (100, 100)]), [0; 3]);
        assert_eq!(helpers([(50, 50), (100, 100), (100, 100)]), [0, 0, 1]);
    }

    #[test]
    fn helpers_take_only_the_cpus_that_the_workers_leave() {
        for (workers, other, expected) in [(1, 0, 0), (2, 40, 1), (2, 60, 0), (16, 100, 3)] {
            let mut thread = spreader(workers);
            let valid_until = thread.window_began + 3 * WINDOW;
            thread.loads.publish(0, other, valid_until);
            window(&mut thread, 100, 100);
            assert_eq!(window(&mut thread, 100, 100), expected, "{workers} {other}");
            if expected == 0 {
                // The other thread has become idle.
                assert_eq!(window(&mut thread, 100, 100) > 0, workers > 1);
            }
        }
    }

    #[test]
    fn helpers_end_when_the_load_is_light_or_their_cpu_is_needed() {
        let mut thread = spreader(2);
        thread.pipeline = Some(Pipeline::start(1, |_| {}).unwrap());
        assert_eq!(window(&mut thread, 100, 150), 1);
        assert_eq!(window(&mut thread, 100, 95), 0);
        for (other, expected) in [(60, 1), (95, 0)] {
            let valid_until = thread.window_began + 3 * WINDOW;
            thread.loads.publish(0, other, valid_until);
            assert_eq!(window(&mut thread, 100, 150), expected);
        }
    }

    #[test]
    fn helpers_that_were_of_no_use_do_not_return_at_once() {
        for (load, windows) in [(150, 1), (95, 99)] {
            let mut thread = spreader(2);
            assert_eq!(
                [100, 100].map(|load| window(&mut thread, 100, load)),
                [0, 1]
            );
            thread.pipeline = Some(Pipeline::start(1, |_| {}).unwrap());
            window(&mut thread, 100, load);
            thread.pipeline = None;
            let first = (1..200).find(|_| window(&mut thread, 100, 100) > 0);
            assert_eq!(first, Some(windows));
        }
    }
}
