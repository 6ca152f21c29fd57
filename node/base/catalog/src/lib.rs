//! Declarations of log events and limits, and the reference tables that are derived from them.
//!
//! This crate contains only the macros and types for such declarations. Each crate declares its own
//! events with [`events!`] and logs them with [`log!`], and each limit is declared with [`limits!`]
//! beside the code that enforces it. An edit therefore rebuilds nothing below the crate that it
//! concerns.
//!
//! The linker collects the declarations of all crates in a program. A test of that program turns
//! them into a [`Table`], and compares the table with the manual.

mod event;
mod limit;
mod table;

pub use event::EventDeclaration;
#[doc(hidden)]
pub use inventory;
pub use limit::{LimitDeclaration, Quantity};
pub use table::{Table, prose};

/// The target of all spans that belong to traces, and so not into the log.
pub const TRACE_TARGET: &str = "evergate_trace";
