//! The formats of earlier releases. No other module knows their layouts.
//!
//! | written by | format | here |
//! | --- | --- | --- |
//! | release 0.2.0 | 2 | read and written, until the upgrade is finalised |
//! | builds before 0.2.0 | 2, in the *early* layout | read once, by a [`Migration`] |
//! | release 0.1.0 | 1 | likewise |
//!
//! A migration replays old commands by today's rules. Those differ from the old rules only in what
//! they do to SAs, but members that replay one log must agree on everything. A migration therefore
//! takes one member's copy, ends its SAs, and makes it the first snapshot of a new generation.

mod layout;
mod reader;
mod snapshot;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use snapshot::{read_snapshot, write_snapshot};

use crate::{
    Command, DecodeError, Enrolment, EnrolmentStage, Entry, FormatVersion, Outcome, RecordCommand,
    SnapshotError,
    calendar::Calendar,
    state::{Body, State},
};
use evergate_ike::policy::{Policy, Source};
use layout::{EARLY, Layout, PREVIOUS};
use reader::Reader;
use snapshot::Age;
use std::collections::BTreeSet;
use writer::Writer;

/// Appends a command in the previous release's layout.
pub(crate) fn write_command(command: &Command, out: &mut Vec<u8>) -> writer::Result<()> {
    Writer(out).write(command)
}

/// Takes a command in the previous release's layout from the start of `bytes`.
pub(crate) fn read_command(bytes: &mut &[u8]) -> Result<Command, DecodeError> {
    let command = take_command(&PREVIOUS, bytes)?;
    // Every log of format 1 begins with this announcement.
    if announced(&command).is_some_and(|version| version < FormatVersion::SECOND) {
        return Err(DecodeError::NotMigrated);
    }
    Ok(command)
}

fn take_command(layout: &'static Layout, bytes: &mut &[u8]) -> Result<Command, DecodeError> {
    let mut reader = Reader {
        layout,
        rest: bytes,
    };
    let command = reader.read().map_err(|_| DecodeError::Unknown)?;
    *bytes = reader.rest;
    Ok(command)
}

fn read_entry(layout: &'static Layout, bytes: &[u8]) -> Result<Entry, DecodeError> {
    Entry::decode_with(bytes, |bytes| take_command(layout, bytes))
}

fn announced(command: &Command) -> Option<FormatVersion> {
    match command {
        Command::AnnounceFormatVersion { version, .. } => Some(*version),
        _ => None,
    }
}

/// The policy of a command that has it whole. Release 0.2.0 uses those only in format 1.
fn whole_policy(command: &Command) -> Option<&Policy> {
    match command {
        Command::SetPolicy { policy, .. } | Command::TryPolicy { policy, .. } => Some(policy),
        _ => None,
    }
}

fn calendar_offset(command: &Command) -> Option<i64> {
    match command {
        Command::ChangeRecords(change) => match **change {
            RecordCommand::SetCalendarOffset { offset, .. } => Some(offset),
            _ => None,
        },
        _ => None,
    }
}

/// Whether an entry proves that its log is in the early layout.
///
/// The two layouts of format 2 differ in the commands for people and in that for the calendar. The
/// former follow a policy with a portal, which only the early builds have set whole. The latter
/// has a field more in release 0.2.0, a time, whose bytes are never a command.
fn proves_early_layout(entry: &[u8]) -> bool {
    let is_proof = |command: &Command| {
        whole_policy(command).is_some_and(|policy| !policy.access.is_empty())
            || calendar_offset(command).is_some()
    };
    read_entry(&EARLY, entry).is_ok_and(|entry| entry.commands.iter().any(is_proof))
}

/// Whether a log without a snapshot was begun by a release before 0.2.0, and must be migrated.
fn is_older_log(entries: &[&[u8]], lists_keys: bool) -> bool {
    let mut first_announced = None;
    for entry in entries.iter().filter_map(|e| read_entry(&PREVIOUS, e).ok()) {
        for command in &entry.commands {
            first_announced = first_announced.or(announced(command));
            match first_announced {
                Some(FormatVersion::SECOND) => {}
                Some(version) => return version < FormatVersion::SECOND,
                None => continue,
            }
            if matches!(command, Command::ChangePolicy(_)) {
                return false;
            }
            // Release 0.2.0 has carried on with such a log if it could read it, and listed keys.
            if whole_policy(command).is_some() {
                return !lists_keys || entries.iter().any(|entry| proves_early_layout(entry));
            }
        }
    }
    false
}

/// The way from a member's copy of the state, as a release before 0.2.0 has stored it, to today's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Migration {
    is_early_layout: bool,
}

impl Migration {
    /// Whether a snapshot needs a migration, whatever the log after it has.
    pub fn is_needed_by(snapshot: &[u8]) -> bool {
        snapshot::age(snapshot).is_some()
    }

