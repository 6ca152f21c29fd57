//! Leases: the right of a process to use its virtual gateways' addresses, bounded in time.
//!
//! Nothing here is needed for "no IV twice", which rests on epochs and reservations alone. Leases
//! keep two members from answering for one address at the same time, as long as clock *rates*
//! differ by less than [`LeaseTiming::drift_ppm`].
//!
//! - A process ([`Holder`]) asks the Raft leader for all gateways it owns in its applied state. A
//!   grant is valid for [`LeaseTiming::grant`] from when the request was *sent*, by the holder's
//!   clock. The leader counts from receipt, so whatever the message delays, the lease has expired
//!   by the time the leader thinks so.
//! - The leader ([`Grantor`]) grants only while its quorum lease is valid
//!   ([`LeaseTiming::quorum_until`]), so it has stopped by the time another leader is elected. A
//!   lease may outlive its leader: a new leader grants at once on request, and does not reassign
//!   from unresponsive owners while a lease from its predecessor may be valid.
//! - A leader's own leases outlast its quorum lease by [`LeaseTiming::overlap`], so it keeps them
//!   if followers are briefly unresponsive: in that time it is re-elected, or a new leader renews
//!   them. A new leader waits that long before reassigning its predecessor's gateways, provided it
//!   knows that the predecessor applied this bound: see [`Holder::lead`] and
//!   [`Holder::former_leader`].
//! - Members may have different timing. Every duration is that of the process which is bound by it:
//!   a request names its lease, the state has the [`LeaseTerms`] of unresponsive owners, and a
//!   follower's answer states how long it holds its vote.
//!
//! Pure: time is an argument. Times come from a clock that keeps running during suspend
//! (`CLOCK_BOOTTIME`), and mean nothing on another machine.
//!
//! ```
//! use evergate_model::GatewayId;
//! use evergate_ownership::lease::{BootTime, Grantor, Holder, LeaseTiming};
//! use evergate_state::Owner;
//! use std::time::Duration;
//!
//! let at = |ms| BootTime(Duration::from_millis(ms));
//! let process = |name: &str| Owner { member: name.to_owned(), incarnation: 1 };
//! let (timing, owner, gateway, epoch) = (LeaseTiming::default(), process("m2"), GatewayId(1), 1);
//! let mut leader = Grantor::new(timing, 1, process("m1"), None, timing.terms(), at(0));
//! let mut holder = Holder::new(timing, owner.clone());
//!
//! // The request takes 20 ms, and the lease lasts 350 ms.
//! let request = holder.request(at(0), vec![(gateway, epoch)]);
//! holder.granted(&leader.grant(&request, at(20), BootTime::FOREVER, |_| Some(epoch))?);
//! assert!(holder.may_act(gateway, epoch, at(340)));
//!
//! // The holder stops before the leader may reassign.
//! assert!(!holder.may_act(gateway, epoch, at(360)));
//! assert!(!leader.reassign(gateway, epoch, Some(&owner), at(360)));
//! assert!(leader.reassign(gateway, epoch, Some(&owner), at(380)));
//! # Ok::<(), evergate_ownership::lease::Denied>(())
//! ```

mod delays;
mod grantor;
mod holder;
mod holdover;
#[cfg(test)]
mod tests;

pub use delays::{Delays, recommended_ms};
pub use grantor::{Denied, Grantor};
pub use holder::Holder;
pub use holdover::{Holdover, HoldoverFacts, Permission, Watch};

use evergate_model::GatewayId;
use evergate_state::{LeaseTerms, Owner};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The unit by which measurements lengthen a lease. On a fast network the measurements add nothing.
const LENGTHENING_STEP: Duration = Duration::from_millis(100);

/// The most that measurements add to a lease: enough for round trips of 150 ms and syncs of a
/// second.
const MAX_LENGTHENING: Duration = Duration::from_secs(7);

/// A point in time on the boot-time clock of one machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime(pub Duration);

impl BootTime {
    /// The maximum time, used as the quorum lease expiry of a single-member cluster.
    pub const FOREVER: Self = Self(Duration::MAX);

    /// Adds a duration, saturating.
    #[must_use]
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span))
    }

    /// Time remaining until the given instant; zero if it has passed.
    pub fn until(self, then: Self) -> Duration {
        then.0.saturating_sub(self.0)
    }
}

/// The lease timing of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LeaseTiming {
    /// Lease duration. It determines the service gap after a kill. It must outlast an election, or
    /// the leader's death would stop the surviving members.
    pub grant: Duration,
    /// Renewal interval. Two lost messages in a row must not cost the lease.
    pub renew: Duration,
    /// Maximum rate difference between two clocks, in parts per million.
    pub drift_ppm: u32,
    /// Raft's longest election timeout, which is how long its followers refuse votes after they
    /// last heard from a leader.
    pub election_timeout_max: Duration,
    /// Safety margin subtracted from the leader's quorum lease, for delays not bounded elsewhere.
    pub margin: Duration,
}

