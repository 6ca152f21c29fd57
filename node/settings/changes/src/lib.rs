//! The one door for changes of the policy (invariant 18).
//!
//! Every change passes [`admit`], whether it comes from a document, an edit, a rollback, a member's
//! file or a controller. The door runs all guards, works out the effects, and returns the only
//! value from which a log entry is made. There is no I/O, and the time is an argument.
//!
//! - `faults`: what is wrong with a policy by itself. `evergate check` and the doctor ask for these
//!   too.
//! - `guards`: what is wrong with a policy for this cluster.
//! - `effects`: the tunnels that end, and the people and networks that are affected.
//! - `consent`: the effects that need `force`.

mod change;
mod consent;
mod door;
pub mod effects;
mod faults;
mod guards;
mod read;
mod refusal;
#[cfg(test)]
mod tests;
mod warnings;

pub use change::{Change, Origin};
pub use door::{Admitted, Review, admit};
pub use faults::{EVERYBODY, Fault, Servers, added_faults, faults_of};
pub use read::ReadState;
pub use refusal::Refused;
