//! The only way to start tasks and threads. Each has a name, and is of one of two kinds:
//!
//! - The failure of an *essential* task ends the process before any destructor runs, as a kill
//!   does. Filters stay in the kernel, and the fencer starts the takeover.
//! - A panic in *contained* work loses only that request, datagram or SA, and is
//!   [remembered](contained_panics). If it ended the process, a retransmission would end each
//!   successor in turn.
//!
//! Tasks that libraries start are contained. Nothing ends a process before it calls [`supervise`].

#![allow(clippy::disallowed_methods, reason = "this crate wraps them")]

mod panics;
mod task;

pub use panics::{
    ContainedPanic, contain, contain_future, contained_panics, end_supervision, restarting,
    supervise,
};
pub use task::Task;

#[cfg(test)]
mod tests;
