//! Versioning of the replicated format.
//!
//! During an upgrade, members of two releases apply the same log. Each process announces the
//! highest format version it supports
//! ([`Command::AnnounceFormatVersion`](crate::Command::AnnounceFormatVersion)). Once all support a
//! version, the operator may raise the format to it
//! ([`Command::RaiseFormatVersion`](crate::Command::RaiseFormatVersion)). Until then, proposals,
//! snapshots and the other files in the state directory use nothing from it, and every member can
//! go back to its earlier release. Afterwards that release cannot read the log, and reports that.
//!
//! # How to change the format
//!
//! Increment [`FormatVersion::LATEST`] once after a release, and tie every addition to the new
//! version. The compiler asks for the version of each new command (in `commands`), and of each new
//! field or value of the policy (in `policy`). [`FormatVersion::check`] is then the only gate: no
//! feature asks for the format itself.
//! - A command is a new variant at the end of [`Command`], and [`Command::format_version`] returns
//!   the version that introduced it.
//! - A field of the state or of a command has `#[serde(default)]`, and only a command of the new
//!   version gives it another value. A new part of the state is listed in the module `snapshot`.
//! - A policy field has `#[serde(default, skip_serializing_if = …)]`.
//! - Until the format is raised, apply does with an existing command what it has done before.
//!
//! The module `migration` has the layouts of earlier formats. `cluster-tests/frozen` has the
//! entries, snapshots and state directories of each release.

mod commands;
mod policy;

use crate::{
    command::{Command, Outcome, Refusal},
    state::State,
};
use evergate_ike::policy::Policy;
use policy::{Need, Versioned};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A version of the replicated format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FormatVersion(pub u16);

impl FormatVersion {
    /// What a process counts as supporting until it has announced its version.
    pub(crate) const UNANNOUNCED: Self = Self(1);
    /// The version of release 0.2.0, and the oldest in which a cluster can run.
    pub const SECOND: Self = Self(2);
    /// The version of release 0.3.0.
    pub const THIRD: Self = Self(3);
    /// The latest version that this program understands.
    pub const LATEST: Self = Self::THIRD;
}

impl Default for FormatVersion {
    fn default() -> Self {
        Self::SECOND
    }
}

impl fmt::Display for FormatVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {}", self.0)
    }
}

/// A change that the members of the previous release could not read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{what} needs {needed} of the replicated format; nothing was changed, upgrade all members and run `evergate ctl upgrade --finalize` first"
)]
pub struct NotYet {
    /// The setting as a file spells it, or "this".
    what: String,
    /// The version that introduced it.
    needed: FormatVersion,
}

impl FormatVersion {
    /// Checks that this format has these commands.
    ///
    /// # Errors
    /// If a command, or a setting in it, is of a later version.
    pub fn check(self, commands: &[Command]) -> Result<(), NotYet> {
        self.gate(|| commands.iter().filter_map(Command::needs).max())
    }

    /// Checks in advance that this format has all settings of a policy.
    ///
    /// # Errors
    /// If a setting is of a later version.
    pub fn check_policy(self, policy: &Policy) -> Result<(), NotYet> {
        self.gate(|| policy.needs())
    }

    fn gate(self, need: impl FnOnce() -> Need) -> Result<(), NotYet> {
        if self >= Self::LATEST {
            return Ok(());
        }
        match need() {
            Some((needed, what)) if needed > self => Err(NotYet { what, needed }),
            _ => Ok(()),
        }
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
        // A cluster without a policy is new: there is no earlier release to go back to.
        if self.policy_version() == 0 && self.members_below(version).is_empty() {
            self.body.format_version = self.body.format_version.max(version);
        }
        Ok(Outcome::Applied)
    }

    /// Raises the format version, if all members support it. It never drops.
    pub(crate) fn raise_format_version(
        &mut self,
        version: FormatVersion,
    ) -> Result<Outcome, Refusal> {
        if version > self.body.format_version {
            let members = self.members_below(version);
            if !members.is_empty() {
                return Err(Refusal::FormatUnsupported { version, members });
            }
            self.body.format_version = version;
        }
        Ok(Outcome::Applied)
    }

    /// The members whose latest process has not announced support for this version.
    fn members_below(&self, version: FormatVersion) -> Vec<String> {
        let below = self.members().filter(|(_, m)| m.format_version < version);
        below.map(|(name, _)| name.to_owned()).collect()
    }
}
