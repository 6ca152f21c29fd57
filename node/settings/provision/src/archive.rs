//! Several private files as one.

use std::{io, path::Path, time::SystemTime};
use zeroize::Zeroizing;

/// A tar archive of files, each with its relative path, that only their owner may read.
///
/// # Errors
/// If a path is absolute, or leads out of the directory.
pub fn tar<'a>(
    files: impl Iterator<Item = (&'a Path, &'a [u8])>,
) -> io::Result<Zeroizing<Vec<u8>>> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut archive = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(now.as_secs());
        archive.append_data(&mut header, path, content)?;
    }
    archive.into_inner().map(Zeroizing::new)
}
