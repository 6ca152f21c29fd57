//! PKCS #12 files, whose certificates only their passphrase reveals.

use crate::{
    store::{CertificateFile, CredentialStore},
    tree::Section,
    values,
};
use evergate_model::Secret;
use std::{collections::BTreeMap, path::PathBuf};

/// swanctl's directory of these files, and the prefix of the sections with their passphrases.
const PKCS12: &str = "pkcs12";

/// Opens the files that the source loads. The certificate of each file's key comes first.
pub(super) fn open(root: &Section, store: &CredentialStore<'_>) -> Vec<CertificateFile> {
    let directory = store.path(PKCS12, "");
    let unnamed = store.keys.iter().filter(|key| key.starts_with(&directory));
    let mut all: BTreeMap<PathBuf, Option<Secret>> =
        unnamed.map(|key| (key.clone(), None)).collect();
    let groups = root.sections.iter().filter(|group| group.name == "secrets");
    let sections = groups.flat_map(|group| &group.sections);
    for section in sections.filter(|section| section.name.starts_with(PKCS12)) {
        if let Some(file) = section.value("file") {
            let passphrase = section.value("secret").and_then(values::secret);
            all.insert(store.path(PKCS12, file), passphrase);
        }
    }
    let opened = all
        .into_iter()
        .map(|(path, passphrase)| CertificateFile::of_bundle(path, passphrase.as_ref()));
    opened
        .filter(|file| !file.certificates.is_empty())
        .collect()
}
