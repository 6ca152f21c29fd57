//! The authorisation code flow (OpenID Connect Core 1.0 §3.1) with PKCE (RFC 7636).

use crate::{
    Answer, OidcError, Providers, Times, Unnamed,
    discovery::{Metadata, origin},
    quoted, refused,
    requests::{TokenFailure, encoded},
    require,
    transaction::{Transaction, sha256},
};
use evergate_ike::policy::AccessPolicy;
use evergate_model::{UnixMillis, portal::OidcProvider};
use evergate_state::{ProviderGrant, Subject, TokenDigest};

evergate_catalog::limits! {
    /// Bytes of the query with which a browser returns from an OpenID provider. Anybody may send
    /// one.
    const MAX_CALLBACK_QUERY: usize = 8192;
}

/// The scope that asks for a refresh token (OpenID Connect Core 1.0 §11).
const OFFLINE_ACCESS: &str = "offline_access";

/// A sign-in that has begun.
pub struct Begun {
    /// The provider's page, to which the browser is sent.
    pub url: String,
    /// The secret that the browser keeps until it returns.
    pub transaction: String,
}

/// The place at which a sign-in is finished.
#[derive(Clone, Copy, Debug)]
pub enum Purpose<'a> {
    /// The portal, with the redirect URI that the transaction must have.
    Portal(&'a str),
    /// A console. The redirect URI must not lead to the portal: whoever controls the portal sees
    /// the transactions and codes of administrators too.
    Console,
    /// An administrator's test, which signs nobody in.
    Test,
}

/// A person whom a provider has signed in.
#[derive(Clone, Debug)]
pub struct Verified {
    /// The provider's name.
    pub provider: String,
    /// The person.
    pub subject: Subject,
    /// The name claim as it is, unless it is an e-mail address that the provider calls unverified.
    pub name: Result<String, Unnamed>,
    /// The groups, as many and as long as a user's entry takes.
    pub groups: Vec<String>,
    /// Whether the provider's settings admit the person to the portal.
    pub is_admitted: Result<bool, crate::Undecided>,
    /// The nonce, which the caller must use up, and its expiry time on the cluster's clock.
    pub nonce: (TokenDigest, UnixMillis),
    /// What is needed to follow the sign-in.
    pub grant: ProviderGrant,
    /// The claims by their sources.
    pub answers: Vec<Answer>,
    /// In a test: the failure of UserInfo that would have ended a real sign-in.
    pub userinfo_failure: Option<OidcError>,
}

impl Providers {
    /// Begins a sign-in at the time `now` of the cluster's clock. Nothing is stored.
    ///
    /// # Errors
    /// If the redirect URI is not HTTPS, or the provider's metadata cannot be had.
    pub async fn begin(
        &self,
        provider: &OidcProvider,
        redirect_uri: &str,
        now: UnixMillis,
    ) -> Result<Begun, OidcError> {
        require(
            origin(redirect_uri).is_some(),
            "the redirect URI is no HTTPS URL",
        )?;
        let transaction = Transaction::new(&provider.name, redirect_uri, now)?;
        let known = self.discover(provider).await?;
        Ok(Begun {
            url: authorization_url(provider, &known.metadata, &transaction),
            transaction: transaction.encode(),
        })
    }

    /// Finishes a sign-in, given the query with which the browser has returned.
    ///
    /// # Errors
    /// If the answer does not belong to the transaction, the provider refuses or does not answer,
    /// or its ID token is not valid.
    pub async fn finish(
        &self,
        access: &AccessPolicy,
        purpose: Purpose<'_>,
        transaction: &str,
        query: &str,
        times: Times,
    ) -> Result<Verified, OidcError> {
        let transaction = Transaction::decode(transaction, times.cluster)?;
        require(
            purpose.allows(access, &transaction.redirect_uri),
            "the sign-in was begun at another site",
        )?;
        let provider = access.provider(&transaction.provider);
        let provider = provider.ok_or_else(|| refused("the provider is no longer configured"))?;
        let known = self.discover(provider).await?;
        let code = code_in(query, &transaction, &known.metadata)?;

        let _slot = self.exchange_slot(provider).await?;
        let verifier = transaction.verifier();
        let grant = [
            ("grant_type", "authorization_code"),
            ("code", code.as_str()),
            ("redirect_uri", transaction.redirect_uri.as_str()),
            ("code_verifier", verifier.as_str()),
        ];
        let tokens = match known.tokens(provider, &grant).await {
            Ok(tokens) => tokens,
            Err(TokenFailure::GrantEnded(error)) => {
                let why = format!("the provider refuses the code ({error}): begin again");
                return Err(refused(why));
            }
            Err(TokenFailure::Other(error)) => return Err(error),
        };
        let id_token = tokens
            .id
            .as_deref()
            .ok_or_else(|| refused("the provider has sent no ID token"))?;
        let mut claims = self.signed_claims(provider, id_token).await?;
        let issued_at = claims.check_id_token(provider, times.calendar)?;
        let taken = times.cluster.0.saturating_sub(transaction.begun.0);
        let begun = UnixMillis(times.calendar.0.saturating_sub(taken));
        claims.check_answer(provider, &transaction.nonce(), begun)?;

        let session = claims.text("sid").map(str::to_owned);
        let had_groups = claims.has_groups(provider);
        let more = known.userinfo(provider, &claims, &tokens).await;
        let answers = vec![
            Answer::of_token("ID token", &claims),
            Answer::of_userinfo("UserInfo", &more),
        ];
        // AD FS refuses every call of UserInfo once it has claims to put into the token.
        let userinfo_failure = more
            .as_ref()
            .err()
            .filter(|_| !claims.suffice(provider))
            .cloned();
        if let (Some(error), Purpose::Portal(_) | Purpose::Console) = (&userinfo_failure, purpose) {
            return Err(error.clone());
        }
        if let Ok(Some(more)) = more {
            require(
                more.text("sub") == claims.text("sub"),
                "the provider has sent the claims of another person",
            )?;
            claims.complete_with(more);
        }
        if claims.omits_groups(provider) {
            let provider = &provider.name;
            let subject = claims.text("sub").map(quoted);
            let why = crate::Undecided::TooManyGroups;
            evergate_catalog::log!(ProviderOmitsGroups, provider, subject, "{provider} {why}");
        }
        Ok(Verified {
            provider: provider.name.clone(),
            subject: Subject {
                issuer: provider.issuer.clone(),
                id: claims.text("sub").unwrap_or_default().to_owned(),
            },
            answers,
            userinfo_failure,
            name: claims.name(provider),
            groups: claims.groups(provider, access),
            is_admitted: claims.admission(provider),
            nonce: (sha256(&transaction.nonce()), transaction.until()),
            grant: ProviderGrant {
                refresh_token: tokens.refresh,
                session,
                issued_at,
                has_groups_from_userinfo: !had_groups && claims.has_groups(provider),
            },
        })
    }
}

