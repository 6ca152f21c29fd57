//! Fuzzes the importer, on a copy of a gateway's files in a temporary directory.
//!
//! The first byte chooses the format. The rest is the text of [`FILES`], with a zero between two.

use crate::configuration::files;
use evergate_import::{Format, Import, ImportError, Options, POLICY_FILE};
use std::{fs, io, path::Path};

/// The formats, by the first byte. With none, the importer recognises it.
const FORMATS: [Option<Format>; 4] = [
    Some(Format::Swanctl),
    Some(Format::StrongSwan),
    Some(Format::Libreswan),
    None,
];

/// The files that an input holds. The first is imported, and may include the last.
const FILES: [&str; 4] = ["main.conf", "ipsec.secrets", "strongswan.conf", "more.conf"];

/// The word by which seeds mark a secret.
pub(crate) const SECRET: &str = "hunter";

/// Imports the input, saves the result and loads it as a member would.
///
/// # Panics
/// If the result is not a valid policy with the connections that it claims, or shows a secret.
pub fn import(input: &[u8]) {
    let [format, text @ ..] = input else {
        return;
    };
    if may_leave_the_root(text) {
        return;
    }
    let root = tempfile::tempdir().expect("a temporary directory");
    let root = root.path();
    let format = FORMATS[usize::from(format & 3)];
    let etc = root.join("etc");
    write(&etc, format, text).expect("room for the files");
    let options = Options {
        format,
        secrets: None,
        strongswan_conf: None,
        root: Some(root.to_owned()),
        addresses: vec![[192, 0, 2, 2].into()],
    };
    match evergate_import::import(&etc.join(FILES[0]), &options) {
        Ok(import) => check(&import, root, text),
        Err(ImportError::Unreadable { path, .. }) => assert!(path.starts_with(root)),
        Err(ImportError::Malformed { origin, .. }) => assert!(origin.file.starts_with(root)),
        Err(ImportError::UnknownDialect) => assert_eq!(format, None),
        Err(error) => panic!("{error}"),
    }
}

/// Whether a name in the text could mean a parent directory, also by quoting or by a wildcard.
/// Absolute names start from the root, but a URI need not.
fn may_leave_the_root(text: &[u8]) -> bool {
    let is_kept = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
    let bare: Vec<u8> = text.iter().copied().filter(is_kept).collect();
    let bare = String::from_utf8_lossy(&bare).to_ascii_lowercase();
    ["..", ".*", ".?", ".[", "file:"]
        .iter()
        .any(|no| bare.contains(no))
}

/// Writes the input's files, and credentials where the format has them.
fn write(etc: &Path, format: Option<Format>, text: &[u8]) -> io::Result<()> {
    let directories = match format {
        Some(Format::Swanctl) | None => ["x509ca", "x509", "private"],
        Some(_) => ["ipsec.d/cacerts", "ipsec.d/certs", "ipsec.d/private"],
    };
    for (directory, name) in directories.iter().zip(["ca.pem", "own.pem", "own.key"]) {
        let directory = etc.join(directory);
        fs::create_dir_all(&directory)?;
        fs::copy(files().join(name), directory.join(name))?;
    }
    let mut parts = FILES
        .iter()
        .zip(text.splitn(FILES.len(), |byte| *byte == 0));
    parts.try_for_each(|(name, part)| fs::write(etc.join(name), part))
}

fn check(import: &Import, root: &Path, source: &[u8]) {
    let out = root.join("out");
    let text = &import.policy;
    import.save(&out).expect("room for the result");
    let policy = match evergate_config::load(&out.join(POLICY_FILE)) {
        Ok(config) => config.policy,
        Err(error) => panic!("{error}\n{text}"),
    };
    assert_eq!(policy.connections.len(), import.connections, "{text}");
    for note in &import.notes {
        assert!(note.origin.file.starts_with(root), "{note}");
        let comment = format!("# {note}");
        assert!(text.lines().any(|line| line == comment), "{note}\n{text}");
    }
    // A word that the source has twice may be a name as well.
    let count = |bytes: &[u8]| {
        let words = bytes.windows(SECRET.len());
        let is_secret = |word: &&[u8]| word.eq_ignore_ascii_case(SECRET.as_bytes());
        words.filter(is_secret).count()
    };
    if count(source) == 1 && policy.secrets.iter().any(|s| count(s.secret.expose()) > 0) {
        assert_eq!(count(text.as_bytes()), 0, "a secret is shown:\n{text}");
    }
}
