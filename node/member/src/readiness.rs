//! Whether the cluster can count on a member. A rolling upgrade stops the next member as soon as
//! the last one is ready, so ready means that this member could take its place in the majority, and
//! take its gateways.

use crate::running::RunningMember;
use evergate_host::drift::DriftPart;
use evergate_state::Enrolment;

/// Maximum number of committed entries that a ready member has yet to apply: a few round trips'
/// worth under load.
const MAX_UNAPPLIED: u64 = 256;

impl RunningMember {
    /// Whether this member takes part in a working cluster and could serve a gateway now. The
    /// member need not own a gateway.
    pub fn is_ready(&self) -> bool {
        let coordinator = &self.coordinator;
        let mut needed = [DriftPart::Protection, DriftPart::Switch, DriftPart::Nat].into_iter();
        let works = !self.health.has_failed() && !needed.any(|part| self.drift.is_broken(part));
        works
            && !self.stopping.is_cancelled()
            && !coordinator.is_leaving()
            && coordinator.quorum.is_confirmed()
            && coordinator.cluster.unapplied() <= MAX_UNAPPLIED
            && self.has_joined()
    }

    /// Whether this member has its final role. A member that joins, or returns without its state,
    /// is a learner at first and does not count for the majority.
    fn has_joined(&self) -> bool {
        let cluster = &self.coordinator.cluster;
        let members = cluster.members();
        let same_name = members.iter().filter(|member| member.name == self.name);
        let joins = |e: &Enrolment| e.is_pending_for(cluster.id());
        let is_joining = self
            .replica
            .read(|s| s.enrolment(&self.name).is_some_and(joins));
        same_name.map(|member| member.id).eq([cluster.id()]) && !is_joining
    }
}
