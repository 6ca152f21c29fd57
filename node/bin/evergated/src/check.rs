//! `evergate check`.

use evergate_admin::check::{check_host, wrong_credentials};
use evergate_changes::faults_of_file;
use evergate_config::{Config, ConfigLoadError, Sources, parse_local, render, review};
use evergate_gateway::clock::calendar;
use evergate_process::daemon::CheckArgs;
use evergate_text::counted;
use std::{io::Write, process::ExitCode};

/// The limits of a cluster with two voters.
const TWO_MEMBERS: &str = "two members survive a planned stop of either, but not a crash or a \
    network partition between them: until both are back, no gateway is taken over and no tunnel \
    is set up or rekeyed. A lost disk needs `evergate recover`. Add an arbiter, unless a third \
    voter has joined";

/// Prints problems, one per line, and fails if any is an error.
pub(crate) fn run(arguments: &CheckArgs) -> ExitCode {
    let mut out = std::io::stdout().lock();
    let path = arguments.file.display().to_string();
    let file = &arguments.file;
    let sources = match path == "-" {
        true => Sources::read_from(std::io::stdin().lock(), file),
        false => Sources::read(file),
    };
    let parsed = sources.and_then(|sources| {
        parse_local(&sources, &file.with_file_name("")).map_err(|problems| {
            let path = path.clone();
            ConfigLoadError::Invalid { path, problems }
        })
    });
    let (text, code) = match parsed {
        Ok((config, _)) if config.reference_count > 0 => judge_with_references(&config, &path),
        Ok((config, _)) => judge(
            &Config {
                file: Some(file.clone()),
                ..config
            },
            &path,
        ),
        Err(error @ ConfigLoadError::Invalid { .. }) => (error.to_string(), ExitCode::FAILURE),
        Err(error @ ConfigLoadError::Unreadable { .. }) => {
            (format!("error: {error}"), ExitCode::FAILURE)
        }
    };
    if arguments.quiet && code == ExitCode::SUCCESS {
        return code;
    }
    match writeln!(out, "{text}") {
        Ok(()) => code,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Like [`judge`], for a document whose keys and certificates only a member can look up.
fn judge_with_references(config: &Config, path: &str) -> (String, ExitCode) {
    let references = counted(config.reference_count, "stored value");
    if config.member.is_some() {
        let why = "a member cannot start from these, expected the paths of files";
        let text =
            format!("{path}: error: the file has [member], and refers to {references}; {why}");
        return (text, ExitCode::FAILURE);
    }
    if let Some(faults) = faults(config, path) {
        return (faults, ExitCode::FAILURE);
    }
    let verdict = format!("{path}: good, apart from {references}, which `ctl config diff` checks");
    let text = format!("{}\n{verdict}", render(path, &config.warnings));
    (text.trim_start().to_owned(), ExitCode::SUCCESS)
}

/// The faults of a document as lines, if it has any.
fn faults(config: &Config, path: &str) -> Option<String> {
    let all = faults_of_file(config);
    let lines = all.iter().map(|fault| match fault.located_in(config) {
        Some(problem) => render(path, &[problem]),
        None => format!("{path}: error: {}", fault.text),
    });
    (!all.is_empty()).then(|| Vec::from_iter(lines).join("\n"))
}

/// Returns the report on a valid document, and the exit code.
fn judge(config: &Config, path: &str) -> (String, ExitCode) {
    let mut lines = Vec::new();
    let mut warnings = review::warnings(config, &config.policy, calendar());
    // These are among the faults.
    warnings.retain(|warning| {
        config
            .ambiguities
            .iter()
            .all(|own| own.text != warning.message)
    });
    if !warnings.is_empty() {
        lines.push(render(path, &warnings));
    }
    if let Some(faults) = faults(config, path) {
        lines.push(faults);
        return (lines.join("\n"), ExitCode::FAILURE);
    }
    if let (Some(member), Some(cluster)) = (&config.member, &config.cluster) {
        if let Some(wrong) = wrong_credentials(cluster, &member.name) {
            lines.push(format!("{path}: error: {wrong}"));
            return (lines.join("\n"), ExitCode::FAILURE);
        }
        if cluster.members.len() == 2 {
            lines.push(format!("{path}: note: {TWO_MEMBERS}"));
        }
    }
    if let Some(member) = &config.member {
        match crate::stored::judge(config, member) {
            Ok(said) => lines.extend(said.map(|said| format!("{path}: note: {said}"))),
            Err(why) => {
                lines.push(format!("{path}: error: {why}"));
                return (lines.join("\n"), ExitCode::FAILURE);
            }
        }
        let found = check_host(config, member).into_iter();
        lines.extend(found.map(|what| format!("{path}: if {} runs here: {what}", member.name)));
    }
    let use_for = match config.member {
        Some(_) if config.is_arbiter() => " (an arbiter)",
        Some(_) => "",
        None => " (no [member] table: it can be applied, but not run)",
    };
    lines.push(format!(
        "{path}: good: {}, {}, {}{use_for}",
        counted(config.policy.connections.len(), "connection"),
        counted(
            config.policy.secrets.len() + config.policy.private_keys.len(),
            "secret"
        ),
        counted(config.policy.pools.len(), "pool"),
    ));
    (lines.join("\n"), ExitCode::SUCCESS)
}
