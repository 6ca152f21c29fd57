//! Fuzzes what an OpenID provider says: its keys, its tokens, and the claims about a person; and
//! logout tokens, which anybody can send.

use crate::certificates::NOW;
use base64ct::{Base64UrlUnpadded, Encoding};
use evergate_ike::policy::AccessPolicy;
use evergate_model::portal::{Admission, ConsoleGroups, OidcProvider};
use evergate_oidc::{Claims, Keys, OidcError, Providers, Times};
use futures::FutureExt;
use serde_json::Value;
use std::{sync::LazyLock, time::Duration};
use tokio::runtime::{Builder, Handle};

/// A runtime that has been shut down. In it, a request for a provider's keys fails at once, and
/// nothing reaches the network.
static OFFLINE: LazyLock<Handle> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread().build().expect("a runtime");
    runtime.handle().clone()
});

/// A provider that admits the group `staff`, and the verified addresses of `example.org`.
fn provider() -> OidcProvider {
    OidcProvider {
        name: "company".into(),
        issuer: "https://id.example.org".into(),
        client_id: "vpn".into(),
        client_secret: None,
        authorities: Vec::new(),
        scopes: vec!["openid".into()],
        name_claim: "email".into(),
        groups_claim: "realm.groups".into(),
        max_age: None,
        check_interval: Duration::from_secs(300),
        domain_claim: None,
        trust_email: false,
        offline_parameters: None,
        require_refresh_token: true,
        admission: Admission {
            groups: vec!["staff".into()],
            domains: vec!["example.org".into()],
            everybody: false,
        },
        console: ConsoleGroups::default(),
    }
}

/// Reads the first two lines as the claims of an ID token and of UserInfo, and also as a JWK Set
/// and a token. The first line is also the claims of a logout token.
///
/// # Panics
/// If a token is accepted, an unfit one causes a request to the provider, a person is admitted
/// without a reason in either line, or the groups do not fit into a user's entry.
pub fn oidc(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let (first, second) = text.split_once('\n').unwrap_or((&text, ""));
    let [own, other] = [first, second].map(|line| serde_json::from_str(line).unwrap_or_default());
    assert!(
        Keys::of(&own).verify(second).is_err(),
        "a forgery is accepted"
    );

    asks_provider(second);
    if asks_provider(&unsigned(first)) {
        check_logout_claims(&own);
    }

    let has_reason = [&own, &other].into_iter().any(has_reason);
    let mut claims = Claims(own);
    let provider = provider();
    claims.complete_with(Claims(other));
    assert!(has_reason || claims.admission(&provider) != Ok(true));
    assert!(!claims.name(&provider).is_ok_and(|name| name.is_empty()));
    let groups = claims.groups(&provider, &AccessPolicy::default());
    let fits = |group: &String| (1..=253).contains(&group.len()) && !group.contains('\n');
    assert!(groups.len() <= 32 && groups.iter().all(fits), "{groups:?}");
}

/// A token with these claims, which names RS256 and has no valid signature.
fn unsigned(claims: &str) -> String {
    let payload = Base64UrlUnpadded::encode_string(claims.as_bytes());
    format!("eyJhbGciOiJSUzI1NiJ9.{payload}.AAAA")
}

/// Whether a logout token gets as far as the request for the provider's keys.
fn asks_provider(token: &str) -> bool {
    let _runtime = OFFLINE.enter();
    let access = AccessPolicy {
        providers: vec![provider()],
        ..AccessPolicy::default()
    };
    let times = Times {
        cluster: NOW,
        calendar: NOW,
    };
    let result = Providers::new()
        .logout(&access, token, times)
        .now_or_never();
    let error = result.expect("nothing waits").expect_err("a forgery");
    matches!(error, OidcError::Unavailable(_))
}

/// Checks the claims of a logout token (OpenID Connect Back-Channel Logout 1.0 §2.4).
fn check_logout_claims(claims: &Value) {
    assert_eq!(claims["iss"], provider().issuer);
    assert!(claims["aud"].to_string().contains("\"vpn\""));
    assert!(claims["sub"].is_string() || claims["sid"].is_string());
    assert!(claims.get("nonce").is_none(), "an ID token passes");
    let issued = Duration::from_secs_f64(claims["iat"].as_f64().expect("a time"));
    let distance = issued.abs_diff(Duration::from_millis(NOW.0));
    assert!(distance < Duration::from_secs(900), "the token is not new");
}

/// Whether claims mention the admitted group, or call an address verified.
fn has_reason(claims: &Value) -> bool {
    let says_yes = |name| claims[name] == true || claims[name] == "true";
    claims.to_string().contains("\"staff\"") || says_yes("email_verified") || says_yes("xms_edov")
}

/// The claims of a valid logout token.
const LOGOUT: &str = concat!(
    r#"{"iss":"https://id.example.org","aud":["vpn"],"azp":"vpn","sub":"a","sid":"b","jti":"c","#,
    r#""iat":1800000000,"nbf":1800000000,"exp":1800000060,"#,
    r#""events":{"http://schemas.openid.net/event/backchannel-logout":{}}}"#
);

/// The claims of a logout token; claims with a group, with an address, and with too many groups;
/// and a key with a token.
pub(crate) fn seeds() -> [Vec<u8>; 5] {
    [
        [LOGOUT, ""],
        [
            r#"{"email":"a@b.test"}"#,
            r#"{"realm":{"groups":["staff","b"]}}"#,
        ],
        [
            r#"{"email":"a@example.org"}"#,
            r#"{"email":"a@example.org","email_verified":true}"#,
        ],
        [
            r#"{"_claim_names":{"realm.groups":"a"},"hasgroups":true}"#,
            r#"{"xms_edov":"true"}"#,
        ],
        [
            r#"{"keys":[{"kty":"RSA","alg":"RS256","use":"sig","n":"wQAB","e":"AQAB"}]}"#,
            "eyJhbGciOiJSUzI1NiJ9.e30.AAAA",
        ],
    ]
    .map(|lines| lines.join("\n").into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_logout_token_that_is_new_reaches_the_provider() {
        assert!(asks_provider(&unsigned(LOGOUT)));
        assert!(!asks_provider(&unsigned(&LOGOUT.replace(":18", ":17"))));
    }
}
