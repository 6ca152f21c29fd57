//! The lease duration of each process. Members may be configured differently, as they are while an
//! operator changes the value, so a leader cannot rely on its own setting (invariant 2).

use crate::{
    Owner,
    command::{Outcome, Refusal},
    state::State,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// For how long a process goes on using the addresses of its gateways without a renewal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTerms {
    /// Counted from the process's request for a lease.
    pub grant: Duration,
    /// Counted from the end of the process's quorum lease, if it is the leader.
    pub overlap: Duration,
}

impl LeaseTerms {
    /// Terms that outlast both.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self {
            grant: self.grant.max(other.grant),
            overlap: self.overlap.max(other.overlap),
        }
    }
}

impl State {
    /// Terms that outlast those of every owner of a gateway, even an owner whose member has
    /// restarted with other terms, or belongs to the generation before.
    pub fn longest_lease_terms(&self) -> LeaseTerms {
        let all = self.gateways().map(|(_, gateway)| gateway.terms);
        all.fold(LeaseTerms::default(), LeaseTerms::max)
    }

    pub(crate) fn declare_lease_terms(
        &mut self,
        member: &str,
        incarnation: u128,
        terms: LeaseTerms,
    ) -> Result<Outcome, Refusal> {
        self.current(member, incarnation)?.terms = terms;
        let is_declarer = |o: &Owner| o.member == member && o.incarnation == incarnation;
        for gateway in self.body.gateways.values_mut() {
            if gateway.owner.as_ref().is_some_and(is_declarer) {
                gateway.terms = terms;
            }
        }
        Ok(Outcome::Applied)
    }
}
