//! Committed files that a test generates.

use anyhow::{Context, Result, ensure};
use std::{env, fs, path::Path};

/// Checks that a file has this text, or writes it if `EVERGATE_REWRITE` is set. `path` begins at
/// the root of the repository.
///
/// # Errors
/// If the file is outdated, or cannot be written.
pub fn keep_current(path: &str, text: &str) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    if env::var_os("EVERGATE_REWRITE").is_some() {
        return fs::write(root.join(path), text).with_context(|| path.to_owned());
    }
    let committed = fs::read_to_string(root.join(path)).with_context(|| path.to_owned())?;
    ensure!(
        committed == text,
        "{path} is outdated: run this test with EVERGATE_REWRITE=1"
    );
    Ok(())
}
