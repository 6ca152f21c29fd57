//! Our certificates and raw public keys: read from their files, and matched with private keys.

use crate::{stored::StoredValue, validator::Validator};
use evergate_ike::{
    certificate::{Certificate, MAX_RAW_KEY},
    identity::Identity,
    policy::{AcmeCertificate, Authority, Credential, Ppk, PrivateKey, PublicCredential},
    signature::{KeyKind, is_same_key},
};
use std::path::PathBuf;
use toml::Spanned;

/// Credentials that connections may refer to.
pub(crate) struct KnownCredentials<'a> {
    pub(crate) keys: &'a [PrivateKey],
    pub(crate) ppks: &'a [Ppk],
    pub(crate) authorities: &'a [Authority],
    pub(crate) acme: &'a [AcmeCertificate],
}

impl Validator<'_> {
    /// A public key: its SubjectPublicKeyInfo in PEM or DER.
    pub(super) fn public_key(&mut self, file: &Spanned<PathBuf>) -> Option<(Vec<u8>, KeyKind)> {
        let bytes = self.file(file)?;
        let der = match evergate_files::public_key(&bytes) {
            Ok(key) => key.to_vec(),
            Err(error) => {
                let path = file.get_ref().display();
                self.error(
                    file.span(),
                    format!("{path} is not a usable public key: {error}"),
                );
                return None;
            }
        };
        let kind = KeyKind::of(&der).filter(|_| der.len() <= MAX_RAW_KEY);
        if kind.is_none() {
            let what = format!(
                "{} is not a usable public key, expected a SubjectPublicKeyInfo (BEGIN PUBLIC KEY) of an RSA, ECDSA, Ed25519 or ML-DSA key",
                file.get_ref().display()
            );
            self.error(file.span(), what);
        }
        Some((der, kind?))
    }

    /// The certificate in a file that has one of our keys, with the intermediate ones beside it.
    pub(crate) fn credential(
        &mut self,
        file: &Spanned<PathBuf>,
        known: &KnownCredentials<'_>,
    ) -> Option<Credential> {
        if let Some(stored) = self.stored(file, StoredValue::certificate_of_ours) {
            return self.stored_credential(stored?, file, known);
        }
        let is_unopened = self.has_unusable_key && self.is_closed_bundle(file);
        let mut beside = match is_unopened {
            true => Vec::new(),
            false => self.certificates(file),
        };
        beside.sort_by_key(|c| c.is_ca);
        let is_ours = |c: &Certificate| known.keys.iter().any(|k| is_same_key(&k.spki, &c.spki));
        let at = beside.iter().position(is_ours);
        let first = beside.first()?;
        if at.is_none() && first.is_ca && !first.is_self_issued() {
            let what = format!(
                "{} holds only certificates of authorities ({}), expected ours before them",
                file.get_ref().display(),
                Identity::Dn(first.subject.clone())
            );
            self.error(file.span(), what);
            return None;
        }
        let own = beside.remove(at.unwrap_or(0));
        let key = self.private_key_of(&own.spki, file, known)?;
        if !own.may_sign {
            let what = format!(
                "the key usage of {} does not allow signatures",
                file.get_ref().display()
            );
            self.error(file.span(), what);
        }
        let (chain, issuers) = chain(&own, &beside, known.authorities);
        Some(Credential {
            shown: PublicCredential::Chain(chain),
            subject: own.subject,
            key: own.key,
            private_key: key.name.clone(),
            issuers,
        })
    }

    /// A public key of ours, without a certificate.
    pub(super) fn raw_key(
        &mut self,
        file: &Spanned<PathBuf>,
        known: &KnownCredentials<'_>,
    ) -> Option<Credential> {
        if let Some(stored) = self.stored(file, StoredValue::public_key_of_ours) {
            return self.stored_credential(stored?, file, known);
        }
        let (spki, kind) = self.public_key(file)?;
        let private_key = self.private_key_of(&spki, file, known)?.name.clone();
        Some(Credential {
            shown: PublicCredential::RawKey(spki),
            subject: Vec::new(),
            key: kind,
            private_key,
            issuers: Vec::new(),
        })
    }

    /// A credential of the policy in force. Its chain stays as it is, but it needs its private key.
    fn stored_credential(
        &mut self,
        mut credential: Credential,
        file: &Spanned<PathBuf>,
        known: &KnownCredentials<'_>,
    ) -> Option<Credential> {
        let spki = match &credential.shown {
            PublicCredential::Chain(chain) => Certificate::parse(chain.first()?).ok()?.spki,
            PublicCredential::RawKey(spki) => spki.clone(),
        };
        let is_its_key =
            |key: &PrivateKey| key.name == credential.private_key && is_same_key(&key.spki, &spki);
        if !known.keys.iter().any(is_its_key) {
            credential.private_key = self.private_key_of(&spki, file, known)?.name.clone();
        }
        Some(credential)
    }

    /// Finds the private key that matches a public key from a file.
    fn private_key_of<'k>(
        &mut self,
        spki: &[u8],
        file: &Spanned<PathBuf>,
        known: &KnownCredentials<'k>,
    ) -> Option<&'k PrivateKey> {
        let key = known.keys.iter().find(|k| is_same_key(&k.spki, spki));
        if key.is_none() && !self.has_unusable_key {
            let what = format!(
                "no private key belongs to {}, expected a [secrets.NAME] table with its file",
                file.get_ref().display()
            );
            self.error(file.span(), what);
        }
        key
    }
}

/// Builds a certificate's chain, excluding the root, and the key hashes of its issuers.
fn chain(
    own: &Certificate,
    beside: &[Certificate],
    authorities: &[Authority],
) -> (
    Vec<Vec<u8>>,
    Vec<[u8; evergate_ike::certificate::KEY_HASH_LEN]>,
) {
    let mut chain = vec![own.der.clone()];
    let mut issuers = Vec::new();
    let mut subject = own.subject.clone();
    let mut issuer = own.issuer.clone();
    while subject != issuer && chain.len() <= evergate_ike::certificate::MAX_DEPTH {
        let known = authorities.iter().find(|a| a.subject == issuer);
        let found = beside
            .iter()
            .find(|c| c.subject == issuer)
            .cloned()
            .or_else(|| Certificate::parse(&known?.certificate).ok());
        let Some(found) = found else {
            break;
        };
        issuers.push(found.key_hash());
        if !found.is_self_issued() {
            chain.push(found.der);
        }
        (subject, issuer) = (found.subject, found.issuer);
    }
    (chain, issuers)
}
