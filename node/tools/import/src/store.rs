//! The credentials that the source's daemon finds in its directories without being told.

use crate::{
    Format, ImportError,
    files::{self, Files},
};
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use evergate_ike::{
    certificate::Certificate,
    identity::{IdPattern, Identity},
};
use evergate_model::Secret;
use std::{
    fs,
    io::Read,
    path::{Path, PathBuf},
};

/// Bytes read of a certificate file; members accept no more.
const MAX_FILE: u64 = 1 << 20;

/// swanctl's directories of private keys. Each is also a prefix of sections with passphrases.
pub(crate) const KEY_DIRECTORIES: [&str; 5] = ["private", "rsa", "ecdsa", "pkcs8", "pkcs12"];

/// A file of certificates.
pub(crate) struct CertificateFile {
    pub(crate) path: PathBuf,
    /// The certificates that can be parsed.
    pub(crate) certificates: Vec<Certificate>,
}

/// The credential directories of a source.
pub(crate) struct CredentialStore<'a> {
    files: &'a Files,
    directory: PathBuf,
    pub(crate) format: Format,
    pub(crate) authorities: Vec<CertificateFile>,
    pub(crate) certificates: Vec<CertificateFile>,
    pub(crate) crls: Vec<PathBuf>,
    pub(crate) keys: Vec<PathBuf>,
}

impl<'a> CredentialStore<'a> {
    /// Lists the directories that belong to a configuration file.
    pub(crate) fn open(files: &'a Files, file: &Path, format: Format) -> Result<Self, ImportError> {
        let mut store = Self {
            files,
            directory: files::directory_of(file).to_owned(),
            format,
            authorities: Vec::new(),
            certificates: Vec::new(),
            crls: Vec::new(),
            keys: Vec::new(),
        };
        let load = |paths: Vec<PathBuf>| paths.into_iter().map(CertificateFile::read).collect();
        store.authorities = load(files::list(&store.directory("x509ca"))?);
        store.certificates = load(files::list(&store.directory("x509"))?);
        store.crls = files::list(&store.directory("x509crl"))?;
        let key_directories: &[&str] = match format {
            Format::Swanctl => &KEY_DIRECTORIES,
            // The daemon loads only the keys that ipsec.secrets names.
            Format::StrongSwan => &[],
            Format::Libreswan => &["private"],
        };
        for name in key_directories {
            store.keys.extend(files::list(&store.directory(name))?);
        }
        Ok(store)
    }

    /// The directory that swanctl calls `name`.
    fn directory(&self, name: &str) -> PathBuf {
        self.directory.join(match (self.format, name) {
            (Format::Swanctl, name) => name,
            (_, "x509" | "pubkey") => "ipsec.d/certs",
            (_, "x509ca") => "ipsec.d/cacerts",
            (_, "x509crl") => "ipsec.d/crls",
            _ => "ipsec.d/private",
        })
    }

    /// The file that `name` means in one of swanctl's directories.
    pub(crate) fn path(&self, directory: &str, name: &str) -> PathBuf {
        self.files.resolve(&self.directory(directory), name)
    }

    /// The text of a script with an absolute path; empty if it cannot be read.
    pub(crate) fn script(&self, name: &str) -> String {
        let path = self.files.resolve(&self.directory, name);
        match name.starts_with('/') && path.is_file() {
            true => String::from_utf8_lossy(&contents(&path)).into_owned(),
            false => String::new(),
        }
    }
}

impl CertificateFile {
    /// Reads PEM or DER. Failures are left to validation, which explains them.
    pub(crate) fn read(path: PathBuf) -> Self {
        let ders = evergate_files::certificates(&contents(&path)).unwrap_or_default();
        let parsed = ders.iter().filter_map(|der| Certificate::parse(der).ok());
        let certificates = parsed.collect();
        Self { path, certificates }
    }

    /// Reads PKCS #12, likewise. The certificates of CAs come last.
    pub(crate) fn of_bundle(path: PathBuf, passphrase: Option<&Secret>) -> Self {
        let ders = evergate_config::bundled_certificates(&contents(&path), passphrase);
        let parsed = ders.iter().filter_map(|der| Certificate::parse(der).ok());
        let mut certificates: Vec<Certificate> = parsed.collect();
        certificates.sort_by_key(|certificate| certificate.is_ca);
        Self { path, certificates }
    }

    /// The same file, as far as it has certificates of CAs.
    pub(crate) fn authorities(&self) -> Self {
        Self {
            path: self.path.clone(),
            certificates: self
                .certificates
                .iter()
                .filter(|c| c.is_ca)
                .cloned()
                .collect(),
        }
    }

    /// Whether the file's first certificate has a subject or alternative name like this.
    pub(crate) fn confirms(&self, id: &IdPattern) -> bool {
        self.certificates.first().is_some_and(|certificate| {
            id.matches(&Identity::Dn(certificate.subject.clone()))
                || certificate.names.iter().any(|name| id.matches(name))
        })
    }
}

/// The identity that strongSwan gives a raw public key: the SHA-1 hash of its SubjectPublicKeyInfo.
pub(crate) fn key_id(path: &Path) -> String {
    let bytes = contents(path);
    let pem = evergate_files::public_key(&bytes);
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, pem.as_deref().unwrap_or(&bytes));
    format!("keyid:#{}", base16ct::lower::encode_string(hash.as_ref()))
}

fn contents(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = fs::File::open(path).and_then(|f| f.take(MAX_FILE).read_to_end(&mut bytes));
    bytes
}
