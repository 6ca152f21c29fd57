//! The cluster key, from which all sealing keys are derived.

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use base16ct::HexDisplay;
use base64ct::{Base64Unpadded, Encoding};
use evergate_files::Readers;
use evergate_model::is_private_file;
use evergate_state::{KeyId, MAX_KEYS};
use std::{
    fmt::{self, Write as _},
    fs,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

/// Length in bytes.
const LEN: usize = 32;

/// A file that is longer than this holds something else.
const MAX_FILE: usize = 1024;

/// The key of a cluster. Wiped when dropped, never shown.
#[derive(Clone)]
pub struct ClusterKey(Zeroizing<[u8; LEN]>);

/// An error loading or creating a cluster key.
#[derive(Debug, thiserror::Error)]
pub enum ClusterKeyError {
    /// The file cannot be read or written.
    #[error("cluster key {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file is accessible to users other than its owner.
    #[error("cluster key {path} has mode {mode:04o}: group or others can access it; chmod 0600 it")]
    TooOpen {
        /// The file.
        path: PathBuf,
        /// The file's mode.
        mode: u32,
    },
    /// A line is not a valid key.
    #[error("cluster key {path}: line {line} is not 32 bytes in hex or base64")]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The line, counted from one.
        line: usize,
    },
    /// The file holds no key, or too many.
    #[error("cluster key {path}: expected 1 to {MAX_KEYS} keys, each on a line")]
    Count {
        /// The file.
        path: PathBuf,
    },
    /// The file has no room for another key.
    #[error("cluster key {path} has {MAX_KEYS} keys, the maximum: run `ctl keys prune` first")]
    Full {
        /// The file.
        path: PathBuf,
    },
    /// The system gives no random bytes.
    #[error("no random bytes for a cluster key")]
    NoEntropy,
}

impl ClusterKey {
    /// A new key.
    ///
    /// # Errors
    /// If the system has no randomness.
    pub fn generate() -> Result<Self, ClusterKeyError> {
        let mut bytes = Zeroizing::new([0; LEN]);
        SystemRandom::new()
            .fill(&mut *bytes)
            .map_err(|_| ClusterKeyError::NoEntropy)?;
        Ok(Self(bytes))
    }

    /// Creates a key from raw bytes.
    pub fn from_bytes(bytes: [u8; LEN]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// The key that a file holds, in hex or base64; the file must be
    /// [private](is_private_file). If it holds several, the first.
    ///
    /// # Errors
    /// If the file cannot be read, is accessible to other users, or holds something else.
    pub fn from_file(path: &Path) -> Result<Self, ClusterKeyError> {
        let first = Self::all_from_file(path)?.into_iter().next();
        first.ok_or_else(|| ClusterKeyError::Count {
            path: path.to_owned(),
        })
    }

    /// The keys that a file holds, one to a line; there is at least one, and no more than
    /// [`MAX_KEYS`].
    ///
    /// # Errors
    /// As for [`ClusterKey::from_file`].
    pub fn all_from_file(path: &Path) -> Result<Vec<Self>, ClusterKeyError> {
        let file = fs::File::open(path).map_err(at(path))?;
        let meta = file.metadata().map_err(at(path))?;
        let mode = meta.mode() & 0o7777;
        if !is_private_file(mode, meta.uid(), meta.gid()) {
            return Err(ClusterKeyError::TooOpen {
                path: path.to_owned(),
                mode,
            });
        }
        let mut text = Zeroizing::new(Vec::with_capacity(MAX_FILE));
        file.take(MAX_FILE as u64)
            .read_to_end(&mut text)
            .map_err(at(path))?;
        let text = evergate_files::lossy_text(&text);
        let lines = (1..).zip(text.lines().map(|line| line.trim().as_bytes()));
        let lines = lines.filter(|(_, text)| !text.is_empty());
        let keys = lines.map(|(line, text)| {
            parse(text)
                .map(Self)
                .ok_or_else(|| ClusterKeyError::Malformed {
                    path: path.to_owned(),
                    line,
                })
        });
        let keys: Vec<Self> = keys.collect::<Result<_, _>>()?;
        match keys.len() {
            1..=MAX_KEYS => Ok(keys),
            _ => Err(ClusterKeyError::Count {
                path: path.to_owned(),
            }),
        }
    }

    /// Makes a file with a new key in it, and its directory. An existing file is not overwritten.
    ///
    /// # Errors
    /// If the file exists or cannot be written, or the system has no randomness.
    pub fn create_file(path: &Path) -> Result<Self, ClusterKeyError> {
        let key = Self::generate()?;
        let text = key.reveal();
        evergate_files::create(path, text.as_bytes(), Readers::Service).map_err(at(path))?;
        Ok(key)
    }

    /// The content of a file with only this key.
    pub fn reveal(&self) -> Zeroizing<String> {
        file_text(std::slice::from_ref(self))
    }

    /// The key's ID, which reveals nothing about the key.
    pub fn id(&self) -> KeyId {
        crate::keyring::id_of(self)
    }

    /// Makes this key the first of a file, which keeps all its other keys. The file is replaced
    /// atomically, and keeps its owner and its mode.
    ///
    /// # Errors
    /// As for [`ClusterKey::from_file`]; or if the file is full, or cannot be replaced.
    pub fn add_to_file(&self, path: &Path) -> Result<(), ClusterKeyError> {
        let path = &path.canonicalize().map_err(at(path))?;
        let text = file_text(&self.before_those_of(path)?);
        evergate_files::write(path, text.as_bytes(), Readers::Service).map_err(at(path))
    }

    /// This key, followed by the other keys of a file.
    ///
    /// # Errors
    /// As for [`ClusterKey::from_file`]; or if the file has no room for this key.
    pub fn before_those_of(&self, path: &Path) -> Result<Vec<Self>, ClusterKeyError> {
        let mut keys = Self::all_from_file(path)?;
        keys.retain(|key| key.id() != self.id());
        if keys.len() >= MAX_KEYS {
            return Err(ClusterKeyError::Full {
                path: path.to_owned(),
            });
        }
        keys.insert(0, self.clone());
        Ok(keys)
    }

    /// The content of a file with these keys.
    pub fn reveal_all(keys: &[Self]) -> Zeroizing<String> {
        file_text(keys)
    }

    /// Reads what [`ClusterKey::reveal`] has written.
    pub fn from_text(text: &str) -> Option<Self> {
        parse(text.trim_ascii().as_bytes()).map(Self)
    }

    /// The key itself.
    pub(crate) fn expose(&self) -> &[u8; LEN] {
        &self.0
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey")
    }
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> ClusterKeyError {
    let path = path.to_owned();
    move |source| ClusterKeyError::Io { path, source }
}

/// The content of a file with these keys.
fn file_text(keys: &[ClusterKey]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(keys.len() * (2 * LEN + 1)));
    for key in keys {
        // The capacity suffices, so no reallocation leaves a copy.
        let _ = writeln!(text, "{:x}", HexDisplay(&*key.0));
    }
    text
}

/// A key in hexadecimal digits, or in Base64 (RFC 4648 §4) with or without padding.
fn parse(text: &[u8]) -> Option<Zeroizing<[u8; LEN]>> {
    let mut key = Zeroizing::new([0; LEN]);
    let len = if text.len() == 2 * LEN {
        base16ct::mixed::decode(text, &mut *key).ok()?.len()
    } else {
        let text = text.strip_suffix(b"=").unwrap_or(text);
        Base64Unpadded::decode(text, &mut *key).ok()?.len()
    };
    (len == LEN).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn file(text: &str, mode: u32) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        (dir, path)
    }

