//! Turns a command's result into the exit status.

use std::{
    io::{self, Write},
    process::ExitCode,
};

/// Prints an error with its chain of causes.
pub(crate) fn finish(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
