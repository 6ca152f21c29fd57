//! The load of members, which guides redirects. Advisory: nothing else depends on it.

use crate::{
    command::{Outcome, Refusal},
    state::State,
};
use serde::{Deserialize, Serialize};

/// The load that a member's process measures for itself. Its SAs are counted from the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberLoad {
    /// IKE SAs established per second.
    pub setups: u32,
    /// Inner traffic in both directions, in Mbit/s.
    pub megabits: u32,
    /// CPU time of the process, in percent of all CPUs that it may use.
    pub cpu: u32,
}

impl MemberLoad {
    /// Whether this differs enough from the last report to be worth a log entry: in some figure by
    /// a quarter, and by more than the noise of an idle process.
    pub fn differs_from(self, reported: Self) -> bool {
        let differs =
            |now: u32, then: u32| now.abs_diff(then) >= (then / 4).max(5) || (now == 0 && then > 0);
        differs(self.setups, reported.setups)
            || differs(self.megabits, reported.megabits)
            || differs(self.cpu, reported.cpu)
    }
}

impl State {
    /// The load that a member's current process last reported; zero if it has not.
    pub fn load(&self, member: &str) -> MemberLoad {
        self.member(member).map(|m| m.load).unwrap_or_default()
    }

    pub(crate) fn record_load(
        &mut self,
        member: &str,
        incarnation: u128,
        load: MemberLoad,
    ) -> Result<Outcome, Refusal> {
        self.current(member, incarnation)?.load = load;
        Ok(Outcome::Applied)
    }
}
