//! Fetches OCSP responses (RFC 6960) over HTTP.

#[cfg(test)]
mod tests;

use super::{BACK_OFF, REFRESH, fetch};
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use evergate_catalog::log;
use evergate_ike::certificate::ocsp::{
    CertificateId, MAX_OCSP_RESPONSE, NONCE_LEN, OcspError, OcspQuery, OcspStatus,
};
use evergate_model::UnixMillis;
use futures::future::join_all;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex as StdMutex, PoisonError},
};
use tokio::{sync::Mutex, task};

evergate_catalog::limits! {
    /// Cached OCSP responses. About a kilobyte each.
    const MAX_ANSWERS: usize = 4096;
}

/// The cache entry of one certificate.
#[derive(Default)]
struct CachedOcsp {
    answer: Option<Arc<OcspStatus>>,
    /// Time of the next query.
    again: UnixMillis,
}

/// The OCSP response cache.
#[derive(Default)]
pub(crate) struct OcspCache {
    entries: StdMutex<HashMap<CertificateId, Arc<Mutex<CachedOcsp>>>>,
}

impl OcspCache {
    /// Returns the available OCSP responses for these certificates. Concurrent requests for one
    /// certificate share a query.
    pub(crate) async fn ask(
        &self,
        inquiries: &[OcspQuery],
        now: UnixMillis,
    ) -> Vec<Arc<OcspStatus>> {
        let all = join_all(inquiries.iter().map(|inquiry| self.one(inquiry, now))).await;
        all.into_iter().flatten().collect()
    }

    /// Makes every entry due.
    pub(crate) async fn refresh(&self) {
        let all: Vec<_> = {
            let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
            entries.values().cloned().collect()
        };
        for entry in all {
            entry.lock().await.again = UnixMillis::default();
        }
    }

    async fn one(&self, inquiry: &OcspQuery, now: UnixMillis) -> Option<Arc<OcspStatus>> {
        let entry = self.entry(&inquiry.id)?;
        let mut entry = entry.lock().await;
        if now < entry.again {
            return entry.answer.clone();
        }
        entry.again = now + BACK_OFF;
        for uri in &inquiry.uris {
            match ask(uri, inquiry, now).await {
                Ok(answer) => {
                    entry.again = (now + REFRESH).min(answer.until.max(now + BACK_OFF));
                    log!(
                        OcspAnswered,
                        uri,
                        revoked = answer.revoked,
                        "received a certificate status by OCSP"
                    );
                    entry.answer = Some(Arc::new(answer));
                    break;
                }
                // Keep the previous response: expiry is checked where it is used.
                Err(e) => log!(OcspFailed, uri, "OCSP query failed: {e}"),
            }
        }
        entry.answer.clone()
    }

    /// Returns the entry for a certificate. If the cache is full, evicts the entry that is next due
    /// for refresh.
    fn entry(&self, id: &CertificateId) -> Option<Arc<Mutex<CachedOcsp>>> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(entry) = entries.get(id) {
            return Some(Arc::clone(entry));
        }
        if entries.len() >= MAX_ANSWERS {
            // Never evict an entry that is in use.
            let idle = entries.iter().filter(|(_, e)| Arc::strong_count(e) == 1);
            let first =
                idle.min_by_key(|(_, e)| e.try_lock().map_or(UnixMillis(u64::MAX), |e| e.again));
            let first = first.map(|(id, _)| id.clone())?;
            entries.remove(&first);
        }
        let entry = Arc::default();
        entries.insert(id.clone(), Arc::clone(&entry));
        Some(entry)
    }
}

/// The reason an OCSP query failed.
#[derive(Debug, thiserror::Error)]
enum OcspQueryError {
    #[error("the request cannot be made")]
    Request,
    #[error("{0}")]
    Fetch(#[from] fetch::FetchError),
    #[error("{0}")]
    Answer(#[from] OcspError),
}

async fn ask(
    uri: &str,
    inquiry: &OcspQuery,
    now: UnixMillis,
) -> Result<OcspStatus, OcspQueryError> {
    let mut nonce = [0; NONCE_LEN];
    let random = SystemRandom::new();
    random
        .fill(&mut nonce)
        .map_err(|_| OcspQueryError::Request)?;
    let request = inquiry.request(&nonce).ok_or(OcspQueryError::Request)?;
    let bytes = fetch::post(uri, "application/ocsp-request", request, MAX_OCSP_RESPONSE).await?;
    let inquiry = inquiry.clone();
    let read = task::spawn_blocking(move || inquiry.read(&bytes, &nonce, now)).await;
    Ok(read.map_err(|_| OcspQueryError::Request)??)
}
