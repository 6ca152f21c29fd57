//! The files that a document names: reading them, and telling what they hold.

use crate::{
    Severity,
    misplaced::{UNQUOTED, may_be_secret},
    private_key::{PrivateKeyError, is_pkcs12, read_bundle},
    stored::StoredValue,
    validator::Validator,
};
use evergate_files::{Fault, Kind, secret_line};
use evergate_ike::certificate::Certificate;
use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};
use toml::Spanned;
use zeroize::Zeroizing;

evergate_catalog::limits! {
    /// Length of a file of certificates, keys or a secret, in bytes. It becomes part of the policy.
    const MAX_FILE: u64 = 1_048_576;
}

/// The contents of the files that a document names, by their resolved paths.
pub type NamedFiles = BTreeMap<PathBuf, Zeroizing<Vec<u8>>>;

/// The place that the files of a document come from.
pub(crate) enum FileSource<'a> {
    /// This machine. Each file is read once, and kept here.
    Local(&'a mut NamedFiles),
    /// The caller who sent the document. This machine's files are not read.
    Sent(&'a NamedFiles),
}

impl FileSource<'_> {
    fn contents(&mut self, path: &Path) -> io::Result<&[u8]> {
        let files: &NamedFiles = match self {
            Self::Sent(files) => files,
            Self::Local(files) => {
                if !files.contains_key(path) {
                    files.insert(path.to_owned(), read(path)?);
                }
                files
            }
        };
        let unsent = || io::Error::other("the file was not sent with the document");
        files.get(path).map(|bytes| &bytes[..]).ok_or_else(unsent)
    }
}

/// The start of the problem of a file that cannot be read.
const UNREADABLE: &str = "cannot read";

/// Whether a problem is that a named file cannot be read.
pub(crate) fn is_about_reading(problem: &crate::Problem) -> bool {
    problem.message.contains(UNREADABLE)
}

