//! `evergate ctl config`: the policy and its history.

use super::{
    Client, CtlArgs,
    error::CtlError,
    error_message,
    listed::{listed, moment},
    losses, resources, timed,
};
use evergate_config::{
    ConfigLoadError, Problem, Sources,
    changes::{self, TableChange, by_kind},
    locate, parse_local,
};
use evergate_proto::admin::{
    ApplyConfigRequest, ApplyConfigResponse, ChangeKind, ChangeOptions, ConfirmConfigRequest,
    DiffRevisionsRequest, IncludedFile, ListRevisionsRequest, NamedFile, PolicyChange,
    ResourceView, Revision, RollBackConfigRequest,
};
use std::path::{Path, PathBuf};
use tonic::{Code, Status};

#[derive(Debug, clap::Subcommand)]
pub(super) enum ConfigCommand {
    /// Replace the policy tables present in a file; entries missing from those tables are removed
    Apply {
        /// The file, or - for standard input
        file: PathBuf,
        #[command(flatten)]
        terms: ChangeArgs,
    },
    /// Validate a file and show the settings that it would change, or compare two versions
    Diff {
        /// The file, or - for standard input
        #[arg(required_unless_present = "from", conflicts_with_all = ["from", "to"])]
        file: Option<PathBuf>,
        /// The version to start from
        #[arg(long)]
        from: Option<u64>,
        /// The version to compare with; the current one by default
        #[arg(long)]
        to: Option<u64>,
    },
    /// Print the policy in force as a document that `config apply` takes, without its secrets
    Show {
        /// An earlier version instead
        version: Option<u64>,
        /// Include the keys that have their default values
        #[arg(long)]
        defaults: bool,
    },
    /// Keep a change that was made with --confirm-within
    Confirm {
        /// The version to keep; the current one by default
        version: Option<u64>,
    },
    /// List the versions of the policy that are kept
    History,
    /// Apply an earlier version again
    Rollback {
        /// The version; the one before the current one by default
        version: Option<u64>,
        #[command(flatten)]
        terms: ChangeArgs,
    },
}

#[derive(Debug, Default, clap::Args)]
pub(super) struct ChangeArgs {
    /// Refuse if the affected part of the policy has changed since this version of the policy
    #[arg(long)]
    pub(super) expected_version: Option<u64>,
    /// Show the changes, and who would lose access, without applying them
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Apply even if that ends tunnels which the change does not name, or removes a gateway in use
    #[arg(long)]
    pub(super) force: bool,
    /// Roll the change back unless `config confirm` follows within this time, such as 60s
    #[arg(long, value_name = "TIME", value_parser = super::seconds)]
    pub(super) confirm_within: Option<u32>,
}

impl ChangeArgs {
    pub(super) fn options(&self) -> ChangeOptions {
        ChangeOptions {
            expected_version: self.expected_version,
            dry_run: self.dry_run,
            force: self.force,
            confirm_within_seconds: self.confirm_within.unwrap_or(0),
        }
    }
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &ConfigCommand,
) -> Result<String, CtlError> {
    let failed = |status: Status| error_message(arguments, &status);
    match command {
        ConfigCommand::Apply { file, terms } => {
            let done = apply(client, arguments, file, terms).await?;
            Ok(applied(arguments, &done, terms, file))
        }
        ConfigCommand::Diff {
            file: Some(file), ..
        } => {
            let terms = ChangeArgs {
                dry_run: true,
                ..ChangeArgs::default()
            };
            let trial = apply(client, arguments, file, &terms).await?;
            let text = differences(&trial.changes) + &losses::text(&trial, true);
            let text = super::with_remarks(arguments, text, &warnings(file, &trial));
            Ok(arguments.show(&trial, text))
        }
        ConfigCommand::Diff { from, to, .. } => {
            let request = DiffRevisionsRequest {
                from: from.unwrap_or_default(),
                to: *to,
            };
            let compared = client.diff_revisions(timed(arguments, request)).await;
            let compared = compared.map_err(failed)?.into_inner();
            Ok(arguments.show(&compared, differences(&compared.changes)))
        }
        ConfigCommand::Show { version, defaults } => {
            let view = ResourceView {
                version: *version,
                defaults: *defaults,
                json: false,
            };
            let all = super::listed::Selection::default();
            resources::document(client, arguments, None, &all, view).await
        }
        ConfigCommand::Confirm { version } => {
            let request = timed(arguments, ConfirmConfigRequest { version: *version });
            let done = client
                .confirm_config(request)
                .await
                .map_err(failed)?
                .into_inner();
            let version = done.version;
            let text = format!("policy version {version} confirmed\n");
            Ok(arguments.show(&done, text))
        }
        ConfigCommand::History => history(client, arguments).await.map_err(failed),
        ConfigCommand::Rollback { version, terms } => {
            let request = RollBackConfigRequest {
                version: *version,
                expected_version: terms.expected_version,
                dry_run: terms.dry_run,
                force: terms.force,
                confirm_within_seconds: terms.confirm_within.unwrap_or(0),
            };
            let done = client.roll_back_config(timed(arguments, request)).await;
            let done = done.map_err(failed)?.into_inner();
            Ok(applied(arguments, &done, terms, Path::new("")))
        }
    }
}

