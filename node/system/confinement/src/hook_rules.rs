//! The files that a hook may read and write.
//!
//! Landlock only grants, and what it grants to a directory applies to everything below it. So the
//! directories on the way to a secret get no right to read; each of their other entries gets that
//! right instead. The rules are rebuilt for every run, which keeps them correct when files are
//! added or replaced.

use crate::{
    calls,
    files::{Rights, Rules, changes, locate},
};
use landlock::AccessFs;
use std::{
    collections::BTreeSet,
    env,
    fs::{self, Metadata},
    io, mem,
    os::unix::fs::MetadataExt,
    path::{self, Path, PathBuf},
};

/// Places that every hook may write to, beside `TMPDIR`.
const WRITABLE: [&str; 10] = [
    "/tmp",
    "/var/tmp",
    "/var/log",
    "/run/lock",
    "/proc/sys/net",
    "/dev/shm",
    "/dev/null",
    "/dev/zero",
    "/dev/random",
    "/dev/urandom",
];

/// Holds the disks, from which root could read any file.
const DEVICES: &str = "/dev";

/// The directory in which the older `iptables` creates its lock, an empty file.
const LOCKS: &str = "/run";

/// The permission bits that show that a file is not a secret: the file is world-readable or
/// executable.
const PUBLIC: u32 = 0o115;

/// The levels of directories, and the entries in them, that are searched for private files.
const MAX_DEPTH: usize = 3;
const MAX_ENTRIES: usize = 10_000;

/// The limits of hooks.
#[derive(Clone, Debug)]
pub struct HookRules {
    secrets: Vec<PathBuf>,
    /// The directory in and below which every private file is treated as a secret.
    configuration: Option<PathBuf>,
    writable: Vec<PathBuf>,
}

impl HookRules {
    /// Describes hooks that read nothing of `secrets`, which are files or directories, and that may
    /// write to `directories` beside the usual places.
    pub fn new(secrets: Vec<PathBuf>, directories: &[PathBuf]) -> Self {
        let usual = WRITABLE.iter().map(PathBuf::from).chain([env::temp_dir()]);
        let writable = usual.chain(directories.iter().cloned()).collect();
        Self {
            secrets,
            configuration: None,
            writable,
        }
    }

    /// Hides the private files in and below this directory too. These files may be keys that the
    /// member's configuration does not name: the key of a CA, or keys that `ctl config apply`
    /// sends.
    #[must_use]
    pub fn with_configuration(self, directory: Option<PathBuf>) -> Self {
        Self {
            configuration: directory,
            ..self
        }
    }

    /// Returns the places in which a hook may change anything at all.
    pub fn reach(&self) -> Vec<PathBuf> {
        [&self.writable[..], &[LOCKS.into()]].concat()
    }

    /// Imposes the limits on the calling thread.
    pub(crate) fn enforce(&self) -> io::Result<()> {
        let read = Rights::from(AccessFs::ReadFile);
        let unnamed = self
            .configuration
            .iter()
            .flat_map(|at| private_files(at, &self.writable));
        let hidden = Hidden::of(&unnamed.chain(self.secrets.clone()).collect::<Vec<_>>());
        let mut rules = Rules::denying(changes() | read)?;
        hidden.grant_around(&mut rules, Path::new("/"), read)?;
        for path in self.writable.iter().filter_map(|p| p.canonicalize().ok()) {
            if hidden.ways.contains(&path) {
                // Nothing is removed here, so no secret gets another name.
                let add = AccessFs::MakeReg | AccessFs::MakeDir;
                let write = AccessFs::WriteFile | AccessFs::Truncate;
                rules.grant(&locate(&path, 0)?, add | write)?;
            }
            if !path.ancestors().any(|p| hidden.secrets.contains(p)) {
                hidden.grant_around(&mut rules, &path, changes() | read)?;
            }
        }
        if let Ok(locks) = locate(Path::new(LOCKS), 0) {
            rules.grant(&locks, AccessFs::MakeReg.into())?;
        }
        rules.enforce()?;
        calls::deny_detours()
    }
}

/// Lists the private files in and below a directory. Links, other file systems and the directories
/// of `except` are not entered.
fn private_files(directory: &Path, except: &[PathBuf]) -> Vec<PathBuf> {
    let device = fs::metadata(directory).ok().map(|found| found.dev());
    let mut found = Vec::new();
    let mut level = vec![directory.to_owned()];
    let mut room = MAX_ENTRIES;
    for _ in 0..MAX_DEPTH {
        let listed = mem::take(&mut level).into_iter().flat_map(fs::read_dir);
        for entry in listed.flatten().flatten().take(room) {
            room -= 1;
            match entry.metadata() {
                Ok(kind) if kind.is_dir() => {
                    let is_entered = Some(kind.dev()) == device && !except.contains(&entry.path());
                    level.extend(is_entered.then(|| entry.path()));
                }
                Ok(kind) if kind.is_file() && kind.mode() & PUBLIC == 0 => found.push(entry.path()),
                _ => {}
            }
        }
    }
    found
}

