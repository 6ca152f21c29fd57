//! Remarks on what was not translated as it stands.

use std::{fmt, path::Path, sync::Arc};

/// A place in the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceLocation {
    /// The file.
    pub file: Arc<Path>,
    /// The line, counted from one; zero for the file as a whole.
    pub line: usize,
}

/// The kind of difference between the result and the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoteKind {
    /// The table is commented out: it would not work, or would admit more than the source.
    LeftOut,
    /// The table is in effect, but behaves differently.
    Changed,
    /// The setting has no effect on peers or traffic in the source, either.
    Ignored,
}

/// A difference between the source and the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The consequence of the difference.
    pub kind: NoteKind,
    /// The cause of the difference in the source.
    pub origin: SourceLocation,
    /// The difference and its reason.
    pub text: String,
}

impl SourceLocation {
    pub(crate) fn new(file: &Path, line: usize) -> Self {
        let file = file.into();
        Self { file, line }
    }

    pub(crate) fn note(&self, kind: NoteKind, text: impl Into<String>) -> Note {
        let origin = self.clone();
        let text = text.into();
        Note { kind, origin, text }
    }
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&one_line(&self.file.to_string_lossy()))?;
        match self.line {
            0 => Ok(()),
            line => write!(f, ":{line}"),
        }
    }
}

impl fmt::Display for NoteKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeftOut => "left out",
            Self::Changed => "changed",
            Self::Ignored => "ignored",
        })
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = one_line(&self.text);
        write!(f, "{}: {}: {text}", self.origin, self.kind)
    }
}

/// Replaces control characters, with which text from the source could end a comment.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}
