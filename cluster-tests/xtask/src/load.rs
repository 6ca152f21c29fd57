//! A command under background load, to show how tests behave on a busy machine.

use crate::project::{command, kept};
use anyhow::{Context, Result};
use std::{
    ffi::OsString,
    fs::{self, File},
    os::unix::fs::FileExt,
    process::ExitCode,
    thread,
};

/// The amount that is written between two syncs, in bytes.
const WRITTEN: usize = 64 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The command and its arguments, such as .ci/run; the status is that of the command
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<OsString>,
}

impl Args {
    pub(crate) fn run(self) -> Result<ExitCode> {
        let (program, arguments) = self.command.split_first().context("no command")?;
        fs::create_dir_all(kept(""))?;
        let file = tempfile::tempfile_in(kept(""))?;
        // The threads end with this process.
        thread::spawn(spin);
        thread::spawn(spin);
        thread::spawn(move || write(&file));
        let status = command(program).args(arguments).status();
        let status = status.with_context(|| program.display().to_string())?;
        let code = status.code().and_then(|code| u8::try_from(code).ok());
        Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
    }
}

fn spin() {
    loop {
        std::hint::black_box(());
    }
}

fn write(file: &File) {
    let zeros = vec![0; WRITTEN];
    loop {
        if let Err(error) = file.write_all_at(&zeros, 0).and_then(|()| file.sync_all()) {
            return eprintln!("the load on the disk has ended: {error}");
        }
    }
}
