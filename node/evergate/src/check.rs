//! `evergate check`.

use evergate_admin::check::check_host;
use evergate_config::{ConfigLoadError, render, review};
use evergate_gateway::clock::calendar;
use std::{io::Write, path::PathBuf, process::ExitCode};

/// Arguments of `evergate check`.
#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    /// The configuration file
    file: PathBuf,
}

/// Prints problems, one per line, and fails if any is an error.
pub(crate) fn run(arguments: &CheckArgs) -> ExitCode {
    let mut out = std::io::stdout().lock();
    let path = arguments.file.display().to_string();
    let (text, code) = match evergate_config::load(&arguments.file) {
        Ok(config) => {
            let mut lines = Vec::new();
            let warnings = review::warnings(&config, &config.policy, calendar());
            if !warnings.is_empty() {
                lines.push(render(&path, &warnings));
            }
            if let Some(member) = &config.member {
                let found = check_host(&config, member).into_iter();
                lines.extend(
                    found.map(|what| format!("{path}: if {} runs here: {what}", member.name)),
                );
            }
            let use_for = match config.member {
                Some(_) => "",
                None => " (no [member] table: it can be applied, but not run)",
            };
            lines.push(format!(
                "{path}: good: {} connections, {} secrets, {} pools{use_for}",
                config.policy.connections.len(),
                config.policy.secrets.len() + config.policy.private_keys.len(),
                config.policy.pools.len(),
            ));
            (lines.join("\n"), ExitCode::SUCCESS)
        }
        Err(error @ ConfigLoadError::Invalid { .. }) => (error.to_string(), ExitCode::FAILURE),
        Err(error @ ConfigLoadError::Unreadable { .. }) => {
            (format!("error: {error}"), ExitCode::FAILURE)
        }
    };
    match writeln!(out, "{text}") {
        Ok(()) => code,
        Err(_) => ExitCode::FAILURE,
    }
}
