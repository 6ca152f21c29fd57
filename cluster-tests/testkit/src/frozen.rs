//! The frozen files of releases, for the tests of the crates that have written them.

use anyhow::{Context, Result, ensure};
use std::{
    env,
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

/// The environment variable by which `cargo xtask freeze` names the directory of a new release.
pub const FREEZE: &str = "EVERGATE_FREEZE";

/// The name of the tests that call [`check_samples`].
pub const TEST: &str = "frozen_samples_are_compatible";

/// A message with fixed content: its name, its encoding by this program, and a function that says
/// whether this program can decode given bytes as such a message.
pub type Sample = (&'static str, Vec<u8>, fn(&[u8]) -> bool);

/// The directory `cluster-tests/frozen`.
#[must_use]
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("frozen")
}

/// The name of the directory with the full states, which is beside those of the releases.
pub const FULL: &str = "full";

/// The directory of each frozen release.
///
/// # Errors
/// If they cannot be listed.
pub fn releases() -> Result<Vec<PathBuf>> {
    let mut all = entries(&root())?;
    all.retain(|path| path.is_dir() && !path.ends_with(FULL));
    Ok(all)
}

/// The sorted contents of a directory; nothing if it does not exist.
///
/// # Errors
/// If the directory cannot be read.
pub fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let listing = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listing => listing?,
    };
    let paths = listing.map(|entry| entry.map(|entry| entry.path()));
    let mut all = paths.collect::<io::Result<Vec<_>>>()?;
    all.sort();
    Ok(all)
}

/// Checks a group of samples against those of every release, in both directions. While a release is
/// being frozen, also writes them to its directory.
///
/// # Errors
/// If this program cannot read what a release has written, or that release could not read what
/// this program writes.
pub fn check_samples(group: &str, samples: &[Sample]) -> Result<()> {
    for (name, bytes, decodes) in samples {
        ensure!(decodes(bytes), "{name} cannot be decoded");
    }
    let directory = Path::new("samples").join(group);
    for release in releases()? {
        for path in entries(&release.join(&directory))? {
            let name = path.file_stem().unwrap_or_default();
            let sample = samples.iter().find(|(own, ..)| name == *own);
            compare(sample, &fs::read(&path)?).with_context(|| path.display().to_string())?;
        }
    }
    if let Some(release) = env::var_os(FREEZE) {
        let directory = Path::new(&release).join(directory);
        fs::create_dir_all(&directory)?;
        for (name, bytes, _) in samples {
            File::create_new(directory.join(format!("{name}.bin")))?.write_all(bytes)?;
        }
    }
    Ok(())
}

fn compare(sample: Option<&Sample>, frozen: &[u8]) -> Result<()> {
    let (_, bytes, decodes) = sample.context("no test has this sample any more")?;
    ensure!(decodes(frozen), "this program cannot decode the sample");
    // A reader ignores what follows the fields that it knows.
    ensure!(
        bytes.starts_with(frozen),
        "this program encodes the sample differently, so that release would misread it"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_optional_addition_at_the_end_is_compatible() {
        let frozen = [1, 2];
        let grown: Sample = ("m", vec![1, 2, 3], |bytes| bytes.len() >= 2);
        assert!(compare(Some(&grown), &frozen).is_ok());
        let required: Sample = ("m", vec![1, 2, 3], |bytes| bytes.len() >= 3);
        let reordered: Sample = ("m", vec![2, 1], |bytes| bytes.len() >= 2);
        for sample in [Some(&required), Some(&reordered), None] {
            assert!(compare(sample, &frozen).is_err());
        }
    }
}
