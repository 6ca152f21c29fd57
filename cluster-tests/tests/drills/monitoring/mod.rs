//! How an operator learns what is wrong.

mod capturing;
mod diagnosis;
mod doctor;
mod failing_tunnel;
mod faults;
pub(crate) mod health;
mod metrics;
mod traces;
