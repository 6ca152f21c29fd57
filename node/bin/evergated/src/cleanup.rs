//! `evergate cleanup`.

use anyhow::anyhow;
use evergate_process::daemon::CleanupArgs;
use std::{
    io::{self, Write},
    path::Path,
};

/// A configuration with the default device, mark, routing table and socket.
const DEFAULTS: &str = "[member]\nname = 'evergate'\n";

/// Cleans up after the member. A package that is removed calls this whatever state the file is in.
pub(crate) fn run(arguments: &CleanupArgs) -> anyhow::Result<()> {
    let config = match evergate_config::load(&arguments.config) {
        Ok(config) => config,
        Err(error) => {
            if arguments.config.exists() {
                writeln!(
                    io::stderr(),
                    "{error}\nwarning: assuming the default [dataplane]"
                )?;
            }
            let defaults = evergate_config::parse(DEFAULTS, Path::new("/"));
            defaults.map_err(|problems| anyhow!("{problems:?}"))?
        }
    };
    evergate_member::cleanup::remove_kernel_state(&config)
}
