//! Processes that lose contact with the leader again and again.

use crate::lease::BootTime;
use evergate_state::Owner;
use std::{collections::BTreeMap, time::Duration};

/// A process that returns twice within this time is held down for as long.
const HOLD_DOWN: Duration = Duration::from_secs(120);

/// The reconnection times of each process that has had a lease in this term.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Flapping(BTreeMap<Owner, Returns>);

#[derive(Clone, Debug, Default, Hash)]
struct Returns {
    last: Option<BootTime>,
    held_until: BootTime,
}

impl Flapping {
    /// Notes that a process has a lease, after it had none.
    pub(super) fn appeared(&mut self, owner: &Owner, now: BootTime) {
        let Some(returns) = self.0.get_mut(owner) else {
            self.0.insert(owner.clone(), Returns::default());
            return;
        };
        let before = returns.last.replace(now);
        if before.is_some_and(|before| now < before.after(HOLD_DOWN)) {
            returns.held_until = now.after(HOLD_DOWN);
        }
    }

    pub(super) fn is_held_down(&self, owner: &Owner, now: BootTime) -> bool {
        self.0.get(owner).is_some_and(|r| now < r.held_until)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&Owner) -> bool) {
        self.0.retain(|owner, _| keep(owner));
    }
}
