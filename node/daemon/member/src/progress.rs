//! The progress of a member's workers, and the time that its ordinary threads wait for a CPU.
//!
//! Leases are renewed on a thread of their own, so leases reveal neither stalled workers nor a
//! shortage of CPU. Stalls are counted in checks rather than seconds: a stopped process or an
//! overloaded host delays the checks as well.

use crate::gateways::Gateways;
use evergate_catalog::log;
use evergate_tasks::Task;
use std::{collections::VecDeque, time::Duration};
use tokio::{runtime::Handle, task::JoinHandle};

evergate_catalog::limits! {
    /// Checks without progress after which the workers count as stalled. These checks take ten
    /// seconds; peers retransmit for much longer.
    pub(crate) const STALLED_CHECKS: u32 = 40;
}

/// Checks between two empty tasks for the runtime. Each task wakes one of the runtime's threads.
const TASK_CHECKS: u32 = 4;

/// Number of recent checks that the wait for a CPU is taken from.
const SAMPLES: usize = 16;

/// The result of a check.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// Whether a worker, the runtime of the workers, or a thread of the data plane has stopped
    /// taking inputs.
    pub is_stalled: bool,
    /// The upper quartile of an ordinary thread's recent waits for a CPU.
    pub cpu_wait: Duration,
}

/// Checks the progress from an ordinary thread outside the runtime.
pub(crate) struct ProgressWatch {
    runtime: Handle,
    /// An empty task, and the checks since it was spawned. A standby has no workers to check.
    task: (JoinHandle<()>, u32),
    /// The checks in a row at which a thread of the data plane was stuck.
    stuck_checks: u32,
    delays: VecDeque<Duration>,
    was_stalled: bool,
}

impl ProgressWatch {
    /// Watches the current runtime.
    pub(crate) fn new() -> Self {
        Self {
            runtime: Handle::current(),
            task: (Task::essential("progress").spawn(async {}), 0),
            stuck_checks: 0,
            delays: [Duration::ZERO; SAMPLES].into(),
            was_stalled: false,
        }
    }

    /// Makes a check, for which the calling thread has woken `delay` too late.
    pub(crate) fn check(&mut self, gateways: &Gateways, delay: Duration) -> Progress {
        self.task.1 += 1;
        let is_finished = self.task.0.is_finished();
        if is_finished && self.task.1 >= TASK_CHECKS {
            self.task = (
                Task::essential("progress")
                    .on(&self.runtime)
                    .spawn(async {}),
                0,
            );
        }
        // The runtime may have stalled just after the previous task.
        let waited = match is_finished {
            true => 0,
            false => self.task.1 + TASK_CHECKS - 1,
        };
        // A look costs a system call for each thread, so it is as rare as the task at first.
        if self.task.1 == 0 || self.stuck_checks > 0 {
            self.stuck_checks = match gateways.parts.plane.has_stuck_thread() {
                true => self.stuck_checks.saturating_add(1),
                false => 0,
            };
        }
        let workers = gateways.all().into_iter().map(|s| s.check_progress());
        let is_stalled = workers.fold(waited.max(self.stuck_checks), u32::max) >= STALLED_CHECKS;
        match (
            std::mem::replace(&mut self.was_stalled, is_stalled),
            is_stalled,
        ) {
            (false, true) => log!(
                WorkersStalled,
                "the workers make no progress: gateways go to another member if one can take them"
            ),
            (true, false) => log!(WorkersRecovered, "no worker is stalled any more"),
            _ => {}
        }
        self.delays.pop_front();
        self.delays.push_back(delay);
        let mut delays = Vec::from(self.delays.clone());
        let cpu_wait = *delays.select_nth_unstable(SAMPLES * 3 / 4).1;
        Progress {
            is_stalled,
            cpu_wait,
        }
    }
}