    #[test]
    fn hex_and_base64_are_the_same_key() {
        let bytes: [u8; 32] = std::array::from_fn(|n| u8::try_from(n * 8 + 3).unwrap());
        let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
        let base64 = "AwsTGyMrMztDS1NbY2tze4OLk5ujq7O7w8vT2+Pr8/s=";
        for text in [
            hex.clone(),
            hex.to_uppercase(),
            format!("{hex}\n"),
            base64.into(),
            base64.replace('=', ""),
        ] {
            let (_dir, path) = file(&text, 0o600);
            assert_eq!(
                *ClusterKey::from_file(&path).unwrap().expose(),
                bytes,
                "{text}"
            );
        }
    }

    #[test]
    fn other_contents_are_refused_where_they_stand() {
        let good = "0f".repeat(32);
        let short = "00".repeat(31);
        let long = "00".repeat(33);
        for wrong in [
            "no key",
            &short,
            &long,
            &"g".repeat(64),
            &"A".repeat(42),
            &"A".repeat(44),
            &format!("{}B", "A".repeat(42)),
            &format!("{}_", "A".repeat(42)),
            &format!("{}==", "A".repeat(43)),
        ] {
            for (text, at) in [(wrong.to_owned(), 1), (format!("{good}\n\n{wrong}\n"), 3)] {
                let (_dir, path) = file(&text, 0o600);
                let error = ClusterKey::from_file(&path).unwrap_err();
                assert!(
                    matches!(error, ClusterKeyError::Malformed { line, .. } if line == at),
                    "{text}: {error}"
                );
                let said = error.to_string();
                assert!(
                    said.contains(&format!("line {at} is not")) && !said.contains(wrong),
                    "{said}"
                );
            }
        }
        for count in [0, MAX_KEYS + 1] {
            let (_dir, path) = file(&format!("{good}\n").repeat(count), 0o600);
            let error = ClusterKey::from_file(&path).unwrap_err();
            assert!(matches!(error, ClusterKeyError::Count { .. }), "{error}");
        }
    }

    #[test]
    fn a_new_key_displaces_no_other_and_keeps_a_link() {
        let (dir, path) = file(&"00".repeat(32), 0o600);
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let add = |n| ClusterKey::from_bytes([n; 32]).add_to_file(&link);
        for n in [1, 2, 3, 3] {
            add(n).unwrap();
        }
        assert!(matches!(add(4), Err(ClusterKeyError::Full { .. })));
        let keys = ClusterKey::all_from_file(&path).unwrap();
        assert!(keys.iter().map(|key| key.expose()[0]).eq([3, 2, 1, 0]));
    }

    #[test]
    fn a_key_that_others_can_read_is_refused() {
        for mode in [0o640, 0o604, 0o620, 0o601] {
            let (_dir, path) = file(&"00".repeat(32), mode);
            let error = ClusterKey::from_file(&path).unwrap_err();
            assert!(
                matches!(&error, ClusterKeyError::TooOpen { mode: m, .. } if *m == mode),
                "{error}"
            );
        }
    }

    #[test]
    fn a_new_key_is_private_and_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let made = ClusterKey::create_file(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o7777, 0o600);
        assert_eq!(
            made.expose(),
            ClusterKey::from_file(&path).unwrap().expose()
        );
        assert!(matches!(
            ClusterKey::create_file(&path),
            Err(ClusterKeyError::Io { .. })
        ));
        assert_eq!(format!("{made:?}"), "ClusterKey");
        assert_ne!(made.expose(), ClusterKey::generate().unwrap().expose());
    }
}
