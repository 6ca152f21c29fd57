//! Writes the files of commands in one step, with the right owner and mode.
//!
//! Operators run commands as root, and the service runs as another user. So that the service can
//! read what it needs and nothing else:
//!
//! - A file that is replaced keeps its owner and its mode, unless the mode would expose a secret.
//! - A new file gets the mode for its [`Readers`], whatever the umask is.
//! - Root passes the group of a directory on to new directories and to secrets of the service in
//!   it, unless that group is root's own. `/etc/evergate` has the group of the service.

use evergate_model::is_private_file;
use std::{
    fs::{self, DirBuilder, File, Metadata, Permissions},
    io::{self, ErrorKind, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown},
    path::Path,
};
use tempfile::NamedTempFile;

/// Those who may read a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readers {
    /// The file is a secret that no member needs, such as the key of a CA: mode 0600.
    Owner,
    /// The file is a secret that a member reads: mode 0640 if root passes a group on, else 0600.
    Service,
    /// The file is public, such as a certificate: mode 0644.
    Everybody,
}

/// Creates or replaces a file, with the directories above it.
///
/// # Errors
/// If the file cannot be written, cannot keep its owner, or is not a regular file. An earlier file
/// then stays as it was.
pub fn write(path: &Path, content: &[u8], readers: Readers) -> io::Result<()> {
    let former = match fs::metadata(path) {
        Ok(former) if former.is_file() => Some(former),
        Ok(_) => return Err(io::Error::other("not a regular file")),
        Err(e) if e.kind() == ErrorKind::NotFound => None,
        Err(e) => return Err(e),
    };
    draft(path, content, readers, former.as_ref())?.persist(path)?;
    File::open(parent(path))?.sync_all()
}

/// Creates a file, or replaces it by one that counts as new. This is for a member's own files: a
/// member has given up the capability to keep another owner.
///
/// # Errors
/// If the file cannot be written. An earlier file then stays as it was.
pub fn write_anew(path: &Path, content: &[u8], readers: Readers) -> io::Result<()> {
    draft(path, content, readers, None)?.persist(path)?;
    File::open(parent(path))?.sync_all()
}

/// Creates a file that must not exist, with the directories above it.
///
/// # Errors
/// If the file exists or cannot be written. No file is left behind then.
pub fn create(path: &Path, content: &[u8], readers: Readers) -> io::Result<()> {
    draft(path, content, readers, None)?.persist_noclobber(path)?;
    File::open(parent(path))?.sync_all()
}

/// Creates a directory that must not exist, with the directories above it: with mode 0750 if root
/// passes a group on, else 0700.
///
/// # Errors
/// If the directory exists or cannot be created.
pub fn create_directory(path: &Path) -> io::Result<()> {
    create_parent(path)?;
    DirBuilder::new().mode(0o700).create(path)?;
    let directory = File::open(path)?;
    if pass_group_on(parent(path), &directory)? {
        directory.set_permissions(Permissions::from_mode(0o750))?;
    }
    Ok(())
}

