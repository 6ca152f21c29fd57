//! Lists of the authentication methods that an end accepts (RFC 9593 §3.2).

use super::{Constraint, Hash, Scheme, SigningMethod, identifier};
use crate::wire::AuthMethod;
use serde::{Deserialize, Serialize};

evergate_catalog::limits! {
    /// Bytes kept of a peer's announced authentication methods. All methods that we know take 381
    /// bytes.
    const MAX_ANNOUNCED: usize = 1024;
}

/// The Cert Link of an announcement that holds for every CA (RFC 9593 §3.2.2).
pub(crate) const ANY_AUTHORITY: u8 = 0;

/// The methods from before RFC 7427, each with a scheme that it carries.
const OLDER: [(AuthMethod, Scheme); 7] = [
    (AuthMethod::ECDSA_521, Scheme::Ecdsa(Hash::Sha512)),
    (AuthMethod::ECDSA_384, Scheme::Ecdsa(Hash::Sha384)),
    (AuthMethod::ECDSA_256, Scheme::Ecdsa(Hash::Sha256)),
    (AuthMethod::RSA, Scheme::RsaPkcs1(Hash::Sha512)),
    (AuthMethod::RSA, Scheme::RsaPkcs1(Hash::Sha384)),
    (AuthMethod::RSA, Scheme::RsaPkcs1(Hash::Sha256)),
    (AuthMethod::RSA, Scheme::RsaSha1),
];

/// Announcements in their encoding, the preferred one first. Each begins with its length.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthMethods(Vec<u8>);

impl AuthMethods {
    /// Announces the signatures that any of the constraints allows, and perhaps pre-shared keys.
    pub(crate) fn accepting(constraints: &[&Constraint], psk: bool) -> Self {
        let allows = |scheme: &Scheme| constraints.iter().any(|c| c.allows(*scheme));
        let mut all = Self::default();
        for scheme in identifier::ALL.into_iter().rev().filter(allows) {
            let head = [AuthMethod::SIGNATURE.0, ANY_AUTHORITY];
            all.push(&[&head[..], &identifier::of(scheme)].concat());
        }
        let mut older = Vec::from(OLDER);
        older.retain(|(_, scheme)| allows(scheme));
        older.dedup_by_key(|(method, _)| *method);
        for (method, _) in older {
            all.push(&[method.0, ANY_AUTHORITY]);
        }
        if psk {
            all.push(&[AuthMethod::PSK.0]);
        }
        all
    }

    /// Adds the data of a SUPPORTED_AUTH_METHODS notify, as far as it is well-formed and fits.
    pub(crate) fn add(&mut self, data: &[u8]) {
        announcements(data).for_each(|body| self.push(body));
    }

    /// The data of a SUPPORTED_AUTH_METHODS notify.
    pub(crate) fn into_data(self) -> Vec<u8> {
        self.0
    }

    /// The Cert Links of the announcements of a method; none if it is not announced.
    pub(crate) fn cert_links(&self, wanted: SigningMethod) -> impl Iterator<Item = u8> {
        announcements(&self.0).filter_map(move |body| {
            let [method, link, algorithm @ ..] = body else {
                return None;
            };
            let is_wanted = AuthMethod(*method) == wanted.method
                && (wanted.method != AuthMethod::SIGNATURE
                    || identifier::names(algorithm, wanted.scheme));
            is_wanted.then_some(*link)
        })
    }

    fn push(&mut self, body: &[u8]) {
        if let Ok(len) = u8::try_from(1 + body.len())
            && self.0.len() + usize::from(len) <= MAX_ANNOUNCED
        {
            self.0.push(len);
            self.0.extend(body);
        }
    }
}

/// The announcements without their lengths, up to the first malformed one.
fn announcements(mut data: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (whole, rest) = data.split_at_checked(usize::from(*data.first()?))?;
        let body = whole.get(1..).filter(|body| !body.is_empty())?;
        data = rest;
        Some(body)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signature::MlDsa;

    fn announced(constraint: &str, psk: bool) -> AuthMethods {
        AuthMethods::accepting(&[&constraint.parse().unwrap()], psk)
    }

    fn links(methods: &AuthMethods, method: AuthMethod, scheme: Scheme) -> Vec<u8> {
        let wanted = SigningMethod { method, scheme };
        methods.cert_links(wanted).collect()
    }

    #[test]
    fn all_three_forms_are_written() {
        assert_eq!(
            announced("mldsa65", true).into_data(),
            b"\x10\x0e\x00\x30\x0b\x06\x09\x60\x86\x48\x01\x65\x03\x04\x03\x12\x02\x02"
        );
        assert_eq!(
            announced("ecdsa-sha256", false).into_data(),
            b"\x0f\x0e\x00\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02\x03\x09\x00"
        );
        assert_eq!(announced("pubkey", true).into_data().len(), 381);
    }

    #[test]
    fn what_is_unknown_is_skipped_and_what_is_malformed_ends_the_list() {
        let ed25519 = b"\x0a\x0e\x02\x30\x05\x06\x03\x2b\x65\x70";
        for malformed in [&[0][..], &[1], &[200, 1]] {
            let mut methods = AuthMethods::default();
            let unknown = b"\x02\x0d\x05\xc8\x01\x02\x03";
            methods.add(&[&unknown[..], &ed25519[..], malformed, &[3, 1, 7]].concat());
            methods.add(&[3, 9, 1]);
            let new = AuthMethod::SIGNATURE;
            let p256 = Scheme::Ecdsa(Hash::Sha256);
            assert_eq!(links(&methods, new, Scheme::Ed25519), [2]);
            assert_eq!(links(&methods, AuthMethod::ECDSA_256, p256), [1]);
            assert!(links(&methods, new, p256).is_empty());
            assert!(links(&methods, new, Scheme::MlDsa(MlDsa::P44)).is_empty());
            assert!(links(&methods, AuthMethod::RSA, Scheme::RsaSha1).is_empty());
        }
    }

    #[test]
    fn a_long_list_is_cut_short() {
        let mut methods = AuthMethods::default();
        methods.add(&[2; 60_000]);
        assert_eq!(methods.into_data().len(), MAX_ANNOUNCED);
    }
}
