//! The metadata and the keys of each provider (OpenID Connect Discovery 1.0), and their cache.

use crate::{
    OidcError,
    claims::Claims,
    quoted, requests,
    token::{Keys, may_have_newer_key},
};
use anyhow::{Context, ensure};
use evergate_handle::https::{HttpsClient, host_and_port};
use evergate_ike::policy::AccessPolicy;
use evergate_model::portal::OidcProvider;
use evergate_sync::Mutex;
use evergate_tasks::Task;
use hyper::Uri;
use serde::Deserialize;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, sleep_until, timeout},
};

evergate_catalog::limits! {
    /// Time for one request to an OpenID provider, with its connection. A person may be waiting.
    const PROVIDER_TIMEOUT: Duration = Duration::from_secs(10);

    /// Bytes of the head, and of the body, of an OpenID provider's response. A token may list
    /// hundreds of groups.
    const MAX_PROVIDER_RESPONSE: usize = 262_144;

    /// Age at which an OpenID provider's metadata and keys are fetched again. The former ones stay
    /// in use while that fails.
    const METADATA_LIFETIME: Duration = Duration::from_secs(900);

    /// Shortest time between two fetches of an OpenID provider's keys. Anybody can send a token
    /// that no known key has signed.
    const REFETCH_PAUSE: Duration = Duration::from_secs(2);

    /// Sign-ins that one member finishes at one OpenID provider at a time. Anybody can send a code.
    /// The checks of existing sign-ins are counted apart.
    const MAX_EXCHANGES: usize = 8;

    /// Shortest time for which such a sign-in counts, which bounds their rate. Outsiders must not
    /// flood the provider through a member.
    const MIN_EXCHANGE_TIME: Duration = Duration::from_millis(250);

    /// OpenID providers whose metadata a member keeps. With more of them, the cache starts over.
    const MAX_CACHED_PROVIDERS: usize = 256;
}

/// The metadata that are used (OpenID Connect Discovery 1.0 §3).
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Metadata {
    pub(crate) issuer: String,
    pub(crate) authorization_endpoint: String,
    pub(crate) token_endpoint: String,
    pub(crate) userinfo_endpoint: Option<String>,
    pub(crate) jwks_uri: String,
    pub(crate) scopes_supported: Vec<String>,
    pub(crate) token_endpoint_auth_methods_supported: Vec<String>,
    /// RFC 9207 §3.
    pub(crate) authorization_response_iss_parameter_supported: bool,
}

/// What is known of a provider.
pub(crate) struct Discovered {
    pub(crate) client: HttpsClient,
    pub(crate) metadata: Metadata,
    keys: Keys,
    at: Instant,
}

/// The issuer and the trusted CAs, on which alone the result of a discovery depends.
type CacheKey = (String, Vec<Vec<u8>>);

struct Entry {
    known: Mutex<Option<Arc<Discovered>>>,
    /// Locked during a fetch.
    attempt: tokio::sync::Mutex<Option<Attempt>>,
    exchanges: Arc<Semaphore>,
}

/// The latest fetch.
struct Attempt {
    /// When it ended, or else began.
    at: Instant,
    result: Result<Arc<Discovered>, OidcError>,
}

/// The client of all providers, with their metadata and keys. A process needs one.
#[derive(Default)]
pub struct Providers {
    entries: Mutex<BTreeMap<CacheKey, Arc<Entry>>>,
    pub(crate) failures: crate::failures::Failures,
}

impl Providers {
    /// Creates the client. Nothing is fetched until it is needed.
    pub fn new() -> Self {
        Self::default()
    }

    fn entry(&self, provider: &OidcProvider) -> Arc<Entry> {
        let key = (provider.issuer.clone(), provider.authorities.clone());
        let mut entries = self.entries.lock();
        if entries.len() >= MAX_CACHED_PROVIDERS && !entries.contains_key(&key) {
            entries.clear();
        }
        Arc::clone(entries.entry(key).or_insert_with(|| {
            Arc::new(Entry {
                known: Mutex::new(None),
                attempt: tokio::sync::Mutex::new(None),
                exchanges: Arc::new(Semaphore::new(MAX_EXCHANGES)),
            })
        }))
    }

    /// A provider's metadata and keys, from the cache if possible.
    pub(crate) async fn discover(
        &self,
        provider: &OidcProvider,
    ) -> Result<Arc<Discovered>, OidcError> {
        let entry = self.entry(provider);
        match entry.known() {
            Some(known) if known.at.elapsed() < METADATA_LIFETIME => Ok(known),
            Some(known) => Ok(entry.fetch(provider).await.unwrap_or(known)),
            None => entry.fetch(provider).await,
        }
    }

