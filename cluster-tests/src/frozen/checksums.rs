//! The checksums of all frozen files, in one list that only grows.

use crate::{Result, lab::walk};
use anyhow::{Context, ensure};
use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    io::Write,
    path::Path,
    process::Command,
};

/// The name of the list, which is in the format of `sha256sum`.
const LIST: &str = "SHA256SUMS";

/// The lines for the files in `directory`, with paths from `root`.
fn compute(root: &Path, directory: &Path) -> Result<String> {
    let mut command = Command::new("sha256sum");
    for file in walk(directory)? {
        if file != root.join(LIST) {
            command.arg(file.strip_prefix(root)?);
        }
    }
    let output = command.current_dir(root).output().context("sha256sum")?;
    ensure!(output.status.success(), "sha256sum: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Whether a release was ever frozen, even if its files are gone.
#[must_use]
pub fn has_release(root: &Path, version: &str) -> bool {
    let list = fs::read_to_string(root.join(LIST)).unwrap_or_default();
    list.contains(&format!("  {version}/"))
}

/// Adds the files of a release to the list.
pub fn add_release(root: &Path, version: &str) -> Result<()> {
    let lines = compute(root, &root.join(version))?;
    let mut options = OpenOptions::new();
    let mut list = options.create(true).append(true).open(root.join(LIST))?;
    Ok(list.write_all(lines.as_bytes())?)
}

/// Fails if a file has changed, is missing, or is not in the list.
pub fn verify(root: &Path) -> Result<()> {
    let listed = fs::read_to_string(root.join(LIST))?;
    let found = compute(root, root)?;
    let listed: BTreeSet<&str> = listed.lines().collect();
    let found: BTreeSet<&str> = found.lines().collect();
    let different = listed.symmetric_difference(&found);
    let files: BTreeSet<&str> = different.filter_map(|l| l.rsplit(' ').next()).collect();
    ensure!(
        files.is_empty(),
        "frozen files never change, so restore these and make the code read them: {files:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_frozen_file_has_changed() -> Result<()> {
        let root = evergate_testkit::frozen::root();
        ensure!(has_release(&root, "0.1.0"), "the first release is missing");
        verify(&root)
    }

    #[test]
    fn a_changed_a_missing_and_an_extra_file_are_found() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let root = directory.path();
        let [first, second, extra] = ["1.0/a", "1.0/b", "1.0/c"].map(|name| root.join(name));
        fs::create_dir(root.join("1.0"))?;
        fs::write(&first, "a")?;
        fs::write(&second, "b")?;
        add_release(root, "1.0")?;
        verify(root)?;
        ensure!(has_release(root, "1.0") && !has_release(root, "1"));
        fs::write(&first, "changed")?;
        fs::rename(&second, extra)?;
        let said = verify(root).unwrap_err().to_string();
        ensure!(said.ends_with(r#"{"1.0/a", "1.0/b", "1.0/c"}"#), "{said}");
        Ok(())
    }
}
