//! What a member must not forget before the cluster has committed it: revocations, the ends of
//! holds among them, and the records of CRLs.

use evergate_ike::certificate::{CertificateRef, CertificateStatus, StatusSource};
use evergate_model::UnixMillis;
use evergate_state::{Command, CrlRecord, DecodeError, Entry, FormatVersion, Unencodable};
use std::collections::BTreeMap;

evergate_catalog::limits! {
    /// Statuses of certificates that wait for their commit, good and revoked ones each. Further
    /// ones are proposed after the next check of their certificates.
    pub(super) const MAX_UNCOMMITTED: usize = 10_000;
}

/// Statuses in one command.
const BATCH: usize = 256;

/// The latest statement of each source about each certificate.
#[derive(Clone, Default)]
pub(super) struct StatusQueue(BTreeMap<(CertificateRef, StatusSource), CertificateStatus>);

impl StatusQueue {
    /// The status that `new` would replace.
    pub(super) fn rival(&self, new: &CertificateStatus) -> Option<&CertificateStatus> {
        self.0.get(&(new.of, new.source))
    }

    pub(super) fn about(&self, of: CertificateRef) -> impl Iterator<Item = CertificateStatus> {
        let sources = StatusSource::ALL.into_iter();
        sources.filter_map(move |source| self.0.get(&(of, source)).copied())
    }

    /// Adds a status, unless there is no room or one that is as late. Returns whether it did.
    pub(super) fn insert(&mut self, new: CertificateStatus) -> bool {
        let has_room = self.0.len() < MAX_UNCOMMITTED;
        let is_taken = (self.rival(&new)).map_or(has_room, |known| known.rank() < new.rank());
        if is_taken {
            self.0.insert((new.of, new.source), new);
        }
        is_taken
    }

    /// Removes the statuses of a command, except those that later ones have replaced.
    pub(super) fn remove(&mut self, command: &Command) -> bool {
        let before = self.0.len();
        if let Command::NoteStatuses(statuses) = command {
            for status in statuses {
                if self.rival(status) == Some(status) {
                    self.0.remove(&(status.of, status.source));
                }
            }
        }
        self.0.len() < before
    }

    /// The commands that note the statuses which `known` lacks.
    pub(super) fn commands_beyond(&self, known: &Self) -> impl Iterator<Item = Command> {
        let all = self.0.values().copied();
        let mut new = all.filter(|status| known.rival(status) != Some(status));
        std::iter::from_fn(move || {
            let batch = Vec::from_iter(new.by_ref().take(BATCH));
            (!batch.is_empty()).then_some(Command::NoteStatuses(batch))
        })
    }
}

#[derive(Clone, Default)]
pub(super) struct Backlog {
    pub(super) statuses: StatusQueue,
    pub(super) crls: Vec<CrlRecord>,
    /// The number of changes so far.
    pub(super) version: u64,
}

impl Backlog {
    /// Whether one of these certificates is revoked here.
    pub(super) fn revokes(&self, certificates: &[CertificateRef]) -> bool {
        let mut said = certificates.iter().flat_map(|of| self.statuses.about(*of));
        said.any(|status| status.revoked)
    }

    /// Adds what is later in the commands of another backlog. Returns whether anything was.
    pub(super) fn merge(&mut self, commands: &[Command]) -> bool {
        let mut has_changed = false;
        for command in commands {
            if let Command::NoteStatuses(statuses) = command {
                for status in statuses {
                    has_changed |= self.statuses.insert(*status);
                }
            } else if let Command::NoteCrl(new) = command {
                // Two members would swap CRLs of the same date for ever.
                let mut versions = self.crls.iter().filter(|old| old.is_version_of(new));
                if versions.all(|old| old.this_update < new.this_update) {
                    new.put_in_force(&mut self.crls);
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    /// Removes what a committed command has noted. Returns whether there was any of it.
    pub(super) fn remove(&mut self, command: &Command) -> bool {
        if let Command::NoteCrl(record) = command {
            let found = self.crls.iter().position(|own| *own == **record);
            return found.map(|at| self.crls.remove(at)).is_some();
        }
        self.statuses.remove(command)
    }

    /// The commands that note what `known` lacks, revocations first.
    pub(super) fn commands_beyond(&self, known: &Self) -> impl Iterator<Item = Command> {
        let crls = self.crls.iter().filter(|own| !known.crls.contains(own));
        let crls = crls.map(|record| Command::NoteCrl(Box::new(record.clone())));
        self.statuses.commands_beyond(&known.statuses).chain(crls)
    }
}

/// Encodes commands as an entry of the log, whose layouts every later release reads.
pub(super) fn encode(commands: &[Command]) -> Result<Vec<u8>, Unencodable> {
    let mut bytes = Entry::head(UnixMillis::default(), commands.len());
    for command in commands {
        command.encode(FormatVersion::THIRD, &mut bytes)?;
    }
    Ok(bytes)
}

pub(super) fn decode(bytes: &[u8]) -> Result<Vec<Command>, DecodeError> {
    Entry::decode(bytes, FormatVersion::THIRD).map(|entry| entry.commands)
}
