//! `evergate completions` and `evergate man`, both generated from the command line's definition.

use anyhow::Context;
use clap::Command;
use clap_complete::Shell;
use std::{
    fs,
    io::{self, Write},
    path::PathBuf,
};

/// Arguments of `evergate completions`.
#[derive(Debug, clap::Args)]
pub(crate) struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

/// Arguments of `evergate man`.
#[derive(Debug, clap::Args)]
pub(crate) struct ManArgs {
    /// Where the pages go, such as /usr/local/share/man/man1; created if missing
    directory: PathBuf,
}

pub(crate) fn complete(arguments: &CompletionsArgs, mut command: Command) -> anyhow::Result<()> {
    // The generator panics if it cannot write, as to a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut command, "evergate", &mut script);
    Ok(io::stdout().write_all(&script)?)
}

pub(crate) fn write_pages(arguments: &ManArgs, command: Command) -> anyhow::Result<()> {
    let directory = &arguments.directory;
    fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(command, directory))
        .with_context(|| format!("cannot write to {}", directory.display()))
}

/// Prints the JSON Schema of configuration files.
pub(crate) fn print_schema() -> anyhow::Result<()> {
    let schema = serde_json::to_string_pretty(&evergate_config::json_schema())?;
    Ok(writeln!(io::stdout(), "{schema}")?)
}
