//! `evergate ctl backup`.

use super::{Client, CtlArgs, CtlError, error_message, tables, timed, warned, with_remarks};
use crate::output;
use evergate_files::Readers;
use evergate_proto::admin::{BackupRequest, ConfirmBackupRequest};
use serde_json::json;
use std::{
    collections::BTreeMap,
    fs, io,
    num::NonZeroUsize,
    path::{self, Path, PathBuf},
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

/// The file of a new backup, and the backups that it displaces.
pub(super) struct Destination {
    pub(super) file: PathBuf,
    outdated: Vec<PathBuf>,
}

impl Destination {
    /// With `keep`, the place is a directory. Otherwise it is a file that must not exist.
    pub(super) fn choose(place: &Path, keep: Option<NonZeroUsize>) -> Result<Self, CtlError> {
        let (file, outdated) = match keep {
            Some(keep) => {
                rotation(place, keep).map_err(|e| CtlError::file("list", place.display(), e))?
            }
            None => (place.to_owned(), Vec::new()),
        };
        let failed = |e| CtlError::file("write", file.display(), e);
        if !output::is_stdout(&file) && fs::exists(&file).map_err(failed)? {
            return Err(CtlError::FileExists(file));
        }
        Ok(Self { file, outdated })
    }

    pub(super) fn is_stdout(&self) -> bool {
        output::is_stdout(&self.file)
    }
}

/// A backup that was written.
pub(super) struct Stored {
    bytes: usize,
    /// Whether the cluster has the backup on record. The backup is as good without that.
    pub(super) confirmation: Result<(), CtlError>,
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &BackupArgs,
) -> Result<String, CtlError> {
    let place = wanted.file.as_ref().or(wanted.out.as_ref());
    let place = place.ok_or(CtlError::Usage("name a file, or - for standard output"))?;
    let destination = Destination::choose(place, wanted.keep)?;
    let Stored {
        bytes,
        confirmation,
    } = store(client, arguments, &destination).await?;
    let file = destination.file.display().to_string();
    let line = format!("{bytes} bytes in {file}\n");
    let result = match destination.is_stdout() {
        true => String::new(),
        false => tables::either(
            arguments.json,
            &json!({ "bytes": bytes, "file": file }),
            line,
        ),
    };
    let warnings = Vec::from_iter(confirmation.err().map(|error| error.to_string()));
    Ok(with_remarks(arguments, result, &warned(&warnings)))
}

/// Takes a backup, writes it to standard output or atomically to its file, and tells the cluster.
pub(super) async fn store(
    client: &mut Client,
    arguments: &CtlArgs,
    destination: &Destination,
) -> Result<Stored, CtlError> {
    let refused = |status| error_message(arguments, &status);
    let called = client.backup(timed(arguments, BackupRequest {})).await;
    let mut chunks = called.map_err(refused)?.into_inner();
    let mut bytes = Vec::new();
    let mut record = None;
    while let Some(chunk) = chunks.message().await.map_err(refused)? {
        bytes.extend(chunk.data);
        record = record.or(chunk.record);
    }
    let file = &destination.file;
    let place = if destination.is_stdout() {
        output::print_binary(&bytes).map_err(|e| CtlError::file("write", "the backup", e))?;
        "standard output".to_owned()
    } else {
        let failed = |e| CtlError::file("write", file.display(), e);
        evergate_files::create(file, &bytes, Readers::Owner).map_err(failed)?;
        path::absolute(file).map_err(failed)?.display().to_string()
    };
    if let Some(record) = &mut record {
        record.file = place;
    }
    let confirmed = client.confirm_backup(timed(arguments, ConfirmBackupRequest { record }));
    let confirmation = confirmed.await.map(drop).map_err(|status| {
        let why = refused(status);
        CtlError::Refused(format!("the backup is stored, but not on record: {why}"))
    });
    for old in &destination.outdated {
        fs::remove_file(old).map_err(|e| CtlError::file("delete", old.display(), e))?;
    }
    Ok(Stored {
        bytes: bytes.len(),
        confirmation,
    })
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
