//! Finds the threads of workers that hang. An idle thread sleeps, so only one with input counts.

use super::{context::PlaneContext, direction::ThreadRole, fast_path::Side};
use std::{os::fd::AsFd, time::Duration};

/// The rounds that each thread had made at the last check.
#[derive(Default)]
pub(super) struct Watchdog(Vec<u64>);

impl Watchdog {
    /// Whether a thread has input, and has made no round since the last check.
    pub(super) fn check(&mut self, shared: &PlaneContext) -> bool {
        self.0.resize(2 * shared.workers, 0);
        let roles = [ThreadRole::Out, ThreadRole::In];
        let threads = (0..shared.workers).flat_map(|worker| roles.map(|role| (role, worker)));
        let mut is_stuck = false;
        for ((role, worker), before) in threads.zip(&mut self.0) {
            let rounds = shared.loads.rounds(role, worker);
            is_stuck |=
                std::mem::replace(before, rounds) == rounds && has_input(shared, role, worker);
        }
        is_stuck
    }
}

fn has_input(shared: &PlaneContext, role: ThreadRole, worker: usize) -> bool {
    let (mut inputs, side): (Vec<&dyn AsFd>, _) = match role {
        ThreadRole::In => {
            let sockets = shared.sockets.of(worker).all().iter();
            (sockets.map(|s| s as &dyn AsFd).collect(), Side::Outer)
        }
        _ => (
            vec![shared.devices.poll_of(worker), shared.tun.queue(worker)],
            Side::Inner,
        ),
    };
    inputs.extend(shared.fast_path.as_ref().map(|f| f.poll_of(worker, side)));
    shared.wait(&inputs, Some(Duration::ZERO)) > Some(0)
}
