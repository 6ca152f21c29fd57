//! The fencer: a second process of a member, which fences the member when it dies and notifies the
//! other members.
//!
//! The member sends the fencer a [`FenceOrder`]. When the member's [`ExitWatch`] fires, the fencer
//! closes the dead-man switch, removes the addresses, and only then sends the member's fence proof
//! to the others ([`fence_and_notify`]), so that they need not wait for a lease. If any of that
//! fails, leases decide as if there were no fencer.
//!
//! A fencer is the member's child or a standalone process ([`run_as_child`], [`serve`]), or it is
//! the member's parent and restarts the member ([`supervise`]).

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod confine;
mod delivery;
mod error;
mod exit_watch;
mod fence_host;
mod fence_order;
mod log_events;
mod procedure;
mod restart;

pub use error::FencerError;
pub use exit_watch::ExitWatch;
pub use fence_host::{run_as_child, serve};
pub use fence_order::{Contacts, FenceOrder, FencerChannel};
pub use procedure::{Ending, FenceHost, fence_and_notify};
pub use restart::{TRY_AGAIN, supervise};
