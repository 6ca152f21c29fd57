//! The files that a document names: reading them, and telling what they hold.

use crate::{
    Severity,
    private_key::{is_pkcs12, read_bundle},
    stored::StoredValue,
    validator::Validator,
};
use evergate_ike::certificate::Certificate;
use rustls_pki_types::{CertificateDer, pem::PemObject};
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

/// The beginnings of PEM labels that people take for certificates, and the advice for each.
const NOT_CERTIFICATES: [(&str, &str); 6] = [
    ("CERTIFICATE REQUEST", REQUEST),
    ("NEW CERTIFICATE REQUEST", REQUEST),
    ("PKCS7", PKCS7),
    (
        "TRUSTED CERTIFICATE",
        "the file has OpenSSL's trust settings; convert it with \"openssl x509 -clrtrust\"",
    ),
    (
        "PUBLIC KEY",
        "the file is a public key, which belongs in pubkeys",
    ),
    ("X509 CRL", "the file is a CRL, which belongs in crl"),
];
const REQUEST: &str = "the file is a certificate signing request, which a CA has yet to sign";
const PKCS7: &str = "the file is PKCS #7; convert it with \"openssl pkcs7 -print_certs\"";
/// The content type of signed data (RFC 5652 §5.1) in DER, with which a `.p7b` file begins.
const SIGNED_DATA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02";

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

    /// All certificates of a file in PEM or PKCS #12, or the one in DER.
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

/// A file without the byte order mark that editors on Windows put before UTF-8.
pub(crate) fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes)
}

/// The offset of a part of a file.
pub(crate) fn find(bytes: &[u8], part: impl AsRef<[u8]>) -> Option<usize> {
    let part = part.as_ref();
    bytes.windows(part.len()).position(|window| window == part)
}

/// The certificates in a file, in DER; at least one.
///
/// # Errors
/// A description of what the file has instead.
pub fn certificates_in(bytes: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let bytes = without_bom(bytes);
    let all = if is_pkcs12(bytes) {
        let bundle = read_bundle("", bytes, None).map_err(|_| {
            "the file is PKCS #12, expected a [secrets.NAME] table with this file and its \
                 passphrase"
        })?;
        bundle.certificates
    } else if bytes.starts_with(b"\x30") && find(bytes, "-----BEGIN ").is_none() {
        if find(bytes, SIGNED_DATA).is_some_and(|at| at <= 5) {
            return Err(PKCS7.to_owned());
        }
        vec![bytes.to_vec()]
    } else {
        let all = CertificateDer::pem_slice_iter(bytes).map(|c| c.map(|c| c.to_vec()));
        all.collect::<Result<_, _>>().map_err(|e| e.to_string())?
    };
    match all.is_empty() {
        true => Err(instead_of_certificate(bytes).to_owned()),
        false => Ok(all),
    }
}

/// Describes what a file without a certificate holds.
fn instead_of_certificate(bytes: &[u8]) -> &'static str {
    let has = |label: &str| find(bytes, format!("-----BEGIN {label}")).is_some();
    match NOT_CERTIFICATES.iter().find(|(label, _)| has(label)) {
        Some((_, what)) => what,
        None if find(bytes, "PRIVATE KEY-----").is_some() => {
            "the file is a private key, which belongs in a [secrets.NAME] table"
        }
        None if bytes.trim_ascii().is_empty() => "the file is empty",
        None if bytes.starts_with(b"\xff\xfe") => "the file is in UTF-16; save it as UTF-8",
        None => "the file has no certificate in PEM, DER or PKCS #12",
    }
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
