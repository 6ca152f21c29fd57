//! Fetches OCSP responses (RFC 6960) over HTTP.

#[cfg(test)]
mod tests;

use super::{BACK_OFF, REFRESH, cache::FetchCache, fetch};
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use evergate_catalog::log;
use evergate_ike::certificate::ocsp::{
    CertificateId, MAX_OCSP_RESPONSE, NONCE_LEN, OcspError, OcspQuery, OcspStatus,
};
use evergate_model::UnixMillis;
use evergate_tasks::Task;
use futures::future::join_all;
use std::sync::Arc;

evergate_catalog::limits! {
    /// Cached OCSP responses. About a kilobyte each.
    const MAX_ANSWERS: usize = 4096;
}

/// The OCSP response cache.
#[derive(Default)]
pub(crate) struct OcspCache {
    entries: FetchCache<CertificateId, Option<Arc<OcspStatus>>, MAX_ANSWERS>,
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
        self.entries.expire_all().await;
    }

    async fn one(&self, inquiry: &OcspQuery, now: UnixMillis) -> Option<Arc<OcspStatus>> {
        let entry = self.entries.entry(&inquiry.id, |_| ())?;
        let mut entry = entry.lock().await;
        if now < entry.due {
            return entry.value.clone();
        }
        entry.due = now + BACK_OFF;
        for uri in &inquiry.uris {
            match ask(uri, inquiry, now).await {
                Ok(answer) => {
                    entry.due = (now + REFRESH).min(answer.until.max(now + BACK_OFF));
                    log!(
                        OcspAnswered,
                        uri,
                        revoked = answer.revoked,
                        "received a certificate status by OCSP"
                    );
                    entry.value = Some(Arc::new(answer));
                    break;
                }
                // Keep the previous response: expiry is checked where it is used.
                Err(e) => log!(OcspFailed, uri, "OCSP query failed: {e}"),
            }
        }
        entry.value.clone()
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
    let read = Task::contained("ocsp")
        .spawn_blocking(move || inquiry.read(&bytes, &nonce, now))
        .await;
    Ok(read.map_err(|_| OcspQueryError::Request)??)
}
