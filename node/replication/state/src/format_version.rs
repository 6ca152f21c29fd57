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
//! Increment [`FormatVersion::LATEST`], and tie every addition to the new version. The
//! compiler asks for the version of each new command (in `commands`), and of each new field or
//! value of the policy (in `policy`):
//! - a command is a new variant at the end of [`Command`](crate::Command), and
//!   [`Command::format_version`](crate::Command::format_version) returns the version that
//!   introduced it;
//! - a state field goes into a struct for that version, which follows the earlier versions' data in
//!   the snapshot and is written from that version on;
//! - a policy field has `#[serde(default, skip_serializing_if = …)]`, because the policy names its
//!   fields (see the module `document`);
//! - any other change must keep the old form beside the new one, and be able to write both. That
//!   includes what apply does with an existing command.
//!
//! `cluster-tests/frozen` has the entries, snapshots and state directories of each release.

mod commands;
mod policy;

use crate::{
    command::{Outcome, Refusal},
    state::State,
};
use evergate_ike::policy::Policy;
use policy::Versioned;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A version of the replicated format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FormatVersion(pub u16);

impl FormatVersion {
    /// The first version, and the oldest that can be read.
    pub const FIRST: Self = Self(1);
    /// The version that adds the first policy settings after release 0.1.0.
    pub const SECOND: Self = Self(2);
    /// The version of release 0.3.0.
    pub const THIRD: Self = Self(3);
    /// The latest version that this program understands.
    pub const LATEST: Self = Self::THIRD;

    /// The version that a policy needs and a setting that needs it, unless the first version will
    /// do.
    pub fn needed_by(policy: &Policy) -> Option<(Self, String)> {
        policy.needs()
    }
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
            let kept_records = self.keeps_records();
            self.body.format_version = version;
            if !kept_records {
                self.begin_address_history();
            }
        }
        Ok(Outcome::Applied)
    }

    /// The members whose latest process has not announced support for this version.
    fn members_below(&self, version: FormatVersion) -> Vec<String> {
        let below = self.members().filter(|(_, m)| m.format_version < version);
        below.map(|(name, _)| name.to_owned()).collect()
    }
}