/// Reads a file, up to one byte more than it may have.
fn read(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let file = fs::File::open(path)?;
    // Allocate up front: a growing vector would leave parts of a secret behind.
    let len = usize::try_from(file.metadata()?.len().min(MAX_FILE)).unwrap_or_default();
    let mut bytes = Zeroizing::new(Vec::with_capacity(len + 1));
    file.take(MAX_FILE + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

impl Validator<'_> {
    /// Reads a file of certificates, keys or a secret.
    pub(crate) fn file(&mut self, file: &Spanned<PathBuf>) -> Option<Vec<u8>> {
        if let Some(stored) = self.stored(file, StoredValue::file) {
            return stored.map(|bytes| bytes.to_vec());
        }
        let path = self.map.path(file);
        let problem = match self.files.contents(&path) {
            Ok(bytes) if bytes.len() as u64 <= MAX_FILE => return Some(bytes.to_vec()),
            Ok(_) => format!("{} is longer than {MAX_FILE} bytes", path.display()),
            Err(error) if self.private_files.contains(&path) && may_be_secret(file.get_ref()) => {
                format!("{UNREADABLE} {UNQUOTED}: {error}")
            }
            Err(error) => format!("{UNREADABLE} {}: {error}", path.display()),
        };
        self.error(file.span(), problem);
        None
    }

    /// Reads a file with a secret or a private key.
    pub(crate) fn private_file(&mut self, file: &Spanned<PathBuf>) -> Option<Zeroizing<Vec<u8>>> {
        self.private_path(file);
        self.file(file).map(Zeroizing::new)
    }

    /// Reads a file with a password or another secret that is one line of text.
    pub(crate) fn secret_text(&mut self, file: &Spanned<PathBuf>) -> Option<Zeroizing<String>> {
        let line = secret_line(&self.private_file(file)?);
        let path = self.map.path(file);
        match line {
            Ok(line) => {
                if let Some(remark) = line.remark {
                    let what = format!("{} {remark}", path.display());
                    self.problem(file.span(), Severity::Warning, what);
                }
                Some(line.text)
            }
            Err(error) => {
                let what = format!("{} cannot be used: {error}", path.display());
                self.error(file.span(), what);
                None
            }
        }
    }

    /// Resolves the path of a file with a secret, and warns if everybody may read it.
    pub(crate) fn private_path(&mut self, file: &Spanned<PathBuf>) -> PathBuf {
        let path = self.map.path(file);
        if matches!(self.files, FileSource::Local(_))
            && let Ok(found) = fs::metadata(&path)
            && found.is_file()
            && found.mode() & 0o004 != 0
        {
            let what = format!(
                "everybody may read {} (mode {:04o}), expected 0600, or 0440 with a group",
                path.display(),
                found.mode() & 0o777
            );
            self.problem(file.span(), Severity::Warning, what);
        }
        self.private_files.push(path.clone());
        path
    }

    /// Whether a file is PKCS #12, and `[secrets]` has not opened it.
    pub(crate) fn is_closed_bundle(&mut self, file: &Spanned<PathBuf>) -> bool {
        !self.bundles.contains_key(&self.map.path(file))
            && self.file(file).is_some_and(|bytes| is_pkcs12(&bytes))
    }

    /// All certificates of a file in PEM, DER or PKCS #12.
    pub(crate) fn certificates(&mut self, file: &Spanned<PathBuf>) -> Vec<Certificate> {
        let path = self.map.path(file);
        let stored = self.stored(file, StoredValue::certificates);
        let known = stored.map(Option::unwrap_or_default);
        let ders = match known.or_else(|| self.bundles.get(&path).cloned()) {
            Some(opened) => Ok(opened),
            None => match self.file(file) {
                Some(bytes) => certificates_in(&Zeroizing::new(bytes)),
                None => return Vec::new(),
            },
        };
        let parsed = ders.and_then(|ders| {
            let all = ders.iter().map(|der| Certificate::parse(der));
            all.collect::<Result<_, _>>().map_err(|e| e.to_string())
        });
        parsed.unwrap_or_else(|e| {
            let what = format!("the certificate in {} cannot be used: {e}", path.display());
            self.error(file.span(), what);
            Vec::new()
        })
    }
}

/// The certificates in a file, in DER; at least one.
///
/// # Errors
/// A description of what the file has instead.
pub fn certificates_in(bytes: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    if is_pkcs12(bytes) {
        return match read_bundle("", bytes, None) {
            Ok(bundle) if bundle.certificates.is_empty() => {
                Err("the PKCS #12 file has no certificate".to_owned())
            }
            Ok(bundle) => Ok(bundle.certificates),
            Err(PrivateKeyError::NoPassphrase) => {
                let what = "the file is PKCS #12, expected a [secrets.NAME] table with this file \
                            and its passphrase";
                Err(what.to_owned())
            }
            Err(error) => Err(error.to_string()),
        };
    }
    let all = evergate_files::certificates(bytes).map_err(|error| {
        let Fault::Other { found, .. } = error.fault else {
            return error.to_string();
        };
        let place = match found {
            Kind::PublicKey => "pubkeys",
            Kind::Crl => "crl",
            Kind::PrivateKey | Kind::EncryptedKey => "a [secrets.NAME] table",
            _ => return error.to_string(),
        };
        format!("the file is {found}, which belongs in {place}")
    })?;
    Ok(all.iter().map(|der| der.to_vec()).collect())
}

#[cfg(test)]
mod tests {
    use crate::{NamedFiles, Sources, parse_local, parse_sent};
    use std::fs;

    #[test]
    fn a_document_that_was_sent_opens_no_file() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a.psk"), "the caller's").unwrap();
        let sources = Sources {
            main: "[secrets.a]\nsecret_file = 'a.psk'".into(),
            included: Vec::new(),
        };
        let (config, files) = parse_local(&sources, dir.path()).unwrap();
        fs::write(dir.path().join("a.psk"), "the member's").unwrap();
        let sent = parse_sent(&sources, dir.path(), &files, &Default::default()).unwrap();
        assert_eq!(sent.policy, config.policy);
        let problems = parse_sent(
            &sources,
            dir.path(),
            &NamedFiles::new(),
            &Default::default(),
        )
        .unwrap_err();
        assert!(problems.len() == 1 && problems[0].message.contains("was not sent"));
    }
}
