//! The checks of a provider's tokens: the signature, and the claims that make a token valid.

use crate::{OidcError, claims::Claims, refused, require};
use evergate_model::{UnixMillis, portal::OidcProvider};
use jsonwebtoken::{Algorithm, DecodingKey, Header, Validation, decode, decode_header};
use serde_json::Value;
use std::time::Duration;

evergate_catalog::limits! {
    /// Time by which the calendars of an OpenID provider and of a member may differ. Hosts with NTP
    /// differ far less.
    const PROVIDER_CLOCK_SKEW: Duration = Duration::from_secs(60);

    /// Greatest age of an ID token or a logout token, whatever its expiry time. Both are used as
    /// soon as they are issued.
    const MAX_TOKEN_AGE: Duration = Duration::from_secs(600);

    /// Signing keys of one OpenID provider that are used. A token without a key ID is tried with
    /// each.
    const MAX_PROVIDER_KEYS: usize = 32;
}

/// Bytes of the claims `sub` and `sid` (OpenID Connect Core 1.0 §2).
const MAX_IDENTIFIER: usize = 255;

/// The member of the claim `events` that marks a logout token.
pub(crate) const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";

/// A public key for signatures.
struct Key {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

impl Key {
    /// Reads a JWK (RFC 7517 §4). Symmetric keys and keys for encryption give `None`.
    fn of(jwk: &Value) -> Option<Self> {
        let text = |name: &str| jwk.get(name).and_then(Value::as_str);
        if text("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let point = || DecodingKey::from_ec_components(text("x")?, text("y")?).ok();
        let (key, mut algorithms) = match (text("kty")?, text("crv")) {
            ("RSA", _) => {
                let key = DecodingKey::from_rsa_components(text("n")?, text("e")?).ok()?;
                let all = key.family().algorithms().to_vec();
                (key, all)
            }
            ("EC", Some("P-256")) => (point()?, vec![Algorithm::ES256]),
            ("EC", Some("P-384")) => (point()?, vec![Algorithm::ES384]),
            ("OKP", Some("Ed25519")) => (
                DecodingKey::from_ed_components(text("x")?).ok()?,
                vec![Algorithm::EdDSA],
            ),
            _ => return None,
        };
        if let Some(only) = text("alg") {
            let only = only.parse::<Algorithm>().ok()?;
            algorithms.retain(|algorithm| *algorithm == only);
        }
        Some(Self {
            id: text("kid").map(str::to_owned),
            algorithms,
            key,
        })
    }

    fn fits(&self, header: &Header) -> bool {
        self.algorithms.contains(&header.alg) && (header.kid.is_none() || header.kid == self.id)
    }
}

/// Whether a token that no known key has signed may be signed with a newer one (OpenID Connect Core
/// 1.0 §10.1.1). Its key ID says nothing: some providers give a new key the ID of the former.
pub(crate) fn may_have_newer_key(token: &str) -> bool {
    decode_header(token).is_ok_and(|header| !is_symmetric(header.alg))
}

fn is_symmetric(algorithm: Algorithm) -> bool {
    matches!(
        algorithm,
        Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512
    )
}

/// A provider's keys. Keys that a token brings along or points to are never used.
pub struct Keys(Vec<Key>);

impl Keys {
    /// Reads a JWK Set, and skips the keys that cannot be used (RFC 7517 §5).
    pub fn of(set: &Value) -> Self {
        let all = set["keys"].as_array().into_iter().flatten();
        Self(all.filter_map(Key::of).take(MAX_PROVIDER_KEYS).collect())
    }

