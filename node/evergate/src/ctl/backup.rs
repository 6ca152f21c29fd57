//! `evergate ctl backup`.

use super::{Client, CtlArgs, CtlError, error_message, tables, timed};
use crate::output;
use evergate_files::Readers;
use evergate_proto::admin::BackupRequest;
use serde_json::json;
use std::{fs, io, path::PathBuf};

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(super) struct BackupArgs {
    /// The file, which must not exist; - is standard output
    file: Option<PathBuf>,
    /// The same as FILE
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Takes a backup, and writes it to standard output or atomically to a file that must not exist.
pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &BackupArgs,
) -> Result<String, CtlError> {
    let file = wanted.file.as_ref().or(wanted.out.as_ref());
    let file = file.ok_or(CtlError::Usage("name a file, or - for standard output"))?;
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
        return Ok(String::new());
    }
    evergate_files::create(file, &bytes, Readers::Owner).map_err(failed)?;
    let line = format!("{} bytes in {}\n", bytes.len(), file.display());
    let value = json!({ "bytes": bytes.len(), "file": file.display().to_string() });
    Ok(tables::either(arguments.json, &value, line))
}