async fn apply(
    client: &mut Client,
    arguments: &CtlArgs,
    file: &Path,
    terms: &ChangeArgs,
) -> Result<ApplyConfigResponse, CtlError> {
    let wrong = |e| CtlError::file("read", file.display(), e);
    let name = file.display().to_string();
    let sources = match name == "-" {
        true => Sources::read_from(std::io::stdin().lock(), file),
        false => Sources::read(file),
    };
    let sources = sources.map_err(|error| match error {
        ConfigLoadError::Unreadable { error, .. } => wrong(error),
        ConfigLoadError::Invalid { problems, .. } => rejected(&name, &problems),
    })?;
    let directory = std::path::absolute(file).map_err(wrong)?.with_file_name("");
    send(client, arguments, (&name, &directory), sources, terms).await
}

fn invalid(name: &str, problems: &str) -> CtlError {
    CtlError::InvalidDocument {
        name: name.to_owned(),
        lines: problems.lines().map(|line| locate(name, line)).collect(),
    }
}

fn rejected(name: &str, problems: &[Problem]) -> CtlError {
    invalid(
        name,
        &Vec::from_iter(problems.iter().map(Problem::to_string)).join("\n"),
    )
}

/// Sends a document of this name, with the files that it names.
pub(super) async fn send(
    client: &mut Client,
    arguments: &CtlArgs,
    (name, directory): (&str, &Path),
    sources: Sources,
    terms: &ChangeArgs,
) -> Result<ApplyConfigResponse, CtlError> {
    let (config, files) = parse_local(&sources, directory).map_err(|all| rejected(name, &all))?;
    let included = sources.included.into_iter().map(|file| IncludedFile {
        name: file.name,
        toml: file.text,
    });
    let files = files.iter().map(|(path, contents)| NamedFile {
        path: path.to_string_lossy().into_owned(),
        contents: contents.to_vec(),
    });
    let request = ApplyConfigRequest {
        managed: Vec::new(),
        toml: sources.main,
        included: included.collect(),
        files: files.collect(),
        expected_version: terms.expected_version,
        directory: directory.to_string_lossy().into_owned(),
        dry_run: terms.dry_run,
        force: terms.force,
        confirm_within_seconds: terms.confirm_within.unwrap_or(0),
    };
    match client.apply_config(timed(arguments, request)).await {
        Ok(done) => {
            // The member knows nothing of the files' modes.
            let mut done = done.into_inner();
            let mut own: Vec<String> = config.warnings.iter().map(ToString::to_string).collect();
            own.retain(|warning| !done.warnings.contains(warning));
            done.warnings.extend(own);
            Ok(done)
        }
        Err(status) if status.code() == Code::InvalidArgument => {
            Err(invalid(name, status.message()))
        }
        Err(status) => Err(error_message(arguments, &status)),
    }
}