impl Default for LeaseTiming {
    /// 350 ms, renewed every 40 ms; clocks that differ by 1 %, which is a hundred times what
    /// crystals do, so that it also covers a clock that is being slewed.
    fn default() -> Self {
        Self {
            grant: Duration::from_millis(350),
            renew: Duration::from_millis(40),
            drift_ppm: 10_000,
            election_timeout_max: Duration::from_millis(100),
            margin: Duration::from_millis(10),
        }
    }
}

impl LeaseTiming {
    /// Timing for a single-member cluster: leases never expire, as there is no other owner. The
    /// store admits only one process at a time.
    pub const ALONE: Self = Self {
        grant: Duration::MAX,
        renew: Duration::from_secs(1),
        drift_ppm: 0,
        election_timeout_max: Duration::from_millis(100),
        margin: Duration::ZERO,
    };

    /// Time to wait on the local clock to be sure that another clock has counted `span`.
    pub fn with_drift(&self, span: Duration) -> Duration {
        span.saturating_add(self.drift(span))
    }

    /// The end of the leader's quorum lease, given that a quorum acknowledged a message sent at
    /// `last_quorum_acked`. No follower votes for another leader before then. A single-member
    /// cluster uses [`BootTime::FOREVER`] instead.
    pub fn quorum_until(&self, last_quorum_acked: BootTime) -> BootTime {
        let whole = self.election_timeout_max;
        let sure = whole.saturating_sub(self.drift(whole));
        last_quorum_acked.after(sure.saturating_sub(self.margin))
    }

    /// Time by which a leader's own leases outlast its quorum lease, to cover an election: one more
    /// timeout for followers to start an election, and the rest for the votes and its request to
    /// the new leader.
    pub fn overlap(&self) -> Duration {
        self.election_timeout_max * 2
    }

    /// Expiry of a leader's own leases, if its quorum lease ends at `quorum_until`.
    pub(crate) fn own_until(&self, quorum_until: BootTime) -> BootTime {
        let overlap = self.overlap();
        quorum_until.after(overlap.saturating_sub(self.drift(overlap)))
    }

    /// Returns the parts of this timing that other members must know.
    pub fn terms(&self) -> LeaseTerms {
        LeaseTerms {
            grant: self.grant,
            overlap: self.overlap(),
        }
    }

    /// The shortest lease that outlasts an election: one timeout in which followers still trust the
    /// dead leader, one to start an election, and one for the votes, the first entry and the
    /// request to the new leader. The last renewal may also be one interval old.
    pub fn shortest_grant(&self) -> Duration {
        self.election_timeout_max * 3 + self.renew
    }

    /// The lease that suits a cluster with this `round_trip` and `sync` time, in steps of 100 ms.
    /// It allows for the transit time of a renewal. For an owner without holdover it also outlasts
    /// an election, which needs about six round trips and syncs.
    pub fn suitable_grant(
        &self,
        round_trip: Duration,
        sync: Duration,
        holds_over: bool,
    ) -> Duration {
        let more = if holds_over {
            round_trip
        } else {
            (round_trip + sync) * 6
        };
        let steps = more.min(MAX_LENGTHENING).as_millis() / LENGTHENING_STEP.as_millis();
        self.grant + LENGTHENING_STEP * u32::try_from(steps).unwrap_or_default()
    }

    /// Validates the values.
    ///
    /// # Errors
    /// If a value is invalid. The error is a message for the operator.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.renew.is_zero() || self.renew * 3 > self.grant {
            return Err("a lease must last for at least three renewals");
        }
        if self.drift_ppm > 200_000 {
            return Err("clock rates must not differ by more than 20 %");
        }
        if self.election_timeout_max <= self.margin * 2 {
            return Err("the election timeout leaves a leader no time to grant leases");
        }
        if self.grant < self.shortest_grant() {
            return Err(
                "a lease must outlast an election, or the death of the leader stops all members: expected at least three times election_max plus renew",
            );
        }
        Ok(())
    }

    fn drift(&self, span: Duration) -> Duration {
        // Add 2 ppm to cover rounding.
        span.mul_f64(f64::from(self.drift_ppm + 2) / 1e6)
    }
}

/// A lease request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RenewalRequest {
    /// Increases with each request of the process; echoed in the response.
    pub id: u64,
    /// The requesting process.
    pub owner: Owner,
    /// The gateways that the process believes it owns, with their epochs. If empty, the request
    /// only signals liveness.
    pub gateways: Vec<(GatewayId, u32)>,
    /// Time since the process sent the latest request that was answered.
    pub unheard: Duration,
    /// How long the process will use a grant.
    pub lease: Duration,
}

impl RenewalRequest {
    /// Whether the process has had no response for so long that it is granted nothing until it
    /// receives one. Grants it never receives would only keep its gateways from others.
    fn is_deaf(&self) -> bool {
        self.unheard > self.lease / 2
    }
}

/// The response to a lease request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// The request's ID.
    pub id: u64,
    /// The Raft term of the grant.
    pub term: u64,
    /// The leader.
    pub leader: Owner,
    /// The gateways that the process may act for. Requested gateways that are missing here belong
    /// to another process.
    pub gateways: Vec<(GatewayId, u32)>,
}
