//! The error of an import.

use crate::note::SourceLocation;
use std::{io, path::PathBuf};

/// Error from an import. No message quotes a secret.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A file or directory of the source cannot be read.
    #[error("cannot read {}: {cause}", path.display())]
    Unreadable {
        /// The path.
        path: PathBuf,
        /// The I/O error.
        cause: io::Error,
    },
    /// The source is malformed, or exceeds a limit.
    #[error("{origin}: {problem}")]
    Malformed {
        /// The location in the source.
        origin: SourceLocation,
        /// A description of the problem.
        problem: String,
    },
    /// An ipsec.conf could be in either dialect, and their defaults differ.
    #[error("cannot tell whether this ipsec.conf is strongSwan's or Libreswan's: use --from")]
    UnknownDialect,
    /// The result has an error that belongs to none of its tables.
    #[error("the result is not a valid configuration: {0}")]
    Invalid(String),
    /// A file of the result cannot be created.
    #[error("cannot create {}: {cause}", path.display())]
    Unwritable {
        /// The path.
        path: PathBuf,
        /// The I/O error.
        cause: io::Error,
    },
}

impl SourceLocation {
    pub(crate) fn error(&self, problem: impl Into<String>) -> ImportError {
        let origin = self.clone();
        let problem = problem.into();
        ImportError::Malformed { origin, problem }
    }
}
