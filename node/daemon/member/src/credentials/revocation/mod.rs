//! Revocation data: CRLs (RFC 5280 §5) from files and over HTTP, and OCSP responses (RFC 6960),
//! both cached until they expire.
//!
//! URIs come only from the configuration or from certificates with a validated chain, so
//! unauthenticated peers cannot make a member connect to arbitrary hosts.

mod cache;
mod fetch;
mod held;
mod ocsp;
#[cfg(test)]
mod tests;

pub(super) use ocsp::OcspCache;

use self::cache::{Entry, FetchCache, SharedEntry};
use aws_lc_rs::digest;
use evergate_catalog::log;
use evergate_gateway::service::authenticator::FetchedCrls;
use evergate_http::client::RequestError;
use evergate_ike::certificate::Crl;
use evergate_model::UnixMillis;
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::future::join_all;
use std::{collections::HashSet, sync::Arc, time::Duration};
use tokio::{
    fs,
    sync::{Notify, watch},
    time::timeout,
};

evergate_catalog::limits! {
    /// Cached CRLs. One per CA.
    const MAX_CACHED: usize = 64;
}
/// Maximum number of warnings about CRLs that are remembered so that they are not logged again.
const MAX_COMPLAINTS: usize = 256;
evergate_catalog::limits! {
    /// Maximum cache time of a CRL fetched over HTTP. New revocations should take effect soon.
    const REFRESH: Duration = Duration::from_secs(3600);
    /// Cache time of a CRL file. Avoids a file read per handshake.
    const REREAD: Duration = Duration::from_secs(10);
    /// Retry delay after a failed CRL fetch. Rejected peers retry immediately.
    const BACK_OFF: Duration = Duration::from_secs(30);
}
/// Minimum interval between two checks of the CRLs of established SAs.
const LEAST_WAIT: Duration = Duration::from_secs(1);

/// The cache entry of one CRL.
#[derive(Default)]
struct CachedCrl {
    crl: Option<Arc<Crl>>,
    /// An earlier CRL from the same URI that stays in use, because `crl` is older or is not signed
    /// by the same key.
    proven: Option<Arc<Crl>>,
    /// A hash of the bytes that the CRL was read from. It avoids parsing a long, unchanged CRL
    /// again.
    hash: Vec<u8>,
    /// The error of the last fetch, if it failed.
    failure: Option<String>,
    /// Time of the last fetch.
    looked: UnixMillis,
}

impl CachedCrl {
    fn lists(&self) -> Vec<Arc<Crl>> {
        self.crl.iter().chain(&self.proven).cloned().collect()
    }
}

/// The CRL cache.
pub(crate) struct CrlCache {
    /// Maximum size of one CRL, in bytes.
    limit: usize,
    complaints: Mutex<HashSet<String>>,
    entries: FetchCache<String, CachedCrl, MAX_CACHED>,
    held: held::HeldCrls,
    /// The CRLs of the entries, which can be read here during a fetch.
    fetched: watch::Sender<FetchedCrls>,
    /// Notified when every entry was made due.
    refreshed: Notify,
}