impl Purpose<'_> {
    pub(crate) fn allows(self, access: &AccessPolicy, redirect_uri: &str) -> bool {
        match self {
            Self::Portal(expected) => redirect_uri == expected,
            Self::Test => true,
            Self::Console => {
                let portal = access
                    .portal
                    .as_ref()
                    .and_then(|portal| origin(&portal.url));
                origin(redirect_uri).is_some_and(|own| Some(own) != portal)
            }
        }
    }
}

pub(crate) fn authorization_url(
    provider: &OidcProvider,
    metadata: &Metadata,
    transaction: &Transaction,
) -> String {
    let mut scopes = Vec::from_iter(provider.scopes.iter().map(String::as_str));
    let is_wanted = scopes.contains(&OFFLINE_ACCESS);
    // The list is optional (OpenID Connect Discovery 1.0 §3).
    let listed = &metadata.scopes_supported;
    let is_listed = listed.is_empty() || listed.iter().any(|scope| scope == OFFLINE_ACCESS);
    scopes.retain(|scope| is_listed || *scope != OFFLINE_ACCESS);
    let scope = scopes.join(" ");
    let state = transaction.state();
    let nonce = transaction.nonce();
    let challenge = transaction.challenge();
    let max_age = provider.max_age.map(|age| age.as_secs().to_string());
    let mut pairs = vec![
        ("response_type", "code"),
        ("client_id", provider.client_id.as_str()),
        ("redirect_uri", transaction.redirect_uri.as_str()),
        ("scope", scope.as_str()),
        ("state", state.as_str()),
        ("nonce", nonce.as_str()),
        ("code_challenge", challenge.as_str()),
        ("code_challenge_method", "S256"),
    ];
    pairs.extend(max_age.as_deref().map(|age| ("max_age", age)));
    match &provider.offline_parameters {
        Some(all) if is_wanted => pairs.extend(all.iter().filter_map(|pair| pair.split_once('='))),
        None if is_wanted && is_listed => pairs.push(("prompt", "consent")),
        _ => {}
    }
    let endpoint = &metadata.authorization_endpoint;
    let separator = if endpoint.contains('?') { '&' } else { '?' };
    format!("{endpoint}{separator}{}", encoded(&pairs))
}

/// The code in an authorisation response (RFC 6749 §4.1.2). The state is checked first, so that a
/// stranger's link cannot put its text on the page.
pub(crate) fn code_in(
    query: &str,
    transaction: &Transaction,
    metadata: &Metadata,
) -> Result<String, OidcError> {
    require(
        query.len() <= MAX_CALLBACK_QUERY,
        "the provider's answer is too long",
    )?;
    let get = |name: &str| {
        let mut pairs = form_urlencoded::parse(query.as_bytes());
        pairs.find_map(|(own, value)| (own == name).then(|| value.into_owned()))
    };
    require(
        get("state") == Some(transaction.state()),
        "the answer belongs to another sign-in than this browser's latest: begin again",
    )?;
    // RFC 9207 §2.4.
    let is_from_issuer = match get("iss") {
        Some(issuer) => issuer == metadata.issuer,
        None => !metadata.authorization_response_iss_parameter_supported,
    };
    require(is_from_issuer, "the answer is from another provider")?;
    if let Some(error) = get("error") {
        let detail = get("error_description").map(|text| format!(": {}", quoted(&text)));
        return Err(refused(format!(
            "the provider has refused the sign-in ({}{})",
            quoted(&error),
            detail.unwrap_or_default()
        )));
    }
    get("code").ok_or_else(|| refused("the provider's answer has no code"))
}