fn create_parent(path: &Path) -> io::Result<()> {
    let directory = parent(path);
    if directory == path || fs::exists(directory)? {
        return Ok(());
    }
    match create_directory(directory) {
        // Another process was faster.
        Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

fn parent(path: &Path) -> &Path {
    let named = path.parent().filter(|p| !p.is_empty());
    named.unwrap_or(Path::new("."))
}

/// Writes a temporary file beside `path`, which is private until it has its final owner.
fn draft(
    path: &Path,
    content: &[u8],
    readers: Readers,
    former: Option<&Metadata>,
) -> io::Result<NamedTempFile> {
    create_parent(path)?;
    let mut draft = NamedTempFile::new_in(parent(path))?;
    draft.write_all(content)?;
    let file = draft.as_file();
    let mode = match (former, readers) {
        (Some(former), _) => keep_owner(file, former, readers)?,
        (None, Readers::Everybody) => 0o644,
        (None, Readers::Service) if pass_group_on(parent(path), file)? => 0o640,
        (None, _) => 0o600,
    };
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()?;
    Ok(draft)
}

/// Gives a file the owner and the group of the file that it replaces, and returns its mode.
fn keep_owner(file: &File, former: &Metadata, readers: Readers) -> io::Result<u32> {
    let new = file.metadata()?;
    let owner = former.uid();
    let group = former.gid();
    if (new.uid(), new.gid()) != (owner, group) {
        fchown(file, Some(owner), Some(group))
            .map_err(|e| io::Error::new(e.kind(), format!("cannot keep the file's owner: {e}")))?;
    }
    let mode = former.mode() & 0o777;
    let is_safe =
        |mode: &u32| readers == Readers::Everybody || is_private_file(*mode, owner, group);
    let safe = [mode, mode & 0o740].into_iter().find(is_safe);
    Ok(safe.unwrap_or(mode & 0o700))
}

/// Gives a new entry of root the group of its directory, unless that group is root's. Returns
/// whether the entry has got a group.
fn pass_group_on(directory: &Path, entry: &File) -> io::Result<bool> {
    let group = fs::metadata(directory)?.gid();
    if group == 0 || entry.metadata()?.uid() != 0 {
        return Ok(false);
    }
    match fchown(entry, None, Some(group)) {
        // The group is not mapped into this user namespace.
        Err(e) if e.kind() == ErrorKind::InvalidInput => Ok(false),
        changed => changed.map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::chown;

    const SERVICE: u32 = 4711;

    fn access(path: &Path) -> (u32, u32, u32) {
        let found = fs::metadata(path).unwrap();
        (found.uid(), found.gid(), found.mode() & 0o777)
    }

    #[test]
    fn a_replaced_file_keeps_its_mode_unless_that_exposes_a_secret() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a/b/file");
        create(&path, b"first", Readers::Everybody).unwrap();
        assert_eq!((access(&path).2, access(parent(&path)).2), (0o644, 0o700));
        let again = create(&path, b"second", Readers::Everybody).unwrap_err();
        assert_eq!(again.kind(), ErrorKind::AlreadyExists);
        for (before, readers, after) in [
            (0o664, Readers::Everybody, 0o664),
            (0o400, Readers::Service, 0o400),
            (0o606, Readers::Owner, 0o600),
        ] {
            fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();
            write(&path, b"third", readers).unwrap();
            assert_eq!(access(&path).2, after, "{readers:?}");
        }
        assert_eq!(fs::read(&path).unwrap(), b"third");
        assert_eq!(fs::read_dir(parent(&path)).unwrap().count(), 1, "a draft");
        assert!(write(parent(&path), b"", Readers::Owner).is_err());
    }

    #[test]
    fn root_shares_only_the_secrets_of_the_service_with_the_group_of_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        if chown(directory.path(), Some(0), Some(SERVICE)).is_err() {
            eprintln!("skipped: needs root");
            return;
        }
        let path = |name: &str| directory.path().join("pki").join(name);
        create(&path("m1.key"), b"", Readers::Service).unwrap();
        create(&path("ca.key"), b"", Readers::Owner).unwrap();
        assert_eq!(access(&path("")), (0, SERVICE, 0o750));
        assert_eq!(access(&path("m1.key")), (0, SERVICE, 0o640));
        assert_eq!(access(&path("ca.key")).2, 0o600);
        write(&path("m1.key"), b"new", Readers::Service).unwrap();
        assert_eq!(access(&path("m1.key")), (0, SERVICE, 0o640));
        chown(path("ca.key"), Some(SERVICE), Some(SERVICE)).unwrap();
        write(&path("ca.key"), b"new", Readers::Service).unwrap();
        assert_eq!(access(&path("ca.key")), (SERVICE, SERVICE, 0o600));
    }
}
