//! A sign-in in progress, which only the browser keeps.
//!
//! The state, the nonce and the PKCE verifier are hashes of the whole transaction. A changed
//! transaction therefore fits no answer of the provider, and needs no signature.

use crate::{OidcError, refused, require};
use aws_lc_rs::digest::{SHA256, digest};
use base64ct::{Base64UrlUnpadded, Encoding};
use evergate_model::UnixMillis;
use evergate_state::TokenDigest;
use serde::{Deserialize, Serialize};
use std::time::Duration;

evergate_catalog::limits! {
    /// Time that a person has for signing in at an OpenID provider. A second factor takes minutes.
    const TRANSACTION_LIFETIME: Duration = Duration::from_secs(600);

    /// Bytes of the cookie of a sign-in at an OpenID provider. Browsers drop one of more than 4
    /// KiB.
    const MAX_TRANSACTION: usize = 2048;
}

/// The time by which two members may differ in the cluster's clock.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
pub(crate) struct Transaction {
    pub(crate) provider: String,
    pub(crate) redirect_uri: String,
    /// On the cluster's clock.
    pub(crate) begun: UnixMillis,
    random: String,
}

pub(crate) fn sha256(text: &str) -> TokenDigest {
    let mut bytes = TokenDigest::default();
    bytes.copy_from_slice(digest(&SHA256, text.as_bytes()).as_ref());
    bytes
}

impl Transaction {
    pub(crate) fn new(
        provider: &str,
        redirect_uri: &str,
        now: UnixMillis,
    ) -> Result<Self, OidcError> {
        let mut random = [0; 32];
        let filled = aws_lc_rs::rand::fill(&mut random);
        filled.map_err(|_| OidcError::Unavailable("there are no random numbers".into()))?;
        let new = Self {
            provider: provider.to_owned(),
            redirect_uri: redirect_uri.to_owned(),
            begun: now,
            random: Base64UrlUnpadded::encode_string(&random),
        };
        require(
            new.encode().len() <= MAX_TRANSACTION,
            "the redirect URI is too long",
        )?;
        Ok(new)
    }

    /// Reads a transaction that has not expired.
    pub(crate) fn decode(text: &str, now: UnixMillis) -> Result<Self, OidcError> {
        let text = (text.len() <= MAX_TRANSACTION).then_some(text);
        let bytes = text.and_then(|text| Base64UrlUnpadded::decode_vec(text).ok());
        let read = bytes.and_then(|bytes| serde_json::from_slice::<Self>(&bytes).ok());
        let read = read.ok_or_else(|| refused("this browser has begun no sign-in: begin again"))?;
        let is_current = read.begun <= now + CLOCK_TOLERANCE && now < read.until();
        require(is_current, "the sign-in has taken too long: begin again")?;
        Ok(read)
    }

    pub(crate) fn encode(&self) -> String {
        Base64UrlUnpadded::encode_string(&serde_json::to_vec(self).unwrap_or_default())
    }

    pub(crate) fn until(&self) -> UnixMillis {
        self.begun + TRANSACTION_LIFETIME
    }

    fn derived(&self, label: &str) -> String {
        Base64UrlUnpadded::encode_string(&sha256(&format!("{label} {}", self.encode())))
    }

    pub(crate) fn state(&self) -> String {
        self.derived("state")
    }

    pub(crate) fn nonce(&self) -> String {
        self.derived("nonce")
    }

    /// RFC 7636 §4.1.
    pub(crate) fn verifier(&self) -> String {
        self.derived("verifier")
    }

    /// RFC 7636 §4.2, with the method S256.
    pub(crate) fn challenge(&self) -> String {
        Base64UrlUnpadded::encode_string(&sha256(&self.verifier()))
    }
}
