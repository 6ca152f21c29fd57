//! Tracks the virtual gateways that the kernel is allowed to send for.
//!
//! In user space each packet checks its gate. The kernel cannot do that, so policies mirror the
//! gates with a short delay. The dead-man switch covers that delay, and the case of a suspended
//! process. The policies avoid wasting sequence numbers, keep packets from matching another
//! gateway's wider selectors, and enforce the lease if someone removes the switch.

use crate::Gate;
use std::{collections::HashMap, sync::Arc, time::Duration};

evergate_catalog::limits! {
    /// Delay before kernel policies block traffic after a lost lease. The dead-man switch blocks it
    /// meanwhile; there may be a policy per Child SA.
    const CLOSE_DELAY: Duration = Duration::from_millis(500);
}

/// The gates of all Child SAs.
#[derive(Default)]
pub(super) struct Gates(HashMap<usize, GateEntry>);

struct GateEntry {
    gate: Arc<Gate>,
    /// Number of Child SAs with this gate.
    users: usize,
    /// The state that the kernel has, or is about to get.
    open: bool,
    /// The time at which it was first seen closed, on the boot-time clock.
    closed: Option<Duration>,
}

fn name(gate: &Arc<Gate>) -> usize {
    Arc::as_ptr(gate).addr()
}

impl Gates {
    /// Registers a Child SA with this gate.
    pub(super) fn enter(&mut self, gate: &Arc<Gate>, now: Duration) {
        let entry = self.0.entry(name(gate)).or_insert_with(|| GateEntry {
            gate: Arc::clone(gate),
            users: 0,
            open: gate.is_open(now),
            closed: None,
        });
        entry.users += 1;
    }

    /// Unregisters a Child SA.
    pub(super) fn leave(&mut self, gate: &Arc<Gate>) {
        if let Some(entry) = self.0.get_mut(&name(gate)) {
            entry.users -= 1;
            if entry.users == 0 {
                self.0.remove(&name(gate));
            }
        }
    }

    /// Whether the kernel may send for Child SAs with this gate.
    pub(super) fn is_open(&self, gate: &Arc<Gate>) -> bool {
        self.0.get(&name(gate)).is_some_and(|e| e.open)
    }

    /// Polls all gates at this time on the boot-time clock, and returns those whose policies need
    /// updating. Shut gates are skipped: their Child SAs are about to be removed, and a handover
    /// should not wait for the update.
    pub(super) fn poll(&mut self, now: Duration) -> Vec<Arc<Gate>> {
        let mut changed = Vec::new();
        for entry in self.0.values_mut().filter(|e| !e.gate.is_shut()) {
            let open = entry.gate.is_open(now);
            entry.closed = (!open).then(|| entry.closed.unwrap_or(now));
            let waits = entry
                .closed
                .is_some_and(|t| now.saturating_sub(t) < CLOSE_DELAY);
            if open != entry.open && !waits {
                entry.open = open;
                changed.push(Arc::clone(&entry.gate));
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn the_kernel_is_told_of_leases_that_are_there_at_once_and_of_lost_ones_after_a_while() {
        let mut gates = Gates::default();
        let gate = Arc::new(Gate::closed());
        gates.enter(&gate, at(0));
        assert!(!gates.is_open(&gate), "no lease yet");
        assert!(gates.poll(at(1)).is_empty());
        gate.open_until(at(1000));
        assert_eq!(gates.poll(at(2)).len(), 1);
        assert!(gates.is_open(&gate));
        assert!(gates.poll(at(1000)).is_empty(), "it may come back");
        gate.open_until(at(1600));
        assert!(gates.poll(at(1499)).is_empty());
        assert!(gates.poll(at(1600)).is_empty(), "counted anew");
        assert_eq!(gates.poll(at(2100)).len(), 1);
        assert!(!gates.is_open(&gate));
        gate.open_until(at(3000));
        assert_eq!(gates.poll(at(2200)).len(), 1);
        gate.shut();
        assert!(gates.poll(at(9000)).is_empty(), "its Child SAs are to go");
    }

    #[test]
    fn gateways_have_their_own_gates_and_are_forgotten_with_their_last_child() {
        let mut gates = Gates::default();
        let one = Arc::<Gate>::default();
        let other = Arc::new(Gate::closed());
        for gate in [&one, &one, &other] {
            gates.enter(gate, at(0));
        }
        assert!(gates.is_open(&one) && !gates.is_open(&other));
        gates.leave(&one);
        assert!(gates.is_open(&one));
        gates.leave(&one);
        gates.leave(&other);
        assert!(gates.0.is_empty());
    }
}
