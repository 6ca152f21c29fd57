//! Whether the cluster can count on a member. A rolling upgrade stops the next member as soon as
//! the last one is ready, so ready means that this member could take its place in the majority, and
//! take its gateways.

use crate::{
    cluster::MemberContext, gateways::ServedGateway, progress::STALLED_CHECKS,
    running::RunningMember,
};
use evergate_host::drift::DriftPart;
use evergate_state::Enrolment;

/// Maximum number of committed entries that a ready member has yet to apply: a few round trips'
/// worth under load.
const MAX_UNAPPLIED: u64 = 256;

impl RunningMember {
    /// Whether this member takes part in a working cluster and could serve a gateway now. The
    /// member need not own a gateway.
    pub fn is_ready(&self) -> bool {
        self.why_not_ready().is_none()
    }

    /// Why this member is not [ready](Self::is_ready), in words that follow its name.
    pub fn why_not_ready(&self) -> Option<&'static str> {
        let coordinator = &self.coordinator;
        let mut needed = [DriftPart::Protection, DriftPart::Switch, DriftPart::Nat].into_iter();
        if self.health.has_failed() {
            Some("has failed: see `ctl doctor`")
        } else if needed.any(|part| self.drift.is_broken(part)) {
            Some("cannot install its rules in the kernel: see `ctl doctor`")
        } else if self.stopping.is_cancelled() || coordinator.is_leaving() {
            Some("is stopping")
        } else if !coordinator.quorum.is_confirmed() {
            Some("is not in touch with a majority")
        } else if coordinator.cluster.unapplied() > MAX_UNAPPLIED {
            Some("is still applying the log")
        } else if !self.has_joined() {
            Some("is still joining")
        } else if self.streams.is_catching_up() && self.gateways.all().is_empty() {
            Some("is still receiving connections and routes")
        } else {
            None
        }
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

impl MemberContext {
    /// Whether the workers are stalled, and a restart would help. Without a majority or a working
    /// disk, a restart would only end the forwarding (invariant 12). For a member that is alone,
    /// each call counts as a check.
    pub fn is_hung(&self) -> bool {
        let coordinator = &self.coordinator;
        let is_stalled = match coordinator.is_alone() {
            true => {
                let checks = self.gateways.all().into_iter().map(|s| s.check_progress());
                checks.fold(0, u32::max) >= STALLED_CHECKS
            }
            false => coordinator.uplinks.progress().is_stalled,
        };
        is_stalled && coordinator.quorum.lost_for().is_none() && !self.health.has_failed()
    }

    /// Whether a load balancer should deliver the packets for a gateway here: this member serves
    /// the gateway with a valid lease or in holdover, or the gateway is shared and this member
    /// attracts its address.
    pub fn attracts(&self, name: &str) -> bool {
        let policy = self.gateways.parts.policy.load();
        let Some(gateway) = policy.gateways.iter().find(|g| g.name == name) else {
            return false;
        };
        let is_sibling = |served: &ServedGateway| {
            let config = served.config.as_ref();
            config.is_some_and(|config| policy.are_siblings(config.id, gateway.id))
        };
        let is_owner = self.gateways.served().borrow().iter().any(is_sibling);
        let may_relay =
            gateway.shared && !self.health.has_failed() && !self.stopping.is_cancelled();
        is_owner || (may_relay && self.coordinator.volunteers(&self.replica, gateway))
    }
}
