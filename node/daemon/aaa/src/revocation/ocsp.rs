//! Fetches OCSP responses (RFC 6960).

#[cfg(test)]
mod tests;

use super::{
    BACK_OFF, REFRESH,
    cache::FetchCache,
    fetch::{FetchError, Fetcher},
    outage::Outage,
};
use evergate_catalog::log;
use evergate_ike::certificate::{
    CertificateRef, CertificateStatus,
    ocsp::{MAX_OCSP_RESPONSE, NONCE_LEN, OcspError, OcspQuery},
};
use evergate_model::UnixMillis;
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::future::join_all;
use std::collections::BTreeMap;

evergate_catalog::limits! {
    /// OCSP responses that a member caches itself. The cluster keeps more.
    const MAX_ANSWERS: usize = 4096;
}

/// The OCSP response cache.
pub(super) struct OcspCache {
    fetcher: Fetcher,
    entries: FetchCache<CertificateRef, Option<CertificateStatus>, MAX_ANSWERS>,
    /// The responders whose last query has failed, with that query.
    failing: Mutex<BTreeMap<String, (Outage, OcspQuery)>>,
}

impl OcspCache {
    pub(super) fn new(fetcher: Fetcher) -> Self {
        Self {
            fetcher,
            entries: FetchCache::default(),
            failing: Mutex::default(),
        }
    }

    /// Returns the available OCSP responses for these certificates. Concurrent requests for one
    /// certificate share a query.
    pub(super) async fn ask(
        &self,
        queries: &[OcspQuery],
        now: UnixMillis,
    ) -> Vec<CertificateStatus> {
        let all = join_all(queries.iter().map(|query| self.one(query, now))).await;
        let mut failing = self.failing.lock();
        for uri in queries.iter().flat_map(|query| &query.uris) {
            if let Some((outage, _)) = failing.get_mut(uri) {
                outage.needed_at = now;
            }
        }
        all.into_iter().flatten().collect()
    }

    /// Repeats the failed query of each responder with an outage, if it is due.
    pub(super) async fn retry(&self, now: UnixMillis) {
        let queries: Vec<OcspQuery> = {
            let mut failing = self.failing.lock();
            failing.retain(|_, (outage, _)| outage.matters(now));
            failing.values().map(|(_, query)| query.clone()).collect()
        };
        join_all(queries.iter().map(|query| self.one(query, now))).await;
    }

    /// Makes every entry due.
    pub(super) async fn refresh(&self) {
        self.entries.expire_all().await;
    }

    /// Describes the responders that were needed lately, and have failed.
    pub(super) fn failures(&self, now: UnixMillis) -> Vec<String> {
        let failing = self.failing.lock();
        let all = failing.values().filter(|(outage, _)| outage.matters(now));
        all.map(|(outage, _)| outage.why.clone()).collect()
    }

    async fn one(&self, query: &OcspQuery, now: UnixMillis) -> Option<CertificateStatus> {
        let entry = self.entries.entry(&query.of, |_| ())?;
        let mut entry = entry.lock().await;
        // A calendar that was set back must not hold up the next query.
        if now < entry.due && entry.due.since(now) <= 2 * REFRESH {
            return entry.value;
        }
        entry.due = now + BACK_OFF;
        for uri in &query.uris {
            match ask(&self.fetcher, uri, query, now).await {
                Ok(answer) => {
                    entry.due = (now + REFRESH).min(answer.until.max(now + BACK_OFF));
                    log!(
                        OcspAnswered,
                        uri,
                        revoked = answer.revoked,
                        "received a certificate status by OCSP"
                    );
                    self.failing.lock().remove(uri);
                    entry.value = Some(answer);
                    break;
                }
                // Keep the previous response: its age is judged where it is used.
                Err(e) => {
                    log!(OcspFailed, uri, "OCSP query failed: {e}");
                    let why = format!(
                        "the OCSP responder at {uri} gives no status: {}",
                        e.summary()
                    );
                    let mut failing = self.failing.lock();
                    let earlier = failing.remove(uri).map(|(outage, _)| outage);
                    let outage = Outage::after(earlier, why, now);
                    entry.due = now + outage.back_off(now);
                    failing.insert(uri.clone(), (outage, query.clone()));
                }
            }
        }
        entry.value
    }
}

/// The reason an OCSP query failed.
#[derive(Debug, thiserror::Error)]
enum OcspQueryError {
    #[error("the request cannot be made")]
    Request,
    #[error("{0}")]
    Fetch(#[from] FetchError),
    #[error("{0}")]
    Answer(#[from] OcspError),
}

impl OcspQueryError {
    /// Like [`FetchError::summary`].
    fn summary(&self) -> String {
        match self {
            Self::Fetch(error) => error.summary(),
            Self::Answer(OcspError::Malformed(_)) => {
                "the answer is not an OCSP response".to_owned()
            }
            Self::Request | Self::Answer(_) => self.to_string(),
        }
    }
}

async fn ask(
    fetcher: &Fetcher,
    uri: &str,
    query: &OcspQuery,
    now: UnixMillis,
) -> Result<CertificateStatus, OcspQueryError> {
    let mut nonce = [0; NONCE_LEN];
    aws_lc_rs::rand::fill(&mut nonce).map_err(|_| OcspQueryError::Request)?;
    match exchange(fetcher, uri, query, Some(nonce), now).await {
        // A responder with prepared responses may refuse a nonce, as Microsoft's does by default.
        Err(OcspQueryError::Answer(OcspError::Refused(_))) => {
            exchange(fetcher, uri, query, None, now).await
        }
        answer => answer,
    }
}

async fn exchange(
    fetcher: &Fetcher,
    uri: &str,
    query: &OcspQuery,
    nonce: Option<[u8; NONCE_LEN]>,
    now: UnixMillis,
) -> Result<CertificateStatus, OcspQueryError> {
    let request = query.request(nonce.as_ref());
    let request = request.ok_or(OcspQueryError::Request)?;
    let kind = "application/ocsp-request";
    let bytes = fetcher.post(uri, kind, request, MAX_OCSP_RESPONSE).await?;
    let query = query.clone();
    let read = Task::contained("ocsp")
        .spawn_blocking(move || query.read(&bytes, nonce.as_ref(), now))
        .await;
    Ok(read.map_err(|_| OcspQueryError::Request)??)
}
