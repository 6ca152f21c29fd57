//! The requests to a provider's endpoints.

use crate::{
    OidcError,
    claims::Claims,
    discovery::{Discovered, Metadata},
    quoted,
};
use anyhow::{Context, ensure};
use base64ct::{Base64, Encoding};
use bytes::Bytes;
use evergate_handle::https::HttpsClient;
use evergate_model::{Secret, portal::OidcProvider};
use hyper::{
    Request, StatusCode,
    header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, USER_AGENT},
    http::request::Builder,
};
use serde_json::Value;

evergate_catalog::limits! {
    /// Bytes of a refresh token, which is part of the replicated state. A longer one is not used.
    const MAX_REFRESH_TOKEN: usize = 8192;
}

/// The errors by which a token endpoint says that a grant has ended, or that the person must act.
/// RFC 6749 §5.2 has only the first.
const GRANT_ENDED: [&str; 5] = [
    "invalid_grant",
    "access_denied",
    "interaction_required",
    "login_required",
    "consent_required",
];

/// A successful response of the token endpoint (RFC 6749 §5.1).
pub(crate) struct Tokens {
    pub(crate) access: Option<String>,
    pub(crate) id: Option<String>,
    pub(crate) refresh: Option<Secret>,
}

/// A failed request to the token endpoint.
pub(crate) enum TokenFailure {
    /// The code or the refresh token is not valid, with this error.
    GrantEnded(String),
    /// The response says nothing about the grant.
    Other(OidcError),
}

fn with_headers(request: Builder) -> Builder {
    request
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "evergate")
}

/// Fetches a JSON object, with an access token or without.
pub(crate) async fn get(
    client: &HttpsClient,
    url: &str,
    token: Option<&str>,
) -> anyhow::Result<Claims> {
    let mut request = with_headers(Request::get(url));
    if let Some(token) = token {
        request = request.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    let request = request.body(Bytes::new()).with_context(|| quoted(url))?;
    let response = client.send(request).await.with_context(|| quoted(url))?;
    let status = response.status();
    ensure!(status.is_success(), "{} answers {status}", quoted(url));
    let body = serde_json::from_slice::<Value>(response.body()).unwrap_or_default();
    ensure!(
        body.is_object(),
        "{} answers with no JSON object",
        quoted(url)
    );
    Ok(Claims(body))
}

/// Encodes the parameters of a query or a form.
pub(crate) fn encoded(pairs: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish()
}

/// A request for tokens, with the client's authentication (RFC 6749 §2.3.1).
pub(crate) fn token_request(
    provider: &OidcProvider,
    metadata: &Metadata,
    grant: &[(&str, &str)],
) -> hyper::http::Result<Request<Bytes>> {
    let escaped = |bytes: &[u8]| String::from_iter(form_urlencoded::byte_serialize(bytes));
    let mut request = with_headers(Request::post(metadata.token_endpoint.as_str()))
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    let form = encoded(grant);
    let id = escaped(provider.client_id.as_bytes());
    let secret = provider
        .client_secret
        .as_ref()
        .map(|secret| escaped(secret.expose()));
    let methods = &metadata.token_endpoint_auth_methods_supported;
    let has = |method: &str| methods.iter().any(|known| known == method);
    let form = match secret {
        None => format!("{form}&client_id={id}"),
        Some(secret) if has("client_secret_post") && !has("client_secret_basic") => {
            format!("{form}&client_id={id}&client_secret={secret}")
        }
        Some(secret) => {
            let pair = Base64::encode_string(format!("{id}:{secret}").as_bytes());
            request = request.header(AUTHORIZATION, format!("Basic {pair}"));
            form
        }
    };
    request.body(Bytes::from(form))
}

/// Reads a response of the token endpoint. An `error_description` is left out, because some
/// providers repeat the code or the token in it.
pub(crate) fn token_response(status: StatusCode, body: &[u8]) -> Result<Tokens, TokenFailure> {
    let body = Claims(serde_json::from_slice(body).unwrap_or_default());
    let text = |name: &str| body.text(name).map(str::to_owned);
    if status.is_success() && body.text("access_token").is_some() {
        let refresh = text("refresh_token").filter(|token| token.len() <= MAX_REFRESH_TOKEN);
        return Ok(Tokens {
            access: text("access_token"),
            id: text("id_token"),
            refresh: refresh.map(|token| Secret::new(token.into_bytes())),
        });
    }
    let error = quoted(body.text("error").unwrap_or("no error code"));
    let why = format!("the provider answers {status} ({error})");
    Err(match (status.as_u16(), error.as_str()) {
        (400 | 401 | 403, code) if GRANT_ENDED.contains(&code) => TokenFailure::GrantEnded(error),
        (_, "invalid_client") | (401, _) => {
            let why = format!("{why}: an operator must check client_id and client_secret");
            TokenFailure::Other(OidcError::Unavailable(why))
        }
        (400, _) => TokenFailure::Other(OidcError::Refused(why)),
        _ => TokenFailure::Other(OidcError::Unavailable(why)),
    })
}

impl Discovered {
    /// Exchanges a code or a refresh token.
    pub(crate) async fn tokens(
        &self,
        provider: &OidcProvider,
        grant: &[(&str, &str)],
    ) -> Result<Tokens, TokenFailure> {
        let failed = |error: anyhow::Error| {
            let why = format!("the provider {} does not answer: {error:#}", provider.name);
            TokenFailure::Other(OidcError::Unavailable(why))
        };
        let request = token_request(provider, &self.metadata, grant);
        let request = request.map_err(|error| failed(error.into()))?;
        let response = self.client.send(request).await.map_err(failed)?;
        token_response(response.status(), response.body())
    }

    /// The claims of the UserInfo endpoint, if there is one and `known` lacks a claim that is
    /// needed (OpenID Connect Core 1.0 §5.3). The caller must compare the subject.
    pub(crate) async fn userinfo(
        &self,
        provider: &OidcProvider,
        known: &Claims,
        tokens: &Tokens,
    ) -> Result<Option<Claims>, OidcError> {
        let url = self.metadata.userinfo_endpoint.as_deref();
        let Some(url) = url.filter(|_| !known.is_complete(provider)) else {
            return Ok(None);
        };
        let found = get(&self.client, url, tokens.access.as_deref()).await;
        found.map(Some).map_err(|error| {
            OidcError::Unavailable(format!("the provider does not give the claims: {error:#}"))
        })
    }
}
