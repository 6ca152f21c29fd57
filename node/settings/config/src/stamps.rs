//! Tells that the files of a configuration are unchanged, without reading them again.

use serde::{Deserialize, Serialize};
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The time by which the kernel's clock for files may lag behind the system's clock.
const CLOCK_LAG: Duration = Duration::from_millis(20);

/// The device, the inode, the size and the time of the last change of a file or a directory.
type Stamp = (u64, u64, u64, Duration);

/// The state of the files that a configuration was read from, the main file first, and of the
/// directories in which its patterns match. It is empty if that state is not known.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FileStamps(Vec<(String, Stamp)>);

fn stamp(path: &Path) -> Option<Stamp> {
    let found = fs::metadata(path).ok()?;
    let seconds = found.ctime().try_into().ok()?;
    let changed = Duration::new(seconds, found.ctime_nsec().try_into().ok()?);
    Some((found.dev(), found.ino(), found.size(), changed))
}

impl FileStamps {
    /// The stamps of files that were read after `began`; none if any may have changed since then.
    pub(crate) fn of(paths: impl Iterator<Item = PathBuf>, began: SystemTime) -> Self {
        let stamped = paths.map(|path| {
            let stamp = stamp(&path).filter(|stamp| UNIX_EPOCH + stamp.3 + CLOCK_LAG < began)?;
            Some((path.into_os_string().into_string().ok()?, stamp))
        });
        Self(stamped.collect::<Option<_>>().unwrap_or_default())
    }

    /// Whether both are known, and show the same files in the same state.
    pub fn are_same(&self, other: &Self) -> bool {
        !self.0.is_empty() && self.0 == other.0
    }

    /// Whether these are the stamps of this main file, and none has changed.
    pub fn are_current(&self, main: &Path) -> bool {
        let is_current = |(path, known): &(String, Stamp)| stamp(path.as_ref()) == Some(*known);
        self.0
            .first()
            .is_some_and(|(path, _)| Path::new(path) == main)
            && self.0.iter().all(is_current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread::sleep;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the files must age")]
    fn any_file_that_can_change_the_policy_outdates_the_stamps() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        fs::create_dir(at("sites")).unwrap();
        let main = "include = ['sites/*.toml']\n[secrets.s]\nsecret_file = 'key'";
        let files = [
            ("main.toml", main),
            ("key", "a key"),
            ("sites/a.toml", "[connections.a]"),
        ];
        for (name, text) in files {
            fs::write(at(name), text).unwrap();
        }
        for (name, text) in files.into_iter().chain([("sites/b.toml", "")]) {
            let current = (0..100).find_map(|_| {
                sleep(CLOCK_LAG);
                let stamps = crate::load(&at("main.toml")).unwrap().stamps;
                stamps.are_current(&at("main.toml")).then_some(stamps)
            });
            let stamps = current.unwrap();
            assert!(!stamps.are_current(&at("key")));
            fs::write(at(name), text).unwrap();
            assert!(!stamps.are_current(&at("main.toml")), "{name}");
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the files must age")]
    fn an_error_has_stamps_unless_a_file_is_missing() {
        let directory = tempfile::tempdir().unwrap();
        let [lacking, wrong] = ["lacking.toml", "wrong.toml"].map(|n| directory.path().join(n));
        fs::write(&lacking, "secrets.s.secret_file = 'key'").unwrap();
        fs::write(&wrong, "dataplane.mtu = 'many'").unwrap();
        let lasts = |path: &Path| crate::load_stamped(path).unwrap_err().1.are_current(path);
        assert!((0..100).any(|_| {
            sleep(CLOCK_LAG);
            lasts(&wrong)
        }));
        assert!(!lasts(&lacking));
    }
}
