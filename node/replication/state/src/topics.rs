//! The topics by which tasks follow the state, so that a login does not wake them all.

use crate::{Command, RecordCommand, State};

/// A part of the state that a task waits for. Each topic includes the rare changes of
/// [`Topic::Cluster`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// The policy, certificates, keys, members, the owners of gateways, and the calendar.
    Cluster,
    /// Users, their accounts and their rights.
    People,
    /// IKE SAs with their addresses, deadlines and accounting sessions, and all of
    /// [`Topic::People`], on which they depend.
    Sas,
    /// The cluster's events.
    Events,
    /// Every entry, including counters, reservations, loads and the time that an entry carries.
    Entries,
}

impl Topic {
    /// All topics, in the order of their discriminants.
    pub const ALL: [Self; 5] = [
        Self::Cluster,
        Self::People,
        Self::Sas,
        Self::Events,
        Self::Entries,
    ];

    /// The topic of a command. One that is not listed wakes every task, which is never wrong.
    fn of(command: &Command) -> Self {
        match command {
            // `Command::nothing` tells everybody the time.
            Command::PutSas { records, .. } if records.is_empty() => Self::Cluster,
            Command::PutSas { .. }
            | Command::RemoveSas { .. }
            | Command::MoveSas(_)
            | Command::AdvanceHalfOpen { .. }
            | Command::LeaseAddresses { .. }
            | Command::UpdateDhcpLease { .. }
            | Command::Terminate(_)
            | Command::UpdateSessions { .. }
            | Command::AuthorizeSessions(_)
            | Command::AcceptLogin(_) => Self::Sas,
            Command::NoteStatuses(all) if all.iter().any(|status| status.revoked) => Self::Sas,
            Command::SetUser { .. } | Command::ChangePeople(..) => Self::People,
            Command::ChangeRecords(change)
                if matches!(**change, RecordCommand::AddVolumes { .. }) =>
            {
                Self::People
            }
            Command::ReportEvents(_) => Self::Events,
            Command::ChangePolicy(part) if part.completion.is_none() => Self::Entries,
            Command::Counters { .. }
            | Command::ReportReplayEdges { .. }
            | Command::ReportUsage { .. }
            | Command::ReportIkeUsage { .. }
            | Command::ExtendReservations { .. }
            | Command::ReportLoad { .. }
            | Command::AttemptLogin { .. }
            | Command::RefundLogin { .. }
            | Command::NoteStatuses(_)
            | Command::NoteSites(_)
            | Command::Audit(_) => Self::Entries,
            _ => Self::Cluster,
        }
    }
}

/// The number of commands of each topic. Not replicated, and so no part of a comparison.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicCounts([u64; Topic::ALL.len()]);

impl PartialEq for TopicCounts {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for TopicCounts {}

impl TopicCounts {
    pub(crate) fn note(&mut self, command: &Command) {
        self.0[Topic::of(command) as usize] += 1;
    }
}

impl State {
    /// A number that grows whenever a topic may have changed. It has no meaning for another member,
    /// or after a snapshot has replaced the state.
    pub fn version_of(&self, topic: Topic) -> u64 {
        let commands = self.topics.0[topic as usize];
        // The journals cover what any entry may do, such as letting a user expire.
        match topic {
            Topic::Cluster => commands,
            Topic::People => commands + self.access_changes() + self.version_of(Topic::Cluster),
            Topic::Sas => commands + self.changes() + self.version_of(Topic::People),
            Topic::Events => commands + self.last_event() + self.version_of(Topic::Cluster),
            Topic::Entries => self.topics.0.iter().sum(),
        }
    }
}
