//! `evergate keygen`: generates the key that seals a cluster's state.

use evergate_ctl::output;
use evergate_process::exit::finish;
use evergate_store::ClusterKey;
use std::{path::PathBuf, process::ExitCode};

/// Arguments of `evergate keygen`.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct KeygenArgs {
    /// Write a new key to this file, which must not exist; - is standard output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Prepend a new key to a file that `ctl keys rotate` cannot write; the other keys stay
    #[arg(long, value_name = "FILE")]
    rotate: Option<PathBuf>,
    /// Refused, with the command that has taken its place
    #[arg(long, value_name = "FILE", hide = true)]
    prune: Option<PathBuf>,
}

/// Makes or changes a key file. With `--out` an existing file is left alone: overwriting a cluster
/// key would lose the state that is sealed with it.
pub(crate) fn run(arguments: &KeygenArgs) -> ExitCode {
    let done = match (&arguments.out, &arguments.rotate, &arguments.prune) {
        (Some(path), _, _) if output::is_stdout(path) => return finish(print_key()),
        (Some(path), _, _) => ClusterKey::create_file(path).map(drop),
        (_, Some(path), _) => ClusterKey::generate().and_then(|key| key.add_to_file(path)),
        (_, _, Some(_)) => {
            return finish(Err(anyhow::anyhow!(
                "nothing was changed: only the running cluster knows which keys its state and its backups need. Use `evergate ctl keys prune`"
            )));
        }
        // The argument parser rules this out.
        (None, None, None) => return ExitCode::FAILURE,
    };
    // The error's text has its cause already.
    finish(done.map_err(|e| anyhow::anyhow!("{e}")))
}

fn print_key() -> anyhow::Result<()> {
    Ok(output::print(ClusterKey::generate()?.reveal().as_bytes())?)
}
