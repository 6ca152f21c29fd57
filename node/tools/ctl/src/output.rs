//! `--out -`: standard output in place of a file or a directory.

use std::{
    io::{self, IsTerminal, Write},
    path::Path,
};

/// Whether a path on the command line stands for standard output.
pub fn is_stdout(path: &Path) -> bool {
    path == "-"
}

/// Writes to standard output.
pub fn print(content: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(content)?;
    out.flush()
}

/// Writes to standard output, unless that is a terminal.
pub fn print_binary(content: &[u8]) -> io::Result<()> {
    match io::stdout().is_terminal() {
        true => Err(io::Error::other(
            "binary data needs a pipe or a file, not a terminal",
        )),
        false => print(content),
    }
}

/// Writes private files, each with its relative path, to standard output as a tar archive.
pub fn print_archive<'a>(files: impl Iterator<Item = (&'a Path, &'a [u8])>) -> io::Result<()> {
    print_binary(&evergate_provision::archive::tar(files)?)
}
