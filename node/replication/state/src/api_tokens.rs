//! Credentials of the administration API: the digests of its bearer tokens, and the certificates
//! that are revoked.

use crate::{
    command::{Outcome, Refusal},
    limits::{MAX_API_REVOCATIONS, MAX_API_TOKENS, MAX_NAME},
    state::State,
};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, sync::Arc};

/// The role of a caller of the administration API, which sets its permissions. Each role includes
/// the permissions of the roles before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ApiRole {
    /// Sees the state, but no secrets.
    Reader,
    /// Also acts on SAs and virtual gateways.
    Operator,
    /// May do everything.
    Administrator,
}

impl ApiRole {
    /// Every role, lowest first.
    pub const ALL: [Self; 3] = [Self::Reader, Self::Operator, Self::Administrator];

    /// The role's name in certificates and on the command line.
    pub fn label(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Operator => "operator",
            Self::Administrator => "administrator",
        }
    }

    /// The URI that grants the role, as a subject alternative name of a certificate.
    pub fn uri(self) -> String {
        format!("urn:evergate:role:{self}")
    }
}

impl fmt::Display for ApiRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())
    }
}

/// The stored data of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiToken {
    /// SHA-256 of the token.
    pub digest: [u8; 32],
    /// The role that the token grants.
    pub role: ApiRole,
    /// Expiry time, on the cluster's clock.
    pub until: UnixMillis,
    /// The token's creator.
    pub creator: String,
    /// The digest of the parent token, which created this token. This token is revoked together
    /// with its parent.
    pub parent: Option<[u8; 32]>,
    /// The certificates, in DER, of the caller who created this token or its first ancestor; empty
    /// for a caller on the socket. The token is valid only while these certificates are.
    pub chain: Vec<Vec<u8>>,
}

/// Names a certificate: the first half of the SHA-256 of its issuer and serial number.
pub type CertificateTag = [u8; 16];

impl State {
    /// The tokens by name. Expired tokens stay until their name or their place is needed.
    pub fn api_tokens(&self) -> impl Iterator<Item = (&str, &ApiToken)> {
        self.body.api_tokens.iter().map(|(n, t)| (n.as_str(), t))
    }

    /// The certificates that any member has found in a CRL of its API.
    pub fn api_revocations(&self) -> &Arc<BTreeSet<CertificateTag>> {
        &self.body.api_revocations
    }

    /// Adds as many revoked certificates as there is room for. No entry is ever removed, so an old
    /// CRL file cannot undo a revocation.
    pub(crate) fn revoke_api_certificates(&mut self, tags: &[CertificateTag]) -> Outcome {
        let revoked = Arc::make_mut(&mut self.body.api_revocations);
        for tag in tags {
            if revoked.len() < MAX_API_REVOCATIONS {
                revoked.insert(*tag);
            }
        }
        self.end_orphans(None);
        Outcome::Applied
    }

    pub(crate) fn add_api_token(
        &mut self,
        name: &str,
        token: &ApiToken,
    ) -> Result<Outcome, Refusal> {
        let now = self.clock();
        let tokens = &mut self.body.api_tokens;
        if tokens.get(name).is_some_and(|known| known.until > now) {
            return Err(Refusal::ApiTokenExists(name.to_owned()));
        }
        let valid = tokens.values().filter(|known| known.until > now).count();
        if valid >= MAX_API_TOKENS || name.len() > MAX_NAME {
            return Err(Refusal::Limit("API tokens"));
        }
        let mut token = token.clone();
        if let Some(digest) = token.parent {
            let parent = tokens.values().find(|known| known.digest == digest);
            let parent = parent.ok_or_else(|| Refusal::UnknownApiToken(token.creator.clone()))?;
            token.until = token.until.min(parent.until);
        }
        if tokens.len() >= MAX_API_TOKENS {
            tokens.retain(|_, known| known.until > now);
        }
        tokens.insert(name.to_owned(), token);
        Ok(Outcome::Applied)
    }

    /// Removes a token, and all tokens and sessions created with it, directly or indirectly.
    pub(crate) fn revoke_api_token(&mut self, name: &str) -> Result<Outcome, Refusal> {
        let unknown = || Refusal::UnknownApiToken(name.to_owned());
        let revoked = self.body.api_tokens.remove(name).ok_or_else(unknown)?;
        self.end_descendants(revoked.digest);
        self.end_orphans(None);
        Ok(Outcome::Applied)
    }

    /// Removes the API tokens and sessions that descend from the token with this digest.
    pub(crate) fn end_descendants(&mut self, first: [u8; 32]) {
        let tokens = &mut self.body.api_tokens;
        let mut revoked = vec![first];
        while let Some(parent) = revoked.pop() {
            self.body.console.end_with_token(parent);
            let made = tokens.extract_if(.., |_, token| token.parent == Some(parent));
            revoked.extend(made.map(|(_, token)| token.digest));
        }
    }
}
