//! Bearer tokens (RFC 6750 §2.1). The replicated state has their digests.

use super::{ApiTls, Caller, role_from_proto, role_to_proto};
use evergate_api::{
    AdminError, commit,
    secrets::{Digest, digest_of, new_secret},
};
use evergate_interconnect::tls::is_certifiable_name;
use evergate_member::cluster::MemberContext;
use evergate_proto::admin::{
    CreateTokenRequest, CreateTokenResponse, ListTokensResponse, RevokeTokenRequest,
    RevokeTokenResponse, Token,
};
use evergate_state::{ApiRole, ApiToken, Command};
use std::time::Duration;
use tonic::codegen::http::HeaderValue;

/// Prefix that makes a token recognizable, to people and to scanners for leaked secrets.
const PREFIX: &str = "evergate-api-";

const DAY: u64 = 86_400;

/// Lifetime of a token in days, unless the request names one, and the maximum lifetime.
const DEFAULT_DAYS: u64 = 30;
const MAX_DAYS: u64 = 366;

/// The digest of the token in an authorization header.
pub(super) fn in_header(header: &HeaderValue) -> Result<Digest, AdminError> {
    match header.to_str().ok().and_then(|text| text.split_once(' ')) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
            Ok(digest_of(token.trim()))
        }
        _ => Err(AdminError::Unauthenticated(
            "the authorization header is not \"Bearer TOKEN\"".into(),
        )),
    }
}

/// The caller that a token stands for.
pub(super) fn bearer(
    node: &MemberContext,
    tls: Option<&ApiTls>,
    digest: &Digest,
) -> Result<Caller, AdminError> {
    let found = node.replica.read(|state| {
        let (name, token) = state.api_tokens().find(|(_, t)| t.digest == *digest)?;
        Some((format!("token {name}"), token.clone()))
    });
    let unknown = || AdminError::Unauthenticated("the token is unknown, or was revoked".into());
    let (name, token) = found.ok_or_else(unknown)?;
    if let Some(why) = refusal(node, tls, &token) {
        return Err(AdminError::Unauthenticated(format!("{name} {why}")));
    }
    Ok(Caller {
        name,
        role: token.role,
        expires_at_ms: Some(node.clock.shown(token.until)),
        chain: token.chain,
        token: Some(token.digest),
        session: None,
    })
}

/// The reason why a token is not valid. A token that was created with a certificate is valid only
/// while that certificate could create it again.
pub(super) fn refusal(
    node: &MemberContext,
    tls: Option<&ApiTls>,
    token: &ApiToken,
) -> Option<String> {
    // Such a member never hears of a revocation again.
    if node.replica.is_excluded() {
        let name = &node.name;
        return Some(format!(
            "is not accepted, because {name} has left its cluster: use another member"
        ));
    }
    if token.until <= node.clock.now() {
        return Some("has expired".into());
    }
    if token.chain.is_empty() {
        return None;
    }
    let why = match tls.map(|tls| tls.caller(node, &token.chain)) {
        Some(Ok(maker)) if maker.role == ApiRole::Administrator => return None,
        Some(Ok(maker)) => format!("{} has the role {} now", maker.name, maker.role),
        Some(Err(error)) => error.to_string(),
        None => "this member has no [admin] to check the certificate".into(),
    };
    Some(format!("has ended with its creator: {why}"))
}

pub(crate) async fn create(
    node: &MemberContext,
    request: CreateTokenRequest,
    creator: Caller,
) -> Result<CreateTokenResponse, AdminError> {
    if !is_certifiable_name(&request.name) {
        return Err(AdminError::field(
            "name",
            "expected up to 63 letters, digits, hyphens and dots",
        ));
    }
    let seconds = match request.valid_for {
        0 => DEFAULT_DAYS * DAY,
        seconds if seconds <= MAX_DAYS * DAY => seconds,
        _ => {
            return Err(AdminError::field(
                "valid_for",
                format_args!("expected at most {MAX_DAYS} days"),
            ));
        }
    };
    let clock = &node.clock;
    let mut until = clock.now() + Duration::from_secs(seconds);
    if let Some(end) = creator.credential_until(node) {
        until = until.min(end);
    }
    let secret = new_secret(PREFIX);
    let digest = digest_of(&secret);
    let token = creator.child(digest, role_from_proto(request.role())?, until);
    let name = request.name;
    commit(node, Command::AddApiToken { name, token }).await?;
    super::makers::tie_api_token(node, digest, &creator).await?;
    Ok(CreateTokenResponse {
        token: secret,
        expires_at_ms: clock.shown(until),
    })
}

pub(crate) async fn revoke(
    node: &MemberContext,
    request: RevokeTokenRequest,
) -> Result<RevokeTokenResponse, AdminError> {
    if !is_certifiable_name(&request.name) {
        return Err(AdminError::field("name", "expected the name of a token"));
    }
    commit(node, Command::RevokeApiToken(request.name)).await?;
    Ok(RevokeTokenResponse {})
}

pub(crate) fn list(node: &MemberContext, tls: Option<&ApiTls>) -> ListTokensResponse {
    let owned = |(name, token): (&str, &ApiToken)| (name.to_owned(), token.clone());
    let all: Vec<_> = node.replica.read(|s| s.api_tokens().map(owned).collect());
    let tokens = all.into_iter().map(|(name, token)| Token {
        name,
        role: role_to_proto(token.role).into(),
        expires_at_ms: node.clock.shown(token.until),
        refusal: refusal(node, tls, &token),
        creator: token.creator,
    });
    ListTokensResponse {
        tokens: tokens.collect(),
    }
}
