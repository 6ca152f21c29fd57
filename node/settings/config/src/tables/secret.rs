//! `[secrets.NAME]`: pre-shared keys and private keys.

use crate::{
    Severity,
    exporter::Exporter,
    private_key::read_bundle,
    schema::{Named, table},
    secret_file,
    stored::StoredValue,
    validator::Validator,
};
use evergate_ike::{
    identity::IdPattern,
    policy::{PrivateKey, SharedSecret},
};
use evergate_model::Secret;
use std::{ops::Range, path::PathBuf};
use toml::Spanned;

table! {
    /// `[secrets.NAME]`: a pre-shared key, or a private key.
    pub(crate) struct SecretTable {
        /// Owners of the key. With two or more, one must match each end. A single one must match
        /// the peer, or else us. With none, the key applies to anyone. If several secrets match, an
        /// exact identity beats a pattern, and the peer's identity beats ours.
        ids: Vec<IdPattern>,
        /// The pre-shared key (PSK), or the passphrase of `file`.
        secret: Option<Secret>,
        /// File with [the pre-shared key](#secrets) or the passphrase. Relative paths start from
        /// the configuration file's directory.
        secret_file: Option<Spanned<PathBuf>>,
        /// A private key in PEM or DER (PKCS #8, PKCS #1 or SEC 1), or in PKCS #12; RSA or
        /// RSASSA-PSS with 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, Ed25519, or ML-DSA.
        /// The key belongs to the certificate with its public key. If the file is encrypted, with
        /// AES or 3DES, `secret` or `secret_file` is the passphrase. The key is replicated with the
        /// policy, and sealed like it.
        file: Option<Spanned<PathBuf>>,
    }
}

impl Validator<'_> {
    pub(crate) fn secrets(
        &mut self,
        secrets: Named<Spanned<SecretTable>>,
    ) -> (Vec<SharedSecret>, Vec<PrivateKey>) {
        let mut done = Vec::new();
        let mut keys = Vec::new();
        for (name, secret) in secrets.0 {
            self.name(&name, "secret");
            let span = secret.span();
            let secret = secret.into_inner();
            if let Some(file) = &secret.file {
                let key = self.key_of(&name, file, &secret, span);
                self.has_unusable_key |= key.is_none();
                keys.extend(key);
                continue;
            }
            let value = self.secret(secret.secret, secret.secret_file, span);
            done.extend(value.map(|secret_value| SharedSecret {
                name: name.into_inner(),
                ids: secret.ids,
                secret: secret_value,
            }));
        }
        (done, keys)
    }

    /// Reads a secret given inline or in a file.
    pub(crate) fn secret(
        &mut self,
        secret: Option<Secret>,
        file: Option<Spanned<PathBuf>>,
        span: Range<usize>,
    ) -> Option<Secret> {
        match (secret, file) {
            (Some(value), None) => Some(value),
            (None, Some(file)) => self.secret_file(&file),
            _ => {
                self.error(span, "expected either \"secret\" or \"secret_file\"");
                None
            }
        }
    }

    /// A secret that is a private key in a file; its own secret is the passphrase.
    fn key_of(
        &mut self,
        name: &Spanned<String>,
        file: &Spanned<PathBuf>,
        secret: &SecretTable,
        span: Range<usize>,
    ) -> Option<PrivateKey> {
        if !secret.ids.is_empty() {
            let what = "a private key belongs to its certificate, expected no ids";
            self.error(span.clone(), what);
        }
        let passphrase = match (&secret.secret, &secret.secret_file) {
            (None, None) => None,
            (Some(value), None) => Some(value.clone()),
            (None, Some(file)) => Some(self.secret_file(file)?),
            (Some(_), Some(_)) => {
                let what = "expected the passphrase in either \"secret\" or \"secret_file\"";
                self.error(span, what);
                return None;
            }
        };
        self.private_key(name, file, passphrase.as_ref())
    }

    /// A private key, with the passphrase that it may need.
    fn private_key(
        &mut self,
        name: &Spanned<String>,
        file: &Spanned<PathBuf>,
        passphrase: Option<&Secret>,
    ) -> Option<PrivateKey> {
        if let Some(stored) = self.stored(file, StoredValue::private_key) {
            let name = name.get_ref().clone();
            return stored.map(|key| PrivateKey { name, ..key });
        }
        let bytes = self.private_file(file)?;
        let bundle = read_bundle(name.get_ref(), &bytes, passphrase).and_then(|bundle| {
            if !bundle.certificates.is_empty() {
                let path = self.map.path(file);
                self.bundles.insert(path, bundle.certificates);
            }
            bundle.key
        });
        bundle
            .map_err(|e| {
                let what = format!(
                    "{} is not a usable private key: {e}",
                    file.get_ref().display()
                );
                self.error(file.span(), what);
            })
            .ok()
    }

    /// A secret that is kept in a file of its own.
    fn secret_file(&mut self, file: &Spanned<PathBuf>) -> Option<Secret> {
        if let Some(stored) = self.stored(file, StoredValue::secret) {
            return stored;
        }
        let (secret, remark) = secret_file::decode(&self.private_file(file)?);
        let path = self.map.path(file);
        if secret.expose().is_empty() {
            let what = format!("{} is empty, expected a secret", path.display());
            self.error(file.span(), what);
            return None;
        }
        if let Some(remark) = remark {
            let what = format!("{} {remark}", path.display());
            self.problem(file.span(), Severity::Warning, what);
        }
        Some(secret)
    }
}

impl Exporter<'_> {
    pub(crate) fn shared_secret(&mut self, shared: &SharedSecret) -> SecretTable {
        let SharedSecret { name, ids, secret } = shared.clone();
        SecretTable {
            ids,
            secret: None,
            secret_file: Some(self.store_secret(&["secrets", &name], StoredValue::Secret(secret))),
            file: None,
        }
    }

    pub(crate) fn private_key(&mut self, key: &PrivateKey) -> SecretTable {
        let stored = StoredValue::PrivateKey(key.clone());
        SecretTable {
            ids: Vec::new(),
            secret: None,
            secret_file: None,
            file: Some(self.store_secret(&["secrets", &key.name], stored)),
        }
    }
}
