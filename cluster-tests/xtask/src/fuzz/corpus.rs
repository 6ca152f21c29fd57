//! The committed inputs of the fuzz targets: one tar archive for each.

use super::{files_in, source, work};
use crate::project::{command, run};
use anyhow::Result;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// With these options, an archive depends only on the names and contents of its files.
const REPRODUCIBLY: [&str; 6] = [
    "--format=ustar",
    "--mtime=@0",
    "--owner=0",
    "--group=0",
    "--numeric-owner",
    "--mode=644",
];

fn archive(name: &str) -> PathBuf {
    source("corpus").join(name).with_extension("tar")
}

/// Unpacks the corpus of a target, and returns its directory. A new target has an empty one.
pub(super) fn unpacked(name: &str) -> Result<PathBuf> {
    let directory = work("committed").join(name);
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    fs::create_dir_all(&directory)?;
    if archive(name).exists() {
        unpack(&archive(name), &directory)?;
    }
    Ok(directory)
}

/// Replaces the corpus of a target by the inputs in `minimal`.
pub(super) fn replace(name: &str, minimal: &Path) -> Result<()> {
    replace_inputs(&archive(name), &unpacked(name)?, minimal)
}

fn unpack(archive: &Path, directory: &Path) -> Result<()> {
    run(command("tar")
        .current_dir(directory)
        .arg("-xf")
        .arg(archive))
}

/// Whether libFuzzer has named an input, which it does by the SHA-1 digest.
fn is_named_by_fuzzer(input: &Path) -> bool {
    let name = input.file_name().unwrap_or_default().as_encoded_bytes();
    name.len() == 40 && name.iter().all(u8::is_ascii_hexdigit)
}

/// Inputs that have a name of their own stay: those that were written for a purpose, and those that
/// once showed a bug (`found-…`).
fn replace_inputs(archive: &Path, former: &Path, minimal: &Path) -> Result<()> {
    for file in files_in(former)? {
        if !is_named_by_fuzzer(&file) {
            fs::copy(&file, minimal.join(file.strip_prefix(former)?))?;
        }
    }
    let files = files_in(minimal)?;
    run(command("tar")
        .current_dir(minimal)
        .args(REPRODUCIBLY)
        .arg("-cf")
        .arg(archive)
        .args(files.iter().filter_map(|file| file.file_name())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::tempdir;

    #[test]
    fn minimising_keeps_the_inputs_that_have_a_name() -> Result<()> {
        let (former, minimal, result) = (tempdir()?, tempdir()?, tempdir()?);
        let (redundant, new) = ("a".repeat(40), "b".repeat(40));
        for name in [&redundant, "found-overflow", "offer"] {
            fs::write(former.path().join(name), name)?;
        }
        fs::write(minimal.path().join(&new), &new)?;
        let archive = tempfile::NamedTempFile::new()?;
        replace_inputs(archive.path(), former.path(), minimal.path())?;
        unpack(archive.path(), result.path())?;
        let expected = [&new, "found-overflow", "offer"].map(|name| result.path().join(name));
        assert_eq!(files_in(result.path())?, expected);
        Ok(())
    }
}
