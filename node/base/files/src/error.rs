//! Why a file is refused. No error has room for any of the file's contents.

use crate::Kind;
use std::{fmt, io};

/// A fault in the contents of a file, and its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentError {
    /// What is wrong.
    pub fault: Fault,
    /// The line, counted from one; `None` for the file as a whole.
    pub line: Option<usize>,
}

/// What is wrong with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Fault {
    #[error("the file is empty")]
    Empty,
    #[error("the text is not in UTF-8; save the file as UTF-8")]
    Encoding,
    #[error("the file has several lines, expected one")]
    SeveralLines,
    #[error("the file has control characters, expected text")]
    Control,
    #[error("the file has no certificate, key or CRL in PEM or DER")]
    Unknown,
    #[error("this BEGIN has no matching END: the file is cut off or damaged")]
    NoEnd,
    #[error("a part of the file has no intact BEGIN line")]
    NoBegin,
    #[error("the text between this BEGIN and its END is not Base64")]
    Base64,
    #[error("the contents are cut off or damaged")]
    Damaged,
    #[error("the file mixes PEM with DER or with another encoding; convert each part to PEM")]
    Mixed,
    #[error("the file is {found}, expected {expected}{}", found.advice())]
    Other { found: Kind, expected: Kind },
    #[error("this part of the file is {0}, which is not read here{advice}", advice = .0.advice())]
    Unread(Kind),
    #[error("the file has several {0}, expected one")]
    Several(&'static str),
}

impl Fault {
    pub(crate) fn at(self, line: Option<usize>) -> ContentError {
        ContentError { fault: self, line }
    }
}

impl From<Fault> for ContentError {
    fn from(fault: Fault) -> Self {
        fault.at(None)
    }
}

impl fmt::Display for ContentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }
        self.fault.fmt(f)
    }
}

impl std::error::Error for ContentError {}

impl From<ContentError> for io::Error {
    fn from(error: ContentError) -> Self {
        Self::other(error)
    }
}
