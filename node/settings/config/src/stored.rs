//! References to the keys and certificates of the policy in force.
//!
//! The policy holds the contents of files and not their paths, and a listing must show no secret.
//! Where a document that is made from a policy would name a file, it has `stored:NAME`. The member
//! that is sent such a document looks the name up in its own policy.
//!
//! A certificate is named by its subject and a digest, so that a difference shows. A secret is
//! named by its place: a digest would let a reader test guesses.

use crate::validator::Validator;
use aws_lc_rs::digest::{Context, SHA256};
use evergate_ike::{
    certificate::Certificate,
    policy::{Credential, PrivateKey, PublicCredential},
};
use evergate_model::Secret;
use std::{collections::HashMap, path::PathBuf, sync::Arc};
use toml::Spanned;

/// The beginning of a path that is a reference.
pub(crate) const PREFIX: &str = "stored:";

/// Whether a path in a document is a reference to a stored value, and names no file.
pub fn is_reference(path: &str) -> bool {
    path.starts_with(PREFIX)
}

/// The part of a policy that came from one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StoredValue {
    Secret(Secret),
    NtHash(Secret),
    /// The secret of an OpenID client. It is sent to the provider, so no other secret may stand in.
    ClientSecret(Secret),
    /// The URL of the webhook, for which no other secret may stand in either.
    Webhook(Secret),
    PrivateKey(PrivateKey),
    /// A certificate or public key of ours.
    Credential(Credential),
    /// Certificates of others, in DER.
    Certificates(Vec<Vec<u8>>),
    /// The SHA-256 of a certificate's public key.
    KeyHash([u8; 32]),
    /// Other public contents: a CRL, a public key or a DNSKEY record.
    File(Arc<Vec<u8>>),
}

/// Stored values by their references.
pub(crate) type StoredValues = HashMap<String, StoredValue>;

/// Defines the function that takes one kind of value out of a [`StoredValue`].
macro_rules! accessors {
    ($($name:ident -> $type:ty: $pattern:pat => $value:ident;)*) => {$(
        pub(crate) fn $name(&self) -> Option<$type> {
            match self {
                $pattern => Some($value.to_owned()),
                _ => None,
            }
        }
    )*};
}

impl StoredValue {
    accessors! {
        secret -> Secret: Self::Secret(it) => it;
        nt_hash -> Secret: Self::NtHash(it) => it;
        client_secret -> Secret: Self::ClientSecret(it) => it;
        webhook -> Secret: Self::Webhook(it) => it;
        private_key -> PrivateKey: Self::PrivateKey(it) => it;
        certificate_of_ours -> Credential:
            Self::Credential(it @ Credential { shown: PublicCredential::Chain(_), .. }) => it;
        public_key_of_ours -> Credential:
            Self::Credential(it @ Credential { shown: PublicCredential::RawKey(_), .. }) => it;
        certificates -> Vec<Vec<u8>>: Self::Certificates(it) => it;
        key_hash -> [u8; 32]: Self::KeyHash(it) => it;
        file -> Arc<Vec<u8>>: Self::File(it) => it;
    }

    /// The first 64 bits of the SHA-256 of a public value, in hexadecimal. Secrets add nothing.
    pub(crate) fn digest(&self) -> String {
        let mut digest = Context::new(&SHA256);
        match self {
            Self::Secret(_)
            | Self::NtHash(_)
            | Self::ClientSecret(_)
            | Self::Webhook(_)
            | Self::PrivateKey(_) => {}
            Self::Credential(credential) => {
                match &credential.shown {
                    PublicCredential::Chain(chain) => digest.update(&chain.concat()),
                    PublicCredential::RawKey(spki) => digest.update(spki),
                }
                digest.update(credential.issuers.as_flattened());
                digest.update(credential.private_key.as_bytes());
                digest.update(b"ours");
            }
            Self::Certificates(all) => digest.update(&all.concat()),
            Self::KeyHash(hash) => digest.update(hash),
            Self::File(bytes) => digest.update(bytes),
        }
        base16ct::lower::encode_string(&digest.finish().as_ref()[..8])
    }

    /// The name of the first certificate, if there is one.
    pub(crate) fn title(&self) -> Option<String> {
        let (Self::Certificates(chain)
        | Self::Credential(Credential {
            shown: PublicCredential::Chain(chain),
            ..
        })) = self
        else {
            return None;
        };
        Some(
            Certificate::parse(chain.first()?)
                .ok()?
                .title()?
                .to_string(),
        )
    }
}

/// The treatment of references in a document.
pub(crate) enum References {
    /// References are errors. A member must be able to start from its own file.
    Refused,
    /// References are not checked, and everything that depends on their values is left out.
    Unchecked,
    /// References resolve to these values.
    Resolved(StoredValues),
}

impl Validator<'_> {
    /// Looks up a path if it is a reference. The inner option is `None` if the value is not at
    /// hand, or not of the `kind` that the key needs; any error is reported.
    pub(crate) fn stored<T>(
        &mut self,
        file: &Spanned<PathBuf>,
        kind: fn(&StoredValue) -> Option<T>,
    ) -> Option<Option<T>> {
        let reference = file.get_ref().to_str().filter(|path| is_reference(path))?;
        self.reference_count += 1;
        let problem = match &self.references {
            References::Unchecked => return Some(None),
            References::Refused => {
                "refers to the policy in force, which only a document for `ctl config apply` may do"
            }
            References::Resolved(values) => match values.get(reference).map(kind) {
                Some(Some(value)) => return Some(Some(value)),
                Some(None) => "is another kind of value",
                None => "is not in the policy in force",
            },
        };
        let what = format!("{reference:?} {problem}, expected the path of a file");
        self.error(file.span(), what);
        Some(None)
    }

    /// Whether values are missing from the result because references could not be looked up.
    pub(crate) fn lacks_stored_values(&self) -> bool {
        matches!(self.references, References::Unchecked) && self.reference_count > 0
    }
}
