//! The format version of each command. No `match` here has a wildcard, so a new command does not
//! compile until it has a version.
#![deny(clippy::wildcard_enum_match_arm)]

use super::{
    FormatVersion,
    policy::{Need, Versioned},
};
use crate::{AcmeStep, Command, ConsoleSessionCommand, PeopleCommand, PkiChange, RecordCommand};

impl Command {
    /// What in this command the oldest format lacks.
    pub(super) fn needs(&self) -> Need {
        let version = self.format_version();
        if version == FormatVersion::SECOND {
            return None;
        }
        let setting = if let Self::ChangePolicy(part) = self {
            part.patch.needs()
        } else {
            None
        };
        setting.or_else(|| Some((version, "this".to_owned())))
    }

    /// The format version that introduced this command, or the settings in it.
    pub fn format_version(&self) -> FormatVersion {
        match self {
            Self::RegisterMember { .. }
            | Self::RemoveMember { .. }
            | Self::SetDraining { .. }
            | Self::Evacuate { .. }
            | Self::AssignGateway { .. }
            | Self::ReleaseGateway { .. }
            | Self::PutSas { .. }
            | Self::Counters { .. }
            | Self::ReportReplayEdges { .. }
            | Self::ReportUsage { .. }
            | Self::RemoveSas { .. }
            | Self::ExtendReservations { .. }
            | Self::LeaseAddresses { .. }
            | Self::RotateSecret { .. }
            | Self::ReportIkeUsage { .. }
            | Self::DescribePlane { .. }
            | Self::AssignInTerm { .. }
            | Self::AnnounceFormatVersion { .. }
            | Self::RaiseFormatVersion { .. }
            | Self::ReportLoad { .. }
            | Self::AnnounceKeys { .. }
            | Self::Invite { .. }
            | Self::Admit { .. }
            | Self::Enrol { .. }
            | Self::EndEnrolment { .. }
            | Self::Dismiss { .. }
            | Self::PlaceMember { .. }
            | Self::UpdateSessions { .. }
            | Self::AuthorizeSessions { .. }
            | Self::ReportSilentServers { .. }
            | Self::ReportAddresses { .. }
            | Self::DeclareLeaseTerms { .. }
            | Self::ReportEvents { .. }
            | Self::SetAlerts { .. }
            | Self::Audit { .. }
            | Self::AddApiToken { .. }
            | Self::RevokeApiToken { .. }
            | Self::RevokeApiCertificates { .. }
            | Self::LiftBar { .. }
            | Self::SuspendUser { .. }
            | Self::AttemptLogin { .. }
            | Self::RefundLogin { .. }
            | Self::AdvanceHalfOpen { .. }
            | Self::ForgetLoginFailures { .. }
            | Self::Terminate { .. }
            | Self::AcceptLogin { .. }
            | Self::AnnounceNas { .. }
            | Self::UpdateDhcpLease { .. }
            | Self::ConfirmPolicy { .. }
            | Self::RevertPolicy { .. }
            | Self::ClaimToken { .. }
            | Self::RenewCertificate { .. }
            | Self::MoveSas { .. }
            | Self::SetSignInEndpoints { .. }
            | Self::ClaimTokenWithKey { .. }
            | Self::DistrustAuthority { .. }
            | Self::NoteFormerOwner { .. }
            | Self::NoteBackup { .. }
            | Self::DeclareCompromise { .. }
            | Self::ResetAccounts => FormatVersion::SECOND,
            Self::BeginKeyRotation
            | Self::RecordBackup(_)
            | Self::NoteStatuses(_)
            | Self::NoteCrl(_)
            | Self::NoteSites(_)
            | Self::NoteMaker(..) => FormatVersion::THIRD,
            Self::SetPolicy { policy, .. } | Self::TryPolicy { policy, .. } => policy.version(),
            Self::ChangePolicy(part) if part.keeps_trial() => FormatVersion::THIRD,
            Self::ChangePolicy(part) => part.patch.version(),
            Self::SetUser { user, .. } => user.version(),
            Self::AdvanceOrder(_, step) => of_acme(step),
            Self::ChangePki(_, change) => of_pki(change),
            Self::ChangeConsole(change) => of_console(change),
            Self::ChangePeople(_, change) => of_people(change),
            Self::ChangeRecords(change) => of_records(change),
        }
    }
}

fn of_acme(step: &AcmeStep) -> FormatVersion {
    match step {
        AcmeStep::Begin { .. }
        | AcmeStep::Registered { .. }
        | AcmeStep::Placed { .. }
        | AcmeStep::Challenges { .. }
        | AcmeStep::Listening
        | AcmeStep::Issued { .. }
        | AcmeStep::Failed { .. } => FormatVersion::SECOND,
    }
}

fn of_pki(change: &PkiChange) -> FormatVersion {
    match change {
        PkiChange::Add { .. }
        | PkiChange::Retire
        | PkiChange::Record { .. }
        | PkiChange::SetCrls { .. }
        | PkiChange::SetPortal { .. } => FormatVersion::SECOND,
    }
}

fn of_console(change: &ConsoleSessionCommand) -> FormatVersion {
    match change {
        ConsoleSessionCommand::Add { .. }
        | ConsoleSessionCommand::End { .. }
        | ConsoleSessionCommand::Revoke { .. }
        | ConsoleSessionCommand::AddOnce { .. } => FormatVersion::SECOND,
    }
}

fn of_people(change: &PeopleCommand) -> FormatVersion {
    match change {
        PeopleCommand::Invite { .. }
        | PeopleCommand::SignIn { .. }
        | PeopleCommand::SignOut { .. }
        | PeopleCommand::EndSignIn { .. }
        | PeopleCommand::ShutOut { .. }
        | PeopleCommand::Confirm { .. }
        | PeopleCommand::Link { .. }
        | PeopleCommand::AddDevice { .. }
        | PeopleCommand::RemoveDevice { .. }
        | PeopleCommand::ApproveDevice { .. }
        | PeopleCommand::CountWrongCode => FormatVersion::SECOND,
        PeopleCommand::EndByProvider { .. } | PeopleCommand::NoteGroupsFromUserinfo { .. } => {
            FormatVersion::THIRD
        }
    }
}

fn of_records(change: &RecordCommand) -> FormatVersion {
    match change {
        RecordCommand::SetExpiry { .. }
        | RecordCommand::AddVolumes { .. }
        | RecordCommand::SetCalendarOffset { .. } => FormatVersion::SECOND,
    }
}