/// The secrets as they are now, by paths without links.
struct Hidden {
    secrets: BTreeSet<PathBuf>,
    /// The directories that have a secret as an entry.
    holders: BTreeSet<PathBuf>,
    /// The directories in `holders`, and all their ancestors.
    ways: BTreeSet<PathBuf>,
    /// The devices and inodes of all these paths, which may also be reachable under other names.
    inodes: BTreeSet<(u64, u64)>,
}

impl Hidden {
    fn of(named: &[PathBuf]) -> Self {
        // A secret may be a link, or missing while it is replaced.
        let entry = |path: &Path| {
            let path = path::absolute(path).ok()?;
            Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
        };
        let both = named.iter().flat_map(|p| [entry(p), p.canonicalize().ok()]);
        let secrets: BTreeSet<PathBuf> = both.flatten().collect();
        let parents = secrets.iter().filter_map(|path| path.parent());
        let holders: BTreeSet<PathBuf> = parents.map(Path::to_owned).collect();
        let above = holders.iter().flat_map(|path| path.ancestors());
        let ways: BTreeSet<PathBuf> = above.chain([Path::new("/")]).map(Path::to_owned).collect();
        let found = secrets.union(&ways).filter_map(|p| fs::metadata(p).ok());
        Self {
            inodes: found.map(|found| (found.dev(), found.ino())).collect(),
            secrets,
            holders,
            ways,
        }
    }

    /// Grants rights to all that is at or below a path, except the secrets.
    fn grant_around(&self, rules: &mut Rules, path: &Path, rights: Rights) -> io::Result<()> {
        if self.secrets.contains(path) || path == Path::new(DEVICES) {
            return Ok(());
        }
        if self.ways.contains(path) {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            // Kubernetes keeps the versions of a Secret under such names.
            let mut entries =
                entries.filter(|e| !e.file_name().as_encoded_bytes().starts_with(b".."));
            return entries.try_for_each(|entry| self.grant_around(rules, &entry.path(), rights));
        }
        // What cannot be granted stays denied.
        if let Ok(file) = locate(path, libc::O_NOFOLLOW)
            && file.metadata().is_ok_and(|m| self.is_harmless(path, &m))
        {
            let _ = rules.grant(&file, rights);
        }
        Ok(())
    }

    /// Whether an entry is safe to expose: it is neither a secret under another name, nor a private
    /// file beside a secret, such as a copy or the next version.
    fn is_harmless(&self, path: &Path, found: &Metadata) -> bool {
        let is_beside = path.parent().is_some_and(|p| self.holders.contains(p));
        let is_private = !found.is_dir() && found.mode() & PUBLIC == 0;
        let is_alias = self.inodes.contains(&(found.dev(), found.ino()));
        !(found.is_symlink() || is_alias || (is_beside && is_private))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{process::Command, thread};

    #[test]
    fn secrets_stay_hidden_under_other_names_and_after_their_replacement() {
        let directory = tempfile::tempdir().unwrap();
        let works = |script: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-ec", script]).current_dir(directory.path());
            shell.output().unwrap().status.success()
        };
        assert!(works(
            "umask 077; mkdir -p state own mount/..1; echo >key; echo >key.old; echo >state/meta
             echo >mount/..1/key; ln -s ..1 mount/..data; ln -s ..data/key mount/key
             mkdir -p etc/pki; echo >etc/pki/ca.key
             umask 022; echo >public; echo >etc/pki/ca.pem"
        ));
        let secrets = ["key", "state", "mount/key"].map(|name| directory.path().join(name));
        let configuration = Some(directory.path().join("etc"));
        let rules = HookRules::new(secrets.into(), &[]).with_configuration(configuration);
        let hook = |script: &str| {
            let confined = || rules.enforce().map(|()| works(script)).unwrap();
            thread::scope(|scope| scope.spawn(confined).join().unwrap())
        };
        assert!(hook("cat public /etc/passwd; echo >own/a; cat own/a"));
        assert!(hook("cat etc/pki/ca.pem"));
        assert!(hook("mv own/a own/b; rm own/b; echo >>log; ln key second"));
        assert!(works(
            "umask 077; echo >new; mv new key; mkdir mount/..2; echo >mount/..2/key"
        ));
        for script in [
            "cat key",
            "cat key.old",
            "cat etc/pki/ca.key",
            "cat second",
            "cat state/meta",
            "cat mount/key",
            "cat mount/..2/key",
            "mv key renamed",
            "mv state own/",
            "ln key own/key",
            "ln -s ../key own/link; cat own/link",
            "chmod 644 key.old",
        ] {
            assert!(!hook(script), "{script}");
        }
    }
}
