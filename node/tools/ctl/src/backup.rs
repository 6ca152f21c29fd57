//! `evergate ctl backup`.

use super::{Client, CtlArgs, CtlError, error_message, tables, timed};
use crate::output;
use evergate_files::Readers;
use evergate_proto::admin::{BackupRequest, ConfirmBackupRequest};
use serde_json::json;
use std::{
    collections::BTreeMap,
    fs, io,
    num::NonZeroUsize,
    path::{Path, PathBuf},
};

#[derive(Debug, clap::Args)]
pub(super) struct BackupArgs {
    /// The file, which must not exist; - is standard output
    #[arg(required_unless_present = "out", conflicts_with = "out")]
    file: Option<PathBuf>,
    /// The same as FILE
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// FILE is a directory: add a numbered backup there, and then delete all but this many
    #[arg(long, value_name = "COUNT")]
    keep: Option<NonZeroUsize>,
}

/// Takes a backup, and writes it to standard output or atomically to a file that must not exist.
pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &BackupArgs,
) -> Result<String, CtlError> {
    let file = wanted.file.as_ref().or(wanted.out.as_ref());
    let file = file.ok_or(CtlError::Usage("name a file, or - for standard output"))?;
    let (file, outdated) = &match wanted.keep {
        Some(keep) => {
            rotation(file, keep).map_err(|e| CtlError::file("list", file.display(), e))?
        }
        None => (file.clone(), Vec::new()),
    };
    let failed = |e: io::Error| CtlError::file("write", file.display(), e);
    if !output::is_stdout(file) && fs::exists(file).map_err(failed)? {
        return Err(CtlError::FileExists(file.clone()));
    }
    let called = client.backup(timed(arguments, BackupRequest {})).await;
    let mut chunks = called
        .map_err(|s| error_message(arguments, &s))?
        .into_inner();
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks
        .message()
        .await
        .map_err(|s| error_message(arguments, &s))?
    {
        bytes.extend(chunk.data);
    }
    if output::is_stdout(file) {
        output::print_binary(&bytes).map_err(|e| CtlError::file("write", "the backup", e))?;
        confirm(client, arguments).await;
        return Ok(String::new());
    }
    evergate_files::create(file, &bytes, Readers::Owner).map_err(failed)?;
    confirm(client, arguments).await;
    for old in outdated {
        fs::remove_file(old).map_err(|e| CtlError::file("delete", old.display(), e))?;
    }
    let line = format!("{} bytes in {}\n", bytes.len(), file.display());
    let value = json!({ "bytes": bytes.len(), "file": file.display().to_string() });
    Ok(tables::either(arguments.json, &value, line))
}

/// Tells the cluster that the backup is stored. If that fails, as with a member of release 0.1.0,
/// the backup is as good, and the doctor goes by an earlier one.
async fn confirm(client: &mut Client, arguments: &CtlArgs) {
    drop(
        client
            .confirm_backup(timed(arguments, ConfirmBackupRequest {}))
            .await,
    );
}

/// The next file of a directory, and those that it displaces. Backups are numbered and not dated,
/// so that no wrong clock deletes the newest.
fn rotation(directory: &Path, keep: NonZeroUsize) -> io::Result<(PathBuf, Vec<PathBuf>)> {
    let number_of = |name: &str| {
        name.strip_prefix("evergate-")?
            .strip_suffix(".backup")?
            .parse::<u64>()
            .ok()
    };
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        found.extend(
            entry
                .file_name()
                .to_str()
                .and_then(number_of)
                .map(|number| (number, entry.path())),
        );
    }
    let next = found.keys().last().map_or(1, |last| last.saturating_add(1));
    let outdated = found.into_values().rev().skip(keep.get() - 1).collect();
    Ok((
        directory.join(format!("evergate-{next:06}.backup")),
        outdated,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_of_the_numbered_backups_are_displaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(format!("evergate-{name}.backup"));
        for name in ["9", "000010", "mine"] {
            fs::write(path(name), "").unwrap();
        }
        let planned = rotation(directory.path(), NonZeroUsize::new(2).unwrap()).unwrap();
        assert_eq!(planned, (path("000011"), vec![path("9")]));
    }
}
