//! Limits on the access to files, and to TCP (Landlock).

use landlock::{
    ABI, Access, AccessFs, AccessNet, BitFlags, PathBeneath, Ruleset, RulesetAttr, RulesetCreated,
    RulesetCreatedAttr, RulesetStatus,
};
use std::{
    fs::{File, OpenOptions},
    io, mem,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

/// The version whose rights are used. An older kernel enforces those that it knows.
const VERSION: ABI = ABI::V3;

/// Kinds of access to files.
pub(crate) type Rights = BitFlags<AccessFs>;

/// All rights that change something.
pub(crate) fn changes() -> Rights {
    AccessFs::from_write(VERSION)
}

/// Rules that are not yet in force.
pub(crate) struct Rules(RulesetCreated);

impl Rules {
    /// Starts with rules that deny these rights everywhere.
    pub(crate) fn denying(rights: Rights) -> io::Result<Self> {
        let handled = Ruleset::default().handle_access(rights);
        let created = handled.and_then(Ruleset::create);
        created.map(Self).map_err(io::Error::other)
    }

    /// Grants rights to a file, or to all that is in and below a directory.
    pub(crate) fn grant(&mut self, file: &File, mut rights: Rights) -> io::Result<()> {
        if !file.metadata()?.is_dir() {
            rights &= AccessFs::from_file(VERSION);
        }
        let added = (&mut self.0).add_rule(PathBeneath::new(file, rights));
        added.map(drop).map_err(io::Error::other)
    }

    /// Grants rights to those of `paths` that exist.
    fn grant_existing(&mut self, paths: &[PathBuf], rights: Rights) -> io::Result<()> {
        for file in paths.iter().filter_map(|path| locate(path, 0).ok()) {
            self.grant(&file, rights)?;
            // A rule is tied to an inode. `/proc`, 9p and FUSE create a new inode for a name that
            // has left the kernel's cache. An open descriptor keeps the name in the cache.
            mem::forget(file);
        }
        Ok(())
    }

    /// Puts the rules in force.
    pub(crate) fn enforce(self) -> io::Result<()> {
        match self.0.restrict_self().map_err(io::Error::other)?.ruleset {
            RulesetStatus::NotEnforced => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "this kernel or container has no Landlock",
            )),
            _ => Ok(()),
        }
    }
}

/// Denies connecting and binding TCP sockets. A socket that was accepted could otherwise be
/// disconnected, and connected to any host.
///
/// # Errors
/// Before Linux 6.7, and without Landlock.
pub fn deny_tcp() -> io::Result<()> {
    let handled = Ruleset::default().handle_access(AccessNet::from_all(ABI::V4));
    let created = handled.and_then(Ruleset::create);
    created.map(Rules).map_err(io::Error::other)?.enforce()
}

/// Opens a path only to name it in a rule, with these further flags.
pub(crate) fn locate(path: &Path, flags: libc::c_int) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(libc::O_PATH | flags);
    options.open(path)
}

/// Denies all changes to files, except in `writable`, and creating and removing sockets in the
/// directories of `sockets`. Paths that do not exist are left out.
///
/// # Errors
/// If the kernel has no Landlock.
pub fn write_only(writable: &[PathBuf], sockets: &[PathBuf]) -> io::Result<()> {
    let mut rules = Rules::denying(changes())?;
    let for_sockets = AccessFs::MakeSock | AccessFs::RemoveFile;
    rules.grant_existing(writable, changes())?;
    rules.grant_existing(sockets, for_sockets)?;
    rules.enforce()
}

/// Denies all file access, except reading in `readable` and anything in `writable`. Paths that do
/// not exist are left out.
///
/// # Errors
/// If the kernel has no Landlock.
pub fn use_only(readable: &[PathBuf], writable: &[PathBuf]) -> io::Result<()> {
    let all = AccessFs::from_all(VERSION);
    let mut rules = Rules::denying(all)?;
    rules.grant_existing(readable, AccessFs::ReadFile.into())?;
    rules.grant_existing(writable, all)?;
    rules.enforce()
}

/// Denies all file access except writing to an existing file, such as a sysctl.
///
/// # Errors
/// If the kernel has no Landlock.
pub fn read_nothing() -> io::Result<()> {
    Rules::denying(AccessFs::from_all(ABI::V1) & !AccessFs::WriteFile)?.enforce()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, os::unix::net::UnixListener, thread};

    #[test]
    fn only_the_named_places_can_be_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["state", "tls", "other"] {
            fs::create_dir(path(name)).unwrap();
            fs::write(path(name).join("key"), "").unwrap();
        }
        let confined = || {
            use_only(&[path("tls")], &[path("state")]).unwrap();
            let keys = ["state/key", "tls/key", "other/key"].map(path);
            assert_eq!(
                keys.each_ref().map(|key| fs::read(key).is_ok()),
                [true, true, false]
            );
            assert_eq!(
                keys.map(|key| fs::write(key, "").is_ok()),
                [true, false, false]
            );
        };
        thread::scope(|scope| scope.spawn(confined).join().unwrap());
    }

    #[test]
    fn only_the_named_places_can_be_changed() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["state", "run"] {
            fs::create_dir(path(name)).unwrap();
        }
        fs::write(path("key"), "old").unwrap();
        let confined = || {
            write_only(&[path("state"), path("missing")], &[path("run")]).unwrap();
            fs::write(path("state/new"), "").unwrap();
            fs::rename(path("state/new"), path("state/meta")).unwrap();
            UnixListener::bind(path("run/socket")).unwrap();
            fs::remove_file(path("run/socket")).unwrap();
            for name in ["key", "new", "run/new"] {
                assert!(fs::write(path(name), "new").is_err(), "{name}");
            }
            assert_eq!(fs::read_to_string(path("key")).unwrap(), "old");
        };
        thread::scope(|scope| scope.spawn(confined).join().unwrap());
    }
}
