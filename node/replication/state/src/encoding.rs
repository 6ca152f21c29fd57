//! Entries of the log as bytes.
//!
//! ```text
//! version (1) | time | number of commands | commands
//! ```
//! In format 3, each command is a [`section`]. No command of format 2 begins with
//! the byte of an encoding, so an entry may have both kinds, as it does when the format is raised.

use crate::{
    Command, Entry, FormatVersion, migration,
    section::{self, NAMED, POSITIONAL, Unencodable},
};
use evergate_model::UnixMillis;

/// The first byte of an entry.
const VERSION: u8 = 2;

/// The reason why an entry cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The entry is in no format that this program knows.
    #[error("cannot be decoded; another version of the program wrote it")]
    Unknown,
    /// The entry needs a [`Migration`](crate::Migration).
    #[error("is from a release before 0.2.0, and was not migrated")]
    NotMigrated,
}

impl Command {
    /// Appends this command as a cluster in this format has it in its entries.
    ///
    /// # Errors
    /// If the format lacks the command.
    // Inlined, so that the hot path is optimised with the caller in every profile.
    #[inline]
    pub fn encode(&self, format: FormatVersion, out: &mut Vec<u8>) -> Result<(), Unencodable> {
        if format < FormatVersion::THIRD {
            migration::write_command(self, out).map_err(|_| Unencodable)
        } else if self.is_hot() {
            section::write_positional(self, out)
        } else {
            write_named(self, out)
        }
    }

    /// Whether handshakes or traffic cause this command. Its position in [`Command`] is then a part
    /// of the format.
    pub(crate) fn is_hot(&self) -> bool {
        matches!(
            self,
            Self::PutSas { .. }
                | Self::Counters { .. }
                | Self::ReportReplayEdges { .. }
                | Self::ReportUsage { .. }
                | Self::RemoveSas { .. }
                | Self::ExtendReservations { .. }
                | Self::LeaseAddresses { .. }
                | Self::ReportIkeUsage { .. }
                | Self::UpdateSessions { .. }
                | Self::ReportEvents(_)
                | Self::AdvanceHalfOpen { .. }
                | Self::MoveSas(_)
        )
    }
}

// These two are not generic, so an inlining caller does not compile CBOR for every command again.
fn write_named(command: &Command, out: &mut Vec<u8>) -> Result<(), Unencodable> {
    section::write_named(command, out)
}

fn read_named(bytes: &mut &[u8]) -> Option<Command> {
    section::read_named(bytes)
}

impl Entry {
    /// The bytes that precede the [encoded](Command::encode) commands of an entry.
    ///
    /// # Panics
    /// Never: plain numbers can be encoded into memory.
    pub fn head(at: UnixMillis, commands: usize) -> Vec<u8> {
        postcard::to_vec(&(VERSION, at, commands)).expect("plain numbers into memory")
    }

    /// Reads an entry.
    ///
    /// # Errors
    /// If it has a command that a program for formats up to `known` would not understand.
    #[inline]
    pub fn decode(bytes: &[u8], known: FormatVersion) -> Result<Self, DecodeError> {
        Self::decode_with(bytes, |bytes| {
            let command = match bytes.first() {
                Some(&NAMED | &POSITIONAL) if known < FormatVersion::THIRD => None,
                Some(&NAMED) => read_named(bytes),
                Some(&POSITIONAL) => section::read_positional(bytes).filter(Command::is_hot),
                _ => Some(migration::read_command(bytes)?),
            };
            command
                .filter(|command| command.format_version() <= known)
                .ok_or(DecodeError::Unknown)
        })
    }

    /// Reads an entry, with a function that takes one command from the start of some bytes.
    pub(crate) fn decode_with(
        bytes: &[u8],
        mut take: impl FnMut(&mut &[u8]) -> Result<Command, DecodeError>,
    ) -> Result<Self, DecodeError> {
        let head = postcard::take_from_bytes::<(u8, UnixMillis, usize)>(bytes);
        let Ok(((VERSION, at, count), mut rest)) = head else {
            return Err(DecodeError::Unknown);
        };
        let commands = (0..count)
            .map(|_| take(&mut rest))
            .collect::<Result<_, _>>()?;
        let is_whole = rest.is_empty();
        is_whole
            .then_some(Self { at, commands })
            .ok_or(DecodeError::Unknown)
    }
}
