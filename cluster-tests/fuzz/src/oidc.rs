//! Fuzzes what an OpenID provider says: its keys, its tokens, and the claims about a person.

use evergate_ike::policy::AccessPolicy;
use evergate_model::portal::{Admission, ConsoleGroups, OidcProvider};
use evergate_oidc::{Claims, Keys};
use serde_json::Value;
use std::time::Duration;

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
/// and a token.
///
/// # Panics
/// If the token is accepted, a person is admitted without a reason in either line, or the groups
/// do not fit into a user's entry.
pub fn oidc(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let (first, second) = text.split_once('\n').unwrap_or((&text, ""));
    let [own, other] = [first, second].map(|line| serde_json::from_str(line).unwrap_or_default());
    assert!(
        Keys::of(&own).verify(second).is_err(),
        "a forgery is accepted"
    );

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

/// Whether claims mention the admitted group, or call an address verified.
fn has_reason(claims: &Value) -> bool {
    let says_yes = |name| claims[name] == true || claims[name] == "true";
    claims.to_string().contains("\"staff\"") || says_yes("email_verified") || says_yes("xms_edov")
}

/// Claims with a group, with an address, and with too many groups; and a key with a token.
pub(crate) fn seeds() -> [Vec<u8>; 4] {
    [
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