    /// The claims of a token that one of the keys has signed.
    ///
    /// # Errors
    /// If the token is malformed, or no key has signed it.
    pub fn verify(&self, token: &str) -> Result<Claims, OidcError> {
        let unsupported = "the token is not signed by RSA, ECDSA or EdDSA, or is malformed";
        let header = decode_header(token).map_err(|_| refused(unsupported))?;
        if is_symmetric(header.alg) {
            return Err(refused(format!(
                "the token is signed with the client's secret ({:?}): at the provider, an operator \
                 must choose RS256 as the client's ID token signature algorithm \
                 (id_token_signed_response_alg), or give the client a signing key",
                header.alg
            )));
        }
        // The library would read the host's clock, so `Claims` checks the claims.
        let mut validation = Validation::new(header.alg);
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        let mut fitting = self.0.iter().filter(|key| key.fits(&header));
        let verified = fitting.find_map(|key| decode::<Value>(token, &key.key, &validation).ok());
        let verified = verified.map(|token| Claims(token.claims));
        verified.ok_or_else(|| refused("the token is not signed with a public key of the provider"))
    }
}

impl Claims {
    /// Whether the provider has issued the token for its client.
    pub(crate) fn is_for(&self, provider: &OidcProvider) -> bool {
        self.text("iss") == Some(provider.issuer.as_str())
            && self.list("aud").contains(&provider.client_id.as_str())
    }

    /// Checks what all tokens have in common, and returns the claim `iat`.
    fn check(&self, provider: &OidcProvider, calendar: UnixMillis) -> Result<u64, OidcError> {
        let is_ours = self
            .text("azp")
            .is_none_or(|party| party == provider.client_id);
        require(
            self.is_for(provider) && is_ours,
            "the token is from another issuer, or for another client",
        )?;
        let is_short = |name: &str| self.text(name).is_none_or(|id| id.len() <= MAX_IDENTIFIER);
        require(
            is_short("sub") && is_short("sid"),
            "the token has too long an identifier",
        )?;
        let now = calendar.0 / 1000;
        let skew = PROVIDER_CLOCK_SKEW.as_secs();
        let issued = self
            .seconds("iat")
            .ok_or_else(|| refused("the token has no time of issue"))?;
        let begins = issued.max(self.seconds("nbf").unwrap_or_default());
        require(
            begins <= now + skew,
            "the token is not valid yet: an operator must check the clocks",
        )?;
        let ends = (issued + MAX_TOKEN_AGE.as_secs()).min(self.seconds("exp").unwrap_or(u64::MAX));
        require(now < ends + skew, "the token has expired")?;
        Ok(issued)
    }

    /// Checks an ID token but for its nonce (OpenID Connect Core 1.0 §3.1.3.7), and returns the
    /// claim `iat`.
    pub(crate) fn check_id_token(
        &self,
        provider: &OidcProvider,
        calendar: UnixMillis,
    ) -> Result<u64, OidcError> {
        let is_whole = self.text("sub").is_some() && self.seconds("exp").is_some();
        require(
            is_whole && self.0["events"][LOGOUT_EVENT].is_null(),
            "the token is no ID token",
        )?;
        let names_party = self.list("aud").len() == 1 || self.text("azp").is_some();
        require(names_party, "the token is not for this client alone")?;
        self.check(provider, calendar)
    }

    /// Checks that an ID token answers the request with this nonce, which was made at the time
    /// `begun` of the calendar.
    pub(crate) fn check_answer(
        &self,
        provider: &OidcProvider,
        nonce: &str,
        begun: UnixMillis,
    ) -> Result<(), OidcError> {
        require(
            self.text("nonce") == Some(nonce),
            "the token belongs to another sign-in",
        )?;
        let is_recent = provider.max_age.is_none_or(|age| {
            let oldest = (begun.0 / 1000).saturating_sub((age + PROVIDER_CLOCK_SKEW).as_secs());
            self.seconds("auth_time").is_some_and(|at| at >= oldest)
        });
        require(
            is_recent,
            "the provider has not authenticated the person within max_age",
        )
    }

    /// Checks a logout token (OpenID Connect Back-Channel Logout 1.0 §2.6), and returns the claim
    /// `iat`. The first edition did not demand the claim `exp`.
    pub(crate) fn check_logout_token(
        &self,
        provider: &OidcProvider,
        calendar: UnixMillis,
    ) -> Result<u64, OidcError> {
        let is_marked = self.0["events"][LOGOUT_EVENT].is_object() && self.0.get("nonce").is_none();
        require(
            is_marked && self.text("jti").is_some(),
            "the token is no logout token",
        )?;
        let names_somebody = self.text("sub").or(self.text("sid")).is_some();
        require(names_somebody, "the token names no person and no session")?;
        self.check(provider, calendar)
    }
}
