//! A state with everything in it that a release can store, and the credentials to log in with.
//!
//! ```text
//! m1/, …         the files of each member: evergate.toml, its keys, and state.tar.gz
//! cluster.backup
//! listings/      what the release has listed before it stopped
//! logins/        the files of strongSwan and of the API's callers, and logins.json, which says
//!                who must be admitted and who refused
//! ```
//! Tokens, invitations, sign-ins and certificates expire by the calendar. All programs therefore
//! run with a shifted one: a state is made on `MADE`, and opened on `OPENED`.

mod document;
mod fill;
mod listings;
mod logins;
mod make;
mod open;
mod stage;
mod swanctl;

pub use make::make;
pub use open::Frozen;

/// 10 June 2026, in days since 1970. It is in the past so that the shift is always tested.
const MADE: u64 = 20_614;

/// Two days later, and so after the time of day at which the state was made.
const OPENED: u64 = MADE + 2;

const LISTINGS: &str = "listings";
const LOGINS: &str = "logins";

/// The members that hold a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A cluster of one member. Half of its contents are in a snapshot, and half only in the log.
    One,
    /// The same with three members. The third has stopped before the second half.
    Three,
    /// A standalone member that has taken no snapshot yet.
    Standalone,
}

impl Shape {
    /// All shapes.
    pub const ALL: [Self; 3] = [Self::One, Self::Three, Self::Standalone];

    /// Its name, which is that of its directory in a release's.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::One => "one",
            Self::Three => "three",
            Self::Standalone => "standalone",
        }
    }

    /// The number of members.
    #[must_use]
    pub fn members(self) -> usize {
        match self {
            Self::One | Self::Standalone => 1,
            Self::Three => 3,
        }
    }
}
