//! Bearer tokens of the administration API. Only their digests are kept.

use crate::{
    command::{Outcome, Refusal},
    limits::{MAX_API_TOKENS, MAX_NAME},
    state::State,
};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The role of a caller of the administration API, which sets its permissions. Each role includes
/// those before it.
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

    /// Its name in certificates and on the command line.
    pub fn label(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Operator => "operator",
            Self::Administrator => "administrator",
        }
    }

    /// The URI that grants it, as a subject alternative name of a certificate.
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
    /// The role that it grants.
    pub role: ApiRole,
    /// Expiry time, on the cluster's clock.
    pub until: UnixMillis,
    /// Its creator.
    pub creator: String,
}

impl State {
    /// The tokens by name. Expired ones stay until their name or their place is needed.
    pub fn api_tokens(&self) -> impl Iterator<Item = (&str, &ApiToken)> {
        self.body.api_tokens.iter().map(|(n, t)| (n.as_str(), t))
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
        if tokens.len() >= MAX_API_TOKENS {
            tokens.retain(|_, known| known.until > now);
        }
        tokens.insert(name.to_owned(), token.clone());
        Ok(Outcome::Applied)
    }

    pub(crate) fn revoke_api_token(&mut self, name: &str) -> Result<Outcome, Refusal> {
        let revoked = self.body.api_tokens.remove(name);
        let unknown = || Refusal::UnknownApiToken(name.to_owned());
        revoked.map(|_| Outcome::Applied).ok_or_else(unknown)
    }
}