impl CrlCache {
    /// A cache for CRLs of up to `limit` bytes each.
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            limit,
            complaints: Mutex::default(),
            held: held::HeldCrls::default(),
            entries: FetchCache::default(),
            fetched: watch::Sender::default(),
            refreshed: Notify::new(),
        }
    }

    /// Logs why a CRL is unusable, once.
    pub(crate) fn complain(&self, text: String) {
        let mut said = self.complaints.lock();
        if said.len() >= MAX_COMPLAINTS {
            said.clear();
        }
        if !said.contains(&text) {
            log!(CrlUnusable, "{text}");
            said.insert(text);
        }
    }

    /// Returns these CRLs of the policy, parsed.
    pub(crate) async fn held(&self, crls: &[Arc<Vec<u8>>]) -> Vec<Arc<Crl>> {
        let all = join_all(crls.iter().map(|crl| self.held.parsed(crl))).await;
        all.into_iter().flatten().collect()
    }

    /// Returns the available CRLs at these URIs (`http://` or `file:`). Concurrent requests for one
    /// URI share a fetch.
    pub(crate) async fn at(&self, uris: &[String], now: UnixMillis) -> Vec<Arc<Crl>> {
        let all = join_all(uris.iter().map(|uri| self.one(uri, now))).await;
        all.into_iter().flatten().collect()
    }

    /// The CRLs that were fetched so far.
    pub(crate) fn fetched(&self) -> watch::Receiver<FetchedCrls> {
        self.fetched.subscribe()
    }

    /// Fetches the given CRLs if they are due, and waits until the next one is due.
    pub(crate) async fn follow(&self, uris: &[String], now: UnixMillis) {
        let refreshed = self.refreshed.notified();
        self.at(uris, now).await;
        let mut wait = REFRESH;
        for uri in uris {
            wait = wait.min(match self.entry(uri) {
                Some(entry) => entry.lock().await.due.since(now),
                None => BACK_OFF,
            });
        }
        let _ = timeout(wait.max(LEAST_WAIT), refreshed).await;
    }

    /// Makes every entry due.
    pub(crate) async fn refresh(&self) {
        self.entries.expire_all().await;
        self.refreshed.notify_waiters();
    }

    async fn one(&self, uri: &str, now: UnixMillis) -> Vec<Arc<Crl>> {
        let Some(entry) = self.entry(uri) else {
            return Vec::new();
        };
        let mut entry = entry.lock().await;
        let Entry { value: cached, due } = &mut *entry;
        if now < *due {
            return cached.lists();
        }
        cached.looked = now;
        match load(uri, self.limit, cached).await {
            Ok((crl, hash)) => {
                let until = now
                    + if uri.starts_with("file:") {
                        REREAD
                    } else {
                        REFRESH
                    };
                *due = crl
                    .next_update()
                    .map_or(until, |next| until.min(next.max(now + BACK_OFF)));
                if cached.hash != hash {
                    log!(CrlLoaded, uri, "loaded a CRL");
                    let earlier = cached.lists();
                    let new = Arc::clone(&crl);
                    let proven = move || earlier.into_iter().rfind(|old| old.outlasts(&new));
                    cached.proven = Task::contained("crl")
                        .spawn_blocking(proven)
                        .await
                        .ok()
                        .flatten();
                    let lists = std::iter::once(&crl)
                        .chain(&cached.proven)
                        .cloned()
                        .collect();
                    self.fetched.send_modify(|all| {
                        all.insert(uri.to_owned(), lists);
                    });
                }
                (cached.crl, cached.hash) = (Some(crl), hash);
                cached.failure = None;
            }
            // Keep the previous CRL: expiry is checked where it is used.
            Err(e) => {
                *due = now + BACK_OFF;
                log!(CrlFailed, uri, "cannot fetch a CRL: {e}");
                cached.failure = Some(e.to_string());
            }
        }
        cached.lists()
    }

    /// Describes problems with the CRLs. Skips CRLs that are being fetched, and CRLs that were
    /// unused for an hour, whose CA may be gone.
    pub(crate) fn failures(&self, now: UnixMillis) -> Vec<String> {
        let failure = |(uri, entry): (String, SharedEntry<CachedCrl>)| {
            let entry = entry.try_lock().ok()?;
            let entry = Some(&entry.value).filter(|e| now <= e.looked + REFRESH)?;
            let ended = entry.crl.as_ref().and_then(|crl| crl.next_update());
            // If the CRL expired after the last fetch, a newer one may exist by now.
            match (&entry.failure, ended.filter(|ended| *ended < entry.looked)) {
                (Some(why), _) => Some(format!("the CRL at {uri} cannot be fetched: {why}")),
                (None, Some(ended)) => Some(format!(
                    "the CRL at {uri} expired {} hours ago, and there is no newer one",
                    now.since(ended).as_secs() / 3600
                )),
                (None, None) => None,
            }
        };
        let mut all: Vec<String> = self.entries.all().into_iter().filter_map(failure).collect();
        all.sort_unstable();
        all
    }

    fn entry(&self, uri: &str) -> Option<SharedEntry<CachedCrl>> {
        self.entries.entry(&uri.to_owned(), |evicted| {
            // Removing a CRL revokes no certificate, so watchers are not notified.
            self.fetched.send_if_modified(|all| {
                all.remove(evicted);
                false
            });
        })
    }
}

/// The reason a CRL could not be loaded.
#[derive(Debug, thiserror::Error)]
enum CrlLoadError {
    #[error("{0}")]
    File(#[from] std::io::Error),
    #[error("{0}")]
    Fetch(#[from] fetch::FetchError),
    #[error("the CRL is longer than {0} bytes, which is crl_bytes of [limits]")]
    TooLong(usize),
    #[error("the data is not a usable CRL: {0}")]
    Malformed(String),
    #[error("only http:// and file: are supported")]
    Scheme,
}

/// Returns the CRL at a URI and the hash of its bytes.
async fn load(
    uri: &str,
    limit: usize,
    cached: &CachedCrl,
) -> Result<(Arc<Crl>, Vec<u8>), CrlLoadError> {
    let bytes = if let Some(path) = uri.strip_prefix("file:") {
        let path = path.strip_prefix("//").unwrap_or(path);
        if fs::metadata(path).await?.len() > limit as u64 {
            return Err(CrlLoadError::TooLong(limit));
        }
        fs::read(path).await?
    } else if uri.starts_with("http://") {
        fetch::get(uri, limit).await.map_err(|error| match error {
            fetch::FetchError::Http(RequestError::TooLong) => CrlLoadError::TooLong(limit),
            error => error.into(),
        })?
    } else {
        return Err(CrlLoadError::Scheme);
    };
    let known = cached.crl.clone();
    let known_hash = cached.hash.clone();
    let parse = move || {
        let hash = digest::digest(&digest::SHA256, &bytes).as_ref().to_vec();
        match known.filter(|_| hash == known_hash) {
            Some(crl) => Ok((crl, hash)),
            None => Crl::parse(&bytes).map(|crl| (Arc::new(crl), hash)),
        }
    };
    let parsed = Task::contained("crl").spawn_blocking(parse).await;
    let parsed = parsed.map_err(|e| CrlLoadError::Malformed(e.to_string()))?;
    parsed.map_err(|e| CrlLoadError::Malformed(e.to_string()))
}
