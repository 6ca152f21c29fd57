//! What a workload has acknowledged. It says so on its standard error, and so in its trace.

use std::{
    fmt,
    io::{self, Write},
};

const PREFIX: &str = "acknowledged ";

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// The number of changes that must survive.
    pub(crate) changes: u32,
    /// Whether an operation of several steps, such as a restore, has reported success.
    pub(crate) is_complete: bool,
}

impl Progress {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (changes, is_complete) = line.trim_end().strip_prefix(PREFIX)?.split_once(' ')?;
        Some(Self {
            changes: changes.parse().ok()?,
            is_complete: is_complete.parse().ok()?,
        })
    }

    /// Reports the progress with one system call.
    pub(crate) fn acknowledge(self) {
        let line = format!("{self}\n");
        io::stderr().write_all(line.as_bytes()).unwrap();
    }

    pub(crate) fn of(changes: u32) -> Self {
        Self {
            changes,
            is_complete: false,
        }
    }

    pub(crate) fn complete(changes: u32) -> Self {
        Self {
            changes,
            is_complete: true,
        }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{} {}", self.changes, self.is_complete)
    }
}