async fn history(client: &mut Client, arguments: &CtlArgs) -> Result<String, Status> {
    let all = client
        .list_revisions(timed(arguments, ListRevisionsRequest {}))
        .await?;
    let confirm_by_ms = all.get_ref().confirm_by_ms.filter(|_| !arguments.json);
    let head = ["VERSION", "APPLIED", "BY", "CHANGES"];
    let row = |r: &Revision| {
        [
            r.version.to_string(),
            moment(r.applied_ms),
            r.author.clone(),
            r.summary.clone(),
        ]
    };
    Ok(listed(arguments, &all.get_ref().revisions, head, row) + &pending(confirm_by_ms))
}

/// The reminder of a confirmation that is due by this time, if one is.
fn pending(confirm_by_ms: Option<u64>) -> String {
    confirm_by_ms.map_or_else(String::new, |at| {
        format!(
            "the policy is rolled back at {} unless you run `ctl config confirm`\n",
            moment(at)
        )
    })
}

/// The report on a change of one resource, which names the keys that differ.
pub(super) fn edited(
    arguments: &CtlArgs,
    done: &ApplyConfigResponse,
    terms: &ChangeArgs,
) -> String {
    let remarks = warnings(Path::new(""), done);
    let text = super::with_remarks(arguments, differences(&done.changes), &remarks);
    concluded(arguments, done, terms, text)
}

fn warnings(file: &Path, done: &ApplyConfigResponse) -> String {
    let name = file.display().to_string();
    done.warnings
        .iter()
        .map(|w| match w.starts_with("warning: ") {
            // The warning is about the whole policy, not about a place in a file.
            true => format!("{w}\n"),
            false => locate(&name, w) + "\n",
        })
        .collect()
}

/// The report on what was changed, and the resulting version. Warnings refer to `file`.
fn applied(
    arguments: &CtlArgs,
    done: &ApplyConfigResponse,
    terms: &ChangeArgs,
    file: &Path,
) -> String {
    let changes: Vec<TableChange> = done.changes.iter().map(read_change).collect();
    let mut text = String::new();
    for part in by_kind(&changes) {
        text += &format!("{part}\n");
    }
    let text = super::with_remarks(arguments, text, &warnings(file, done));
    concluded(arguments, done, terms, text)
}

/// Appends who loses access, and the resulting version, to `text`.
fn concluded(
    arguments: &CtlArgs,
    done: &ApplyConfigResponse,
    terms: &ChangeArgs,
    mut text: String,
) -> String {
    text += &losses::text(done, terms.dry_run);
    text += &match (terms.dry_run, done.changed) {
        (true, true) => format!("policy version {} stays: nothing was done\n", done.version),
        (false, true) => format!("policy version {} applied\n", done.version),
        (_, false) => format!("policy version {} unchanged\n", done.version),
    };
    text += &pending(done.confirm_by_ms);
    arguments.show(done, text)
}

fn word(change: &PolicyChange) -> &'static str {
    match change.kind() {
        ChangeKind::Added => "added",
        ChangeKind::Removed => "removed",
        ChangeKind::Changed | ChangeKind::Unspecified => "changed",
    }
}

/// A line for each item, and below it the settings that go and come.
fn differences(changes: &[PolicyChange]) -> String {
    let mut text = String::new();
    for change in changes {
        text += format!("{} {} {}", word(change), change.table, change.name).trim_end();
        text.push('\n');
        for setting in &change.settings {
            let sides = [('-', &setting.before), ('+', &setting.after)];
            for (sign, value) in sides.into_iter().filter(|(_, value)| !value.is_empty()) {
                text += &format!("  {sign} {} = {value}\n", setting.name);
            }
        }
    }
    text
}

/// Converts a policy change from its API type.
fn read_change(told: &PolicyChange) -> TableChange {
    TableChange {
        kind: match told.kind() {
            ChangeKind::Added => changes::ChangeKind::Added,
            ChangeKind::Removed => changes::ChangeKind::Removed,
            ChangeKind::Changed | ChangeKind::Unspecified => changes::ChangeKind::Changed,
        },
        table: told.table.clone(),
        name: told.name.clone(),
        ike_sas: told.ike_sas,
    }
}
