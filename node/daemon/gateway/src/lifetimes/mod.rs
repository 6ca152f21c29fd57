//! Ends or replaces SAs for reasons that an SA's state machine cannot see: its traffic, the policy,
//! and decisions of the cluster. Lifetimes in seconds are timers of the state machine itself.

pub(crate) mod dpd_on_demand;
pub(crate) mod inactivity;
pub(crate) mod reauthorization;
mod rechecks;
pub mod terminations;
pub(crate) mod volume;
