//! The cluster as a relying party of OpenID Connect.
//!
//! [`Providers`] begins and finishes a sign-in by the authorisation code flow with PKCE. Nothing is
//! stored in between, so any member finishes what another has begun. [`follow()`] is the leader's
//! task: it asks the providers whether sign-ins still hold, and keeps the addresses that signing in
//! needs. A provider can also end a sign-in itself, by a [`Logout`].

mod claims;
mod discovery;
mod endpoints;
mod failures;
mod following;
mod log_events;
mod logout;
mod refresh;
mod requests;
mod sign_in;
#[cfg(test)]
mod tests;
mod token;
mod transaction;
mod transcript;

pub use claims::{Claims, Undecided, Unnamed};
pub use discovery::Providers;
pub use failures::CHECKS_FAILING;
pub use following::follow;
pub use logout::{Logout, end_sign_ins};
pub use refresh::Verdict;
pub use sign_in::{Begun, Purpose, Verified};
pub use token::Keys;
pub use transcript::Answer;

use evergate_model::UnixMillis;

/// Characters that are kept of a text from a provider or a browser.
const MAX_QUOTED: usize = 200;

/// The present time.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// On the cluster's clock, by which transactions expire.
    pub cluster: UnixMillis,
    /// By the calendar, with which the times in tokens are compared.
    pub calendar: UnixMillis,
}

/// The failure of a sign-in or a logout. The texts are meant for people, and have no token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OidcError {
    /// The request or the provider's answer is not acceptable.
    #[error("{0}")]
    Refused(String),
    /// The provider or the cluster cannot be used at present. A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

fn refused(why: impl Into<String>) -> OidcError {
    OidcError::Refused(why.into())
}

/// Passes if the condition holds.
fn require(condition: bool, otherwise: &str) -> Result<(), OidcError> {
    condition.ok_or_else(|| refused(otherwise))
}

/// A foreign text as a page or a log can show it: short, printable and without markup.
fn quoted(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || " .,:;_-/()'{}".contains(c);
    let kept = text.chars().take(MAX_QUOTED);
    kept.map(|c| if is_plain(c) { c } else { '?' }).collect()
}
