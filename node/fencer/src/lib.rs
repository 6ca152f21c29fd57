//! The fencer: a second process of a member, which says when the first is dead.
//!
//! The member leaves it a [`Will`]. When the member's [`Lifeline`] is cut, the fencer closes the
//! dead-man switch, removes the addresses, and only then sends the member's death certificate to
//! the others ([`testify`]), so that they need not wait for a lease. If any of that fails, leases
//! decide as if there were no fencer.
//!
//! A fencer is the member's child or stands alone ([`attend`], [`serve`]), or it is its parent and
//! starts it again ([`supervise`]).

mod confine;
mod delivery;
mod duty;
mod error;
mod lifeline;
mod log_events;
mod post;
mod restart;
mod will;

pub use duty::{Ending, Post, testify};
pub use error::FencerError;
pub use lifeline::Lifeline;
pub use post::{attend, serve};
pub use restart::{TRY_AGAIN, supervise};
pub use will::{Contacts, FencerChannel, Will};
