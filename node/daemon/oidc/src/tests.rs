//! Tokens and answers of a provider, honest and otherwise.

use crate::{
    Logout, OidcError, Purpose, Unnamed,
    claims::Claims,
    discovery::Metadata,
    refresh::{Question, Verdict},
    requests::{TokenFailure, token_request, token_response},
    sign_in::{authorization_url, code_in},
    token::{Keys, LOGOUT_EVENT, may_have_newer_key},
    transaction::Transaction,
};
use aws_lc_rs::{
    hmac,
    rand::SystemRandom,
    rsa::KeySize,
    signature::{Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256, RsaKeyPair},
};
use base64ct::{Base64UrlUnpadded, Encoding};
use evergate_ike::policy::AccessPolicy;
use evergate_model::{
    Secret, UnixMillis,
    portal::{Admission, ConsoleGroups, OidcProvider, Portal, ProfileSettings},
};
use evergate_state::{ProviderGrant, Subject};
use hyper::StatusCode;
use serde_json::{Value, json};
use std::time::Duration;

const ISSUER: &str = "https://id.example";
const CALLBACK: &str = "https://portal.example/oidc/callback";
const SECONDS: u64 = 1_800_000_000;
const NOW: UnixMillis = UnixMillis(SECONDS * 1000);

fn provider() -> OidcProvider {
    OidcProvider {
        name: "company".into(),
        issuer: ISSUER.into(),
        client_id: "vpn".into(),
        client_secret: Some(Secret::new(b"a:b c".to_vec())),
        authorities: Vec::new(),
        scopes: vec!["openid".into(), "offline_access".into()],
        name_claim: "email".into(),
        groups_claim: "realm.groups".into(),
        max_age: Some(Duration::from_secs(300)),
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

fn base64(bytes: &[u8]) -> String {
    Base64UrlUnpadded::encode_string(bytes)
}

fn pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

/// The public key of seed 1, and keys that must be skipped.
fn keys() -> Keys {
    let x = |seed| base64(pair(seed).public_key().as_ref());
    Keys::of(&json!({"keys": [
        7,
        {"kty": "oct", "kid": "k", "k": x(1)},
        {"kty": "OKP", "crv": "Ed25519", "kid": "k", "use": "enc", "x": x(2)},
        {"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": x(1)},
    ]}))
}

fn unsigned(algorithm: &str, key: &str, claims: &Value) -> String {
    let header = json!({"alg": algorithm, "kid": key});
    [&header, claims]
        .map(|part| base64(part.to_string().as_bytes()))
        .join(".")
}

fn signed(seed: u8, key: &str, claims: &Value) -> String {
    let text = unsigned("EdDSA", key, claims);
    format!(
        "{text}.{}",
        base64(pair(seed).sign(text.as_bytes()).as_ref())
    )
}

/// The claims with these changes, of which null removes a claim.
fn changed(mut claims: Value, changes: &Value) -> Value {
    let all = claims.as_object_mut().unwrap();
    all.extend(changes.as_object().unwrap().clone());
    all.retain(|_, value| !value.is_null());
    claims
}

fn id_claims() -> Value {
    json!({"iss": ISSUER, "aud": "vpn", "sub": "ann", "nonce": "n",
        "iat": SECONDS, "exp": SECONDS + 300, "auth_time": SECONDS})
}

fn accept_id_token(token: &str) -> Result<(), OidcError> {
    let claims = keys().verify(token)?;
    claims.check_id_token(&provider(), NOW)?;
    claims.check_answer(&provider(), "n", NOW)
}

#[test]
fn only_a_public_key_of_the_provider_makes_a_token() {
    let genuine = signed(1, "k", &id_claims());
    assert_eq!(accept_id_token(&genuine), Ok(()));
    let (_, signature) = genuine.rsplit_once('.').unwrap();
    let other = unsigned("EdDSA", "k", &changed(id_claims(), &json!({"sub": "bob"})));
    let symmetric = unsigned("HS256", "k", &id_claims());
    let public = hmac::Key::new(hmac::HMAC_SHA256, pair(1).public_key().as_ref());
    let tag = base64(hmac::sign(&public, symmetric.as_bytes()).as_ref());
    let refusal = accept_id_token(&format!("{symmetric}.{tag}")).unwrap_err();
    assert!(refusal.to_string().contains("must choose RS256"));
    for (forged, fetches_keys) in [
        (signed(2, "k", &id_claims()), true),
        (signed(3, "new", &id_claims()), true),
        (format!("{other}.{signature}"), true),
        (format!("{symmetric}.{tag}"), false),
        (format!("{}.", unsigned("none", "k", &id_claims())), false),
        ("..".to_owned(), false),
    ] {
        assert!(accept_id_token(&forged).is_err(), "{forged}");
        assert_eq!(may_have_newer_key(&forged), fetches_keys, "{forged}");
    }
}

#[test]
fn a_foreign_expired_or_replayed_id_token_is_refused() {
    let accept = |change: &Value| accept_id_token(&signed(1, "k", &changed(id_claims(), change)));
    assert_eq!(accept(&json!({"aud": ["vpn", "x"], "azp": "vpn"})), Ok(()));
    for change in [
        json!({"iss": "https://id.example/"}),
        json!({"aud": "other"}),
        json!({"aud": ["vpn", "other"]}),
        json!({"azp": "other"}),
        json!({"sub": null}),
        json!({"sub": "x".repeat(256)}),
        json!({"exp": null}),
        json!({"exp": SECONDS - 61}),
        json!({"iat": SECONDS - 3600}),
        json!({"iat": u64::MAX}),
        json!({"nbf": SECONDS + 3600}),
        json!({"nonce": "earlier"}),
        json!({"nonce": null}),
        json!({"auth_time": SECONDS - 400}),
        json!({"auth_time": null}),
    ] {
        assert!(accept(&change).is_err(), "{change}");
    }
}

#[test]
fn id_tokens_and_logout_tokens_do_not_pass_as_each_other() {
    let marks = json!({"nonce": null, "jti": "j", "events": {LOGOUT_EVENT: {}}});
    let logout = changed(id_claims(), &marks);
    let check = |claims: Value| Claims(claims).check_logout_token(&provider(), NOW);
    assert_eq!(check(logout.clone()), Ok(SECONDS));
    assert!(
        Claims(logout.clone())
            .check_id_token(&provider(), NOW)
            .is_err()
    );
    for change in [
        json!({"events": null}),
        json!({"nonce": "n"}),
        json!({"sub": null}),
        json!({"aud": "other"}),
        json!({"exp": null, "iat": SECONDS - 3600}),
    ] {
        assert!(check(changed(logout.clone(), &change)).is_err(), "{change}");
    }
}

#[test]
fn a_logout_ends_no_later_and_no_other_sign_in() {
    let subject = Subject {
        issuer: ISSUER.into(),
        id: "ann".into(),
    };
    let grant = ProviderGrant {
        has_groups_from_userinfo: false,
        refresh_token: None,
        session: Some("s".into()),
        issued_at: 10,
    };
    for (issuer, id, session, issued_at, ends) in [
        (ISSUER, Some("ann"), None, 10, true),
        (ISSUER, None, Some("s"), 11, true),
        (ISSUER, Some("ann"), Some("s"), 9, false),
        (ISSUER, Some("ann"), Some("former"), 11, false),
        (ISSUER, Some("bob"), Some("s"), 11, false),
        ("https://other.example", Some("ann"), None, 11, false),
    ] {
        let logout = Logout {
            issuer: issuer.into(),
            subject: id.map(String::from),
            session: session.map(String::from),
            issued_at,
        };
        assert_eq!(logout.ends(&subject, &grant), ends, "{logout:?}");
    }
}

#[test]
fn an_answer_fits_only_its_own_unchanged_transaction() {
    let metadata = Metadata {
        issuer: ISSUER.into(),
        authorization_response_iss_parameter_supported: true,
        ..Metadata::default()
    };
    let begun = Transaction::new("company", CALLBACK, NOW).unwrap();
    let text = begun.encode();
    let state = begun.state();
    assert!(Transaction::decode(&text, begun.until()).is_err());
    assert!(Transaction::decode(&text, UnixMillis(0)).is_err());
    let mut read = Transaction::decode(&text, NOW).unwrap();
    let good = format!("code=c&state={state}&iss={ISSUER}");
    assert_eq!(code_in(&good, &read, &metadata).unwrap(), "c");
    for bad in [format!("code=c&state={state}"), format!("{good}.evil")] {
        assert!(code_in(&bad, &read, &metadata).is_err(), "{bad}");
    }
    let shown = code_in(&format!("{good}&error=%3Cb%3E%0A"), &read, &metadata);
    assert!(shown.unwrap_err().to_string().ends_with("(?b??)"));
    read.begun.0 += 1;
    assert!(code_in(&good, &read, &metadata).is_err());
}

#[test]
fn a_sign_in_at_the_portal_gives_no_session_of_the_console() {
    let access = AccessPolicy {
        portal: Some(Portal {
            sign_in_grace: Duration::ZERO,
            refusal_grace: None,
            url: "https://portal.example".into(),
            title: String::new(),
            connection: String::new(),
            gateway_address: None,
            sign_in_lifetime: Duration::ZERO,
            max_devices: 1,
            approve_devices: false,
            profile: ProfileSettings::default(),
        }),
        ..AccessPolicy::default()
    };
    let console = "https://portal.example:8443/oidc/callback";
    assert!(Purpose::Console.allows(&access, console));
    assert!(!Purpose::Console.allows(&access, "https://PORTAL.example:443/oidc/callback"));
    assert!(!Purpose::Portal(CALLBACK).allows(&access, console));
}

#[test]
fn requests_follow_the_metadata() {
    let begun = Transaction::new("company", CALLBACK, NOW).unwrap();
    let mut metadata = Metadata {
        token_endpoint: format!("{ISSUER}/token"),
        ..Metadata::default()
    };
    assert!(authorization_url(&provider(), &metadata, &begun).contains("+offline_access&"));
    metadata.scopes_supported = vec!["openid".into()];
    let url = authorization_url(&provider(), &metadata, &begun);
    assert!(url.contains("&scope=openid&") && !url.contains("prompt"));
    assert!(url.contains(&begun.challenge()) && !url.contains(&begun.verifier()));
    let basic = token_request(&provider(), &metadata, &[("code", "c")]).unwrap();
    assert_eq!(basic.headers()["authorization"], "Basic dnBuOmElM0FiK2M=");

    metadata.scopes_supported = vec!["offline_access".into()];
    metadata.token_endpoint_auth_methods_supported = vec!["client_secret_post".into()];
    let url = authorization_url(&provider(), &metadata, &begun);
    assert!(url.contains("+offline_access&") && url.ends_with("&prompt=consent"));
    let post = token_request(&provider(), &metadata, &[("code", "c")]).unwrap();
    assert_eq!(*post.body(), "code=c&client_id=vpn&client_secret=a%3Ab+c");
}

#[test]
fn a_failing_provider_ends_no_sign_in() {
    for (status, error, ends) in [
        (400, "invalid_grant", true),
        (403, "access_denied", true),
        (400, "invalid_request", false),
        (401, "invalid_client", false),
        (429, "invalid_grant", false),
        (503, "invalid_grant", false),
    ] {
        let body = json!({"error": error}).to_string();
        let read = token_response(StatusCode::from_u16(status).unwrap(), body.as_bytes());
        assert_eq!(
            matches!(read, Err(TokenFailure::GrantEnded(_))),
            ends,
            "{status} {error}"
        );
    }
}

#[test]
fn only_a_verified_address_admits_by_its_domain() {
    let own = "ann@Example.org";
    for (verified, has_name, is_admitted) in [
        (json!(true), true, true),
        (json!("true"), true, true),
        (json!(null), true, false),
        (json!(false), false, false),
    ] {
        let claims = Claims(json!({"email": own, "email_verified": verified}));
        assert_eq!(claims.name(&provider()).is_ok(), has_name);
        assert_eq!(claims.is_admitted(&provider()), is_admitted);
    }
    let mut claims = Claims(json!({"email": own}));
    claims.complete_with(Claims(json!({"email": "a@b", "email_verified": true})));
    assert!(!claims.is_admitted(&provider()));
}

#[test]
fn a_refresh_takes_groups_away_only_if_the_person_is_described() {
    let access = AccessPolicy::default();
    let provider = provider();
    let question = Question {
        access: &access,
        provider: &provider,
        subject: "ann",
        has_groups_from_userinfo: true,
    };
    let judge = |userinfo: Value| {
        let more = Claims(changed(json!({"sub": "ann"}), &userinfo));
        question.judge(Claims::default(), Some(more)).unwrap()
    };
    assert_eq!(judge(json!({})), Verdict::Holds(None));
    let listed = judge(json!({"realm": {"groups": ["staff", " bad", "a", "staff"]}}));
    assert_eq!(
        listed,
        Verdict::Holds(Some(vec!["a".into(), "staff".into()]))
    );
    let omitted = judge(json!({"email": "ann@example.org", "email_verified": true}));
    assert_eq!(omitted, Verdict::Holds(Some(Vec::new())));
    assert!(matches!(judge(json!({"email": "a@b"})), Verdict::Ended(_)));
    assert!(matches!(judge(json!({"sub": "bob"})), Verdict::Ended(_)));
}

#[test]
fn a_source_that_never_named_groups_does_not_take_them_away() {
    let access = AccessPolicy::default();
    let judge = |provider: &OidcProvider, has_groups_from_userinfo, token, userinfo: Option<_>| {
        let question = Question {
            access: &access,
            provider,
            subject: "ann",
            has_groups_from_userinfo,
        };
        question.judge(Claims(token), userinfo.map(Claims)).unwrap()
    };
    let person = |email: &str| json!({"sub": "ann", "email": email, "email_verified": true});
    let mut provider = provider();
    for (email, without_groups) in [
        ("ann@example.org", Verdict::Holds(Some(Vec::new()))),
        ("ann@elsewhere.test", Verdict::NotAdmitted),
    ] {
        let ann = || person(email);
        // The groups were in the ID token.
        let by_userinfo = |token| judge(&provider, false, token, Some(ann()));
        assert_eq!(by_userinfo(Value::Null), Verdict::Holds(None));
        assert_eq!(by_userinfo(json!({"sub": "ann"})), without_groups);
        assert_eq!(judge(&provider, false, ann(), None), without_groups);
        // They were in UserInfo.
        assert_eq!(judge(&provider, true, ann(), None), Verdict::Holds(None));
        assert_eq!(
            judge(&provider, true, Value::Null, Some(ann())),
            without_groups
        );
    }
    // Where no group admits anybody, the address still decides.
    provider.admission.groups.clear();
    let moved = Some(person("ann@elsewhere.test"));
    assert_eq!(
        judge(&provider, false, Value::Null, moved),
        Verdict::NotAdmitted
    );
}

#[test]
fn only_a_plain_answer_shuts_a_person_out_and_doubt_keeps_no_group_silently() {
    let access = AccessPolicy::default();
    let mut provider = provider();
    provider.admission = Admission {
        groups: vec!["staff".into()],
        ..Default::default()
    };
    provider.groups_claim = "groups".into();
    let question = |has_groups_from_userinfo| Question {
        access: &access,
        provider: &provider,
        subject: "ann",
        has_groups_from_userinfo,
    };
    let token = |more: Value| Claims(changed(json!({"sub": "ann", "email": "a@b"}), &more));
    let alone = |from_userinfo, more| {
        question(from_userinfo).judge_by_token(token(more), crate::refused("401"))
    };
    let staff = json!({"groups": ["staff"]});
    let other = json!({"groups": ["x"]});
    let too_many = json!({"_claim_names": {"groups": "src1"}});
    assert_eq!(
        question(false).judge(token(json!({})), None),
        Ok(Verdict::NotAdmitted)
    );
    assert!(
        question(false)
            .judge(token(too_many.clone()), None)
            .is_err()
    );
    // UserInfo fails.
    assert_eq!(
        alone(true, staff.clone()),
        Ok(Verdict::Holds(Some(vec!["staff".into()])))
    );
    assert_eq!(alone(true, other.clone()), Ok(Verdict::NotAdmitted));
    assert!(matches!(alone(false, json!({})), Ok(Verdict::Ended(_))));
    assert!(alone(true, json!({})).is_err() && alone(false, too_many.clone()).is_err());
    let suffice = [staff, other, json!({}), too_many].map(|more| token(more).suffice(&provider));
    assert_eq!(suffice, [true, true, false, false]);
}

#[test]
fn checks_that_fail_for_an_interval_raise_an_alert_until_all_succeed_again() {
    use crate::failures::Tally;
    let providers = crate::Providers::new();
    let provider = provider();
    let portal = Portal {
        url: String::new(),
        title: String::new(),
        connection: String::new(),
        gateway_address: None,
        sign_in_lifetime: provider.check_interval,
        sign_in_grace: provider.check_interval,
        refusal_grace: None,
        max_devices: 1,
        approve_devices: false,
        profile: Default::default(),
    };
    let access = AccessPolicy {
        portal: Some(portal),
        providers: vec![provider.clone()],
        ..AccessPolicy::default()
    };
    let begun = tokio::time::Instant::now();
    let after = |intervals: u32, fails: bool| {
        let tally = Tally {
            answered: 1,
            failure: fails.then(|| crate::refused("invalid_client")),
            ..Tally::default()
        };
        let now = begun + provider.check_interval * intervals;
        providers.failures.note(&provider, &tally, now);
        providers.failing_checks(&access).len()
    };
    let alerts = [(0, true), (1, true), (2, false), (4, false)].map(|(n, fails)| after(n, fails));
    assert_eq!(alerts, [0, 1, 1, 0]);
}

#[test]
fn the_keys_of_an_object_are_groups() {
    let claims =
        Claims(json!({"realm": {"groups": {"staff": {"7": "example.org"}, "root": false}}}));
    assert_eq!(
        claims.groups(&provider(), &AccessPolicy::default()),
        ["staff"]
    );
    assert_eq!(claims.admission(&provider()), Ok(true));
}

#[test]
fn each_unusable_name_has_its_own_reason() {
    for (claims, why) in [
        (json!({}), Unnamed::Absent("email".into())),
        (json!({"email": ["a@b"]}), Unnamed::NoText("email".into())),
        (
            json!({"email": "a@b", "email_verified": false}),
            Unnamed::Unverified,
        ),
    ] {
        assert_eq!(Claims(claims).name(&provider()), Err(why));
    }
}

#[test]
fn settings_say_whose_addresses_count() {
    let ann = json!({"email": "ann@example.org", "email_verified": false});
    let mut provider = provider();
    provider.trust_email = true;
    assert!(Claims(ann.clone()).name(&provider).is_ok());
    assert!(Claims(ann.clone()).is_admitted(&provider));
    provider.domain_claim = Some("hd".into());
    assert!(!Claims(ann.clone()).is_admitted(&provider));
    assert!(Claims(changed(ann, &json!({"hd": "example.org"}))).is_admitted(&provider));
}

#[test]
fn settings_say_how_a_refresh_token_is_asked_for() {
    let begun = Transaction::new("company", CALLBACK, NOW).unwrap();
    let mut provider = provider();
    for (parameters, end) in [
        (vec![], "&max_age=300"),
        (
            vec!["access_type=offline".into()],
            "&max_age=300&access_type=offline",
        ),
    ] {
        provider.offline_parameters = Some(parameters);
        assert!(authorization_url(&provider, &Metadata::default(), &begun).ends_with(end));
    }
}

#[test]
fn claims_are_complete_with_all_that_the_settings_use() {
    let all = json!({"email": "a@b", "email_verified": false, "realm": {"groups": []}});
    assert!(Claims(all.clone()).is_complete(&provider()));
    for name in ["email", "email_verified", "realm"] {
        let claims = Claims(changed(all.clone(), &json!({name: null})));
        assert!(!claims.is_complete(&provider()), "{name}");
    }
}

#[test]
fn an_rsa_key_of_the_provider_makes_a_token() {
    let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let [n, e] = [
        pair.public_key()
            .modulus()
            .big_endian_without_leading_zero(),
        pair.public_key()
            .exponent()
            .big_endian_without_leading_zero(),
    ]
    .map(base64);
    let keys = Keys::of(&json!({"keys": [{"kty": "RSA", "kid": "k", "n": n, "e": e}]}));
    let text = unsigned("RS256", "k", &id_claims());
    let mut signature = [0; 256];
    let random = SystemRandom::new();
    pair.sign(&RSA_PKCS1_SHA256, &random, text.as_bytes(), &mut signature)
        .unwrap();
    assert!(
        keys.verify(&format!("{text}.{}", base64(&signature)))
            .is_ok()
    );
}