    /// The migration that a snapshot and the entries after it need, if any. `lists_keys` says
    /// whether Raft's membership has the members' keys.
    pub fn needed_by(snapshot: Option<&[u8]>, entries: &[&[u8]], lists_keys: bool) -> Option<Self> {
        let age = match snapshot {
            Some(snapshot) => Some(snapshot::age(snapshot)?),
            None if is_older_log(entries, lists_keys) => None,
            None => return None,
        };
        let is_early_layout =
            age == Some(Age::Early) || entries.iter().any(|entry| proves_early_layout(entry));
        Some(Self { is_early_layout })
    }

    /// Reads the old snapshot.
    ///
    /// # Errors
    /// If it is damaged.
    pub fn read_snapshot(bytes: &[u8]) -> Result<State, SnapshotError> {
        State::from_body(snapshot::read_older(bytes)?)
    }

    /// Reads an entry of the old log.
    ///
    /// # Errors
    /// If no earlier release can have written it.
    pub fn read_entry(self, bytes: &[u8]) -> Result<Entry, DecodeError> {
        read_entry(
            if self.is_early_layout {
                &EARLY
            } else {
                &PREVIOUS
            },
            bytes,
        )
    }

    /// Applies an entry of the old log.
    pub fn replay(self, state: &mut State, entry: &Entry, term: Option<u64>) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        for command in &entry.commands {
            // A correction of the calendar did not shorten sessions then. If it did now, a device
            // that such a session has added would be lost.
            if let Some(offset) = calendar_offset(command).filter(|_| self.is_early_layout) {
                state.body.people.records.calendar = Calendar::at(offset);
            }
            let single = Entry {
                at: entry.at,
                commands: vec![command.clone()],
            };
            outcomes.extend(state.apply_in_term(&single, term));
        }
        outcomes
    }

    /// The first state of the generation that follows the replayed state. It has lost only the SAs
    /// and the members' processes. Each of the `voters`, a name and an address, gets its vote back
    /// once it has rejoined.
    pub fn finish(self, old: &State, voters: &[(&str, &str)]) -> State {
        let mut new = old.next_generation();
        let records = new.body.people.records;
        new.body = Body {
            revisions: old.body.revisions.clone(),
            events: old.body.events.clone(),
            api_tokens: old.body.api_tokens.clone(),
            logins: old.body.logins.clone(),
            console: old.body.console.clone(),
            people: old.body.people.clone(),
            ..new.body
        };
        new.body.people.records = records;
        for (name, address) in voters {
            let returning = Enrolment {
                address: (*address).to_owned(),
                learner: false,
                replaces: None,
                stage: EnrolmentStage::Stopped { incarnation: 0 },
            };
            let pending = &mut new.body.enrolments.pending;
            pending.insert((*name).to_owned(), returning);
        }
        bring_up_to_date(&mut new, self.is_early_layout);
        new
    }
}

impl State {
    /// The state in a backup of any release.
    ///
    /// # Errors
    /// As for [`State::from_snapshot`].
    pub fn from_backup(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let Some(age) = snapshot::age(bytes) else {
            return Self::from_snapshot(bytes);
        };
        let mut state = Migration::read_snapshot(bytes)?;
        bring_up_to_date(&mut state, age == Age::Early);
        Ok(state)
    }
}

/// Fills in what an older state has not recorded, so that it means what it has meant.
fn bring_up_to_date(state: &mut State, is_early_layout: bool) {
    state.body.format_version = FormatVersion::LATEST;
    if !is_early_layout {
        return;
    }
    // Nobody was shut out then, so the time for that begins now.
    let now = state.calendar_time(state.clock());
    for account in state.body.people.accounts.values_mut() {
        account.admitted_at = account.credential.as_ref().map(|_| now);
    }
    state.find_next_expiry();
    state
        .body
        .revisions
        .policies_mut()
        .for_each(keep_quotas_in_force);
}

/// Names and groups used to count from every source. An access rule no longer trusts them all,
/// which fails closed. A quota would fail open, so it gets the sources that it has had.
fn keep_quotas_in_force(policy: &mut Policy) {
    let of_users = policy.connections.iter().filter(|c| c.access_rules);
    let foreign: BTreeSet<Source> = of_users
        .map(|connection| connection.source())
        .filter(|source| !source.has_entries())
        .collect();
    let providers = policy.access.providers.iter();
    let own: Vec<Source> = providers
        .map(|provider| Source::Provider(provider.name.clone()))
        .chain([Source::Local])
        .collect();
    for audience in policy.access.quotas.iter_mut().map(|q| &mut q.audience) {
        // Only RADIUS gives groups.
        let applies = |s: &&Source| matches!(s, Source::Radius(_)) || !audience.users.is_empty();
        let others: Vec<Source> = foreign.iter().filter(applies).cloned().collect();
        if !audience.everybody && !others.is_empty() {
            audience.sources = [own.clone(), others].concat();
        }
    }
}