    /// Describes the providers whose metadata and keys this member has never been able to fetch.
    pub async fn unusable(&self, access: &AccessPolicy) -> Vec<String> {
        let tried = access
            .providers
            .iter()
            .filter(|provider| self.entry(provider).known().is_none())
            .map(|provider| async {
                match timeout(REFETCH_PAUSE * 2, self.discover(provider)).await {
                    Ok(found) => found.err().map(|error| error.to_string()),
                    Err(_) => Some(format!("the provider {} does not answer", provider.name)),
                }
            });
        futures::future::join_all(Vec::from_iter(tried))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// The claims of a token that the provider has signed. The claims are not checked.
    pub(crate) async fn signed_claims(
        &self,
        provider: &OidcProvider,
        token: &str,
    ) -> Result<Claims, OidcError> {
        let known = self.discover(provider).await?;
        match known.keys.verify(token) {
            Err(_) if may_have_newer_key(token) => {
                let fetched = self.entry(provider).fetch(provider).await?;
                fetched.keys.verify(token)
            }
            verified => verified,
        }
    }

    /// Waits for the permission to exchange a code.
    pub(crate) async fn exchange_slot(
        &self,
        provider: &OidcProvider,
    ) -> Result<Arc<OwnedSemaphorePermit>, OidcError> {
        let slots = Arc::clone(&self.entry(provider).exchanges);
        let Ok(Ok(slot)) = timeout(PROVIDER_TIMEOUT, slots.acquire_owned()).await else {
            return Err(OidcError::Unavailable(
                "too many sign-ins are in progress: try again".into(),
            ));
        };
        let slot = Arc::new(slot);
        // A caller who goes away must not free the slot sooner.
        let held = Arc::clone(&slot);
        Task::contained("provider-discovery").spawn(async move {
            sleep(MIN_EXCHANGE_TIME).await;
            drop(held);
        });
        Ok(slot)
    }
}

impl Entry {
    fn known(&self) -> Option<Arc<Discovered>> {
        self.known.lock().clone()
    }

    /// Fetches the metadata and the keys. All who wait meanwhile share the result.
    async fn fetch(&self, provider: &OidcProvider) -> Result<Arc<Discovered>, OidcError> {
        let asked = Instant::now();
        let mut attempt = self.attempt.lock().await;
        if let Some(last) = &*attempt {
            if last.at > asked {
                return last.result.clone();
            }
            sleep_until(last.at + REFETCH_PAUSE).await;
        }
        let unusable = |why: &str| {
            OidcError::Unavailable(format!(
                "the provider {} cannot be used: {why}",
                provider.name
            ))
        };
        // This entry stays if the caller goes away.
        *attempt = Some(Attempt {
            at: Instant::now(),
            result: Err(unusable("the request for its metadata was interrupted")),
        });
        let client = self.known().map(|known| known.client.clone());
        let fetched = download(provider, client).await.map(Arc::new);
        let result = fetched.map_err(|error| unusable(&format!("{error:#}")));
        if let Ok(found) = &result {
            *self.known.lock() = Some(Arc::clone(found));
        }
        *attempt = Some(Attempt {
            at: Instant::now(),
            result: result.clone(),
        });
        result
    }
}

async fn download(
    provider: &OidcProvider,
    client: Option<HttpsClient>,
) -> anyhow::Result<Discovered> {
    let client = match client {
        Some(client) => client,
        None => {
            let trusted = provider.authorities.clone();
            let new = move || HttpsClient::new(&trusted, PROVIDER_TIMEOUT, MAX_PROVIDER_RESPONSE);
            Task::contained("provider-trust")
                .spawn_blocking(new)
                .await??
        }
    };
    let base = provider.issuer.trim_end_matches('/');
    let url = format!("{base}/.well-known/openid-configuration");
    let metadata = requests::get(&client, &url, None).await?;
    let metadata = serde_json::from_value::<Metadata>(metadata.0).ok();
    let metadata = metadata.context("its metadata are malformed")?;
    ensure!(
        metadata.issuer == provider.issuer,
        "it names the issuer \"{}\", and the setting issuer must be exactly that",
        quoted(&metadata.issuer)
    );
    for url in [&metadata.authorization_endpoint, &metadata.token_endpoint] {
        ensure!(
            origin(url).is_some(),
            "its endpoint \"{}\" is no HTTPS URL",
            quoted(url)
        );
    }
    let keys = requests::get(&client, &metadata.jwks_uri, None).await?;
    Ok(Discovered {
        keys: Keys::of(&keys.0),
        client,
        metadata,
        at: Instant::now(),
    })
}

/// The host, in lower case, and the port of an HTTPS URL.
pub(crate) fn origin(url: &str) -> Option<(String, u16)> {
    let url = url.parse::<Uri>().ok()?;
    let (host, port) = host_and_port(&url).ok()?;
    Some((host.to_ascii_lowercase(), port))
}
