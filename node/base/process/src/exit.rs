//! Turns a command's result into the exit status.

use std::{
    io::{self, Write},
    process::ExitCode,
};

/// A configuration, or a file that it names, with which no start can succeed.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct UnusableFile(pub anyhow::Error);

impl UnusableFile {
    /// The exit status (`EX_CONFIG`), after which systemd does not start the member again.
    pub const STATUS: u8 = 78;
}

/// Prints an error with its chain of causes.
pub fn finish(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
