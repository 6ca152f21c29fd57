//! Versioning of the replicated format.
//!
//! During an upgrade, members of two releases apply the same log. Each process announces the
//! highest format version it supports
//! ([`Command::AnnounceFormatVersion`](crate::Command::AnnounceFormatVersion)). Once all support a
//! version, apply switches to it, at the same entry on every member. Until then, proposals and
//! snapshots use nothing from it. There is no downgrade: a program that does not know the cluster's
//! version cannot read its log, and reports that.
//!
//! # How to change the format
//!
//! Increment [`FormatVersion::LATEST`], and tie every addition to the new version:
//! - a command is a new variant at the end of [`Command`](crate::Command), and
//!   [`Command::format_version`](crate::Command::format_version) returns the version that
//!   introduced it;
//! - a state field goes into a struct for that version, which follows the earlier versions' data in
//!   the snapshot and is written from that version on;
//! - a policy field has `#[serde(default, skip_serializing_if = …)]`, because the policy names its
//!   fields (see the module `document`), and
//!   [`Command::format_version`](crate::Command::format_version) of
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
pub struct FormatVersion(pub u16);

impl FormatVersion {
    /// The first version, and the oldest that can be read.
    pub const FIRST: Self = Self(1);
    /// The latest version that this program understands.
    pub const LATEST: Self = Self::FIRST;
}

impl Default for FormatVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for FormatVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {}", self.0)
    }
}

impl Command {
    /// The format version that introduced this command; so far always the first.
    pub fn format_version(&self) -> FormatVersion {
        FormatVersion::FIRST
    }
}

impl State {
    /// The format version in which the state is written.
    pub fn format_version(&self) -> FormatVersion {
        self.body.format_version
    }

    pub(crate) fn announce_format_version(
        &mut self,
        name: &str,
        incarnation: u128,
        version: FormatVersion,
    ) -> Result<Outcome, Refusal> {
        self.current(name, incarnation)?.format_version = version;
        self.raise_format_version();
        Ok(Outcome::Applied)
    }

    /// Raises the format version to the highest that all members support.
    pub(crate) fn raise_format_version(&mut self) {
        let all = self.body.members.values().map(|m| m.format_version).min();
        self.body.format_version = self.body.format_version.max(all.unwrap_or_default());
    }
}
