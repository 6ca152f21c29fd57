//! Ends or replaces SAs for reasons that an SA's state machine cannot see: its traffic, the policy,
//! and decisions of the cluster. Lifetimes in seconds are timers of the state machine itself.

pub mod endings;
pub(crate) mod inactivity;
pub(crate) mod one_sided;
pub(crate) mod standing;
pub(crate) mod volume;
