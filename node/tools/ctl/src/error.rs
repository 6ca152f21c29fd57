//! Errors of `evergate ctl`.

use std::{fmt::Display, io, path::PathBuf};

/// The failure of a command.
#[derive(Debug, thiserror::Error)]
pub(super) enum CtlError {
    #[error(transparent)]
    Runtime(io::Error),
    #[error("cannot reach a member at {}: {cause}. `systemctl status evergate` shows whether one runs here; an arbiter has no socket", socket.display())]
    Unreachable { socket: PathBuf, cause: String },
    #[error("cannot reach a member at {}", .0.join("; nor at "))]
    NoServer(Vec<String>),
    #[error("{0}")]
    Usage(&'static str),
    #[error("no answer within {seconds} s; the operation continues")]
    TimedOut { seconds: u64 },
    #[error(
        "the connection to the member broke before its answer ({0}). If the command changes something, it may or may not have done so; for the policy, `ctl config history` tells which"
    )]
    Disconnected(String),
    #[error(
        "whether traffic is passing is unknown: the member has not answered within {seconds} s. Its process may hang; ask another member, or restart this one"
    )]
    Undiagnosed { seconds: u64 },
    #[error("not {condition} within {seconds} s: {}", missing.join("; "))]
    NotReached {
        condition: &'static str,
        seconds: u64,
        missing: Vec<String>,
    },
    #[error("{0}")]
    Refused(String),
    #[error("{name} has errors, and nothing was changed\n{}", lines.join("\n"))]
    InvalidDocument { name: String, lines: Vec<String> },
    #[error("cannot {verb} {name}: {cause}")]
    File {
        verb: &'static str,
        name: String,
        cause: io::Error,
    },
    #[error("{} exists already", .0.display())]
    FileExists(PathBuf),
    #[error("cannot write a capture to a terminal: use --write, or a pipe")]
    CaptureToTerminal,
    #[error("the capture was interrupted: the member ended the call")]
    CaptureInterrupted,
    #[error(transparent)]
    Profile(#[from] evergate_provision::profile::ProfileError),
    #[error(transparent)]
    ProfileFile(#[from] evergate_provision::files::FileError),
    #[error(transparent)]
    Authority(#[from] evergate_provision::AuthorityError),
    #[error(transparent)]
    Settings(#[from] evergate_provision::profile::SettingsError),
    /// The report of a doctor that has found an error.
    #[error("{0}")]
    Unhealthy(String),
    #[error("--watch only repeats commands that list something")]
    NotAListing,
}

impl CtlError {
    /// A failed file operation, such as "read" or "write".
    pub(super) fn file(verb: &'static str, name: impl Display, cause: io::Error) -> Self {
        let name = name.to_string();
        Self::File { verb, name, cause }
    }

    /// The error of a file that cannot be read, and that may hold a secret.
    pub(super) fn unreadable(file: &std::path::Path, cause: io::Error) -> Self {
        Self::file("read", evergate_config::name_of_unreadable(file), cause)
    }
}

/// An invalid value on the command line.
#[derive(Debug, thiserror::Error)]
pub(super) enum CtlArgumentError {
    #[error("expected 0x and hexadecimal digits, or a decimal number")]
    NotANumber,
    #[error("expected a 32-bit number")]
    TooLarge,
    #[error("expected HOST:PORT or NAME=HOST:PORT")]
    NotAServer,
    #[error("expected at least one second")]
    TooShort,
    #[error(transparent)]
    Duration(#[from] evergate_config::InvalidDuration),
}
