//! Versioning of the replicated format.
//!
//! During an upgrade, members of two releases apply the same log. Each process announces the
//! highest format version it supports ([`Command::AnnounceLevel`](crate::Command::AnnounceLevel)).
//! Once all support a version, apply switches to it, at the same entry on every member. Until then,
//! proposals and snapshots use nothing from it. There is no downgrade: a program that does not know
//! the cluster's version cannot read its log, and reports that.
//!
//! # How to change the format
//!
//! Increment [`Level::LATEST`], and tie every addition to the new version:
//! - a command is a new variant at the end of [`Command`](crate::Command), and
//!   [`Command::level`](crate::Command::level) returns the version that introduced it;
//! - a state field goes into a struct for that version, which follows the earlier versions' data in
//!   the snapshot and is written from that version on;
//! - a policy field has `#[serde(default, skip_serializing_if = …)]`, because the policy names its
//!   fields (see the module `document`), and [`Command::level`](crate::Command::level) of
//!   [`SetPolicy`](crate::Command::SetPolicy) returns the version required by a policy that uses
//!   it;
//! - any other change must keep the old form beside the new one, and be able to write both.
//!
//! `node/state/src/tests/formats` has snapshots and entries of each version, as originally written.

use crate::{
    command::{Command, Outcome, Refusal},
    state::State,
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A version of the replicated format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Level(pub u16);

impl Level {
    /// The first one, and the oldest that can be read.
    pub const FIRST: Self = Self(1);
    /// The latest that this program understands.
    pub const LATEST: Self = Self::FIRST;
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "level {}", self.0)
    }
}

impl Command {
    /// The format version that introduced this command; so far always the first.
    pub fn level(&self) -> Level {
        Level::FIRST
    }
}

impl State {
    /// The format version in which the state is written.
    pub fn level(&self) -> Level {
        self.body.level
    }

    pub(crate) fn announce_level(
        &mut self,
        name: &str,
        incarnation: u128,
        level: Level,
    ) -> Result<Outcome, Refusal> {
        self.current(name, incarnation)?.level = level;
        self.raise_level();
        Ok(Outcome::Applied)
    }

    /// Raises the format version to the highest that all members support.
    pub(crate) fn raise_level(&mut self) {
        let all = self.body.members.values().map(|m| m.level).min();
        self.body.level = self.body.level.max(all.unwrap_or_default());
    }
}
