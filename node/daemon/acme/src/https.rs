//! Requests to the CA: the member's HTTPS client, as the ACME library needs it.

use anyhow::{Context, ensure};
use bytes::Bytes;
use evergate_handle::https::HttpsClient;
use evergate_ike::policy::AcmeCertificate;
use http_body_util::BodyExt;
use hyper::{
    Request, Response, Uri,
    header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER},
};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

evergate_catalog::limits! {
    /// Time for one request to an ACME server, with its connection. A CA may sign the certificate
    /// before it answers.
    const ACME_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

    /// Bytes of the head, and of the body, of an ACME server's response. The longest is a
    /// certificate chain.
    const MAX_ACME_RESPONSE: usize = 65_536;

    /// Longest pause that an ACME server can ask for. Let's Encrypt counts certificates by the
    /// week.
    const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);
}

/// The pause that the CA has asked for with an error (RFC 8555 §6.6), shared between clones. The
/// library's errors do not have it.
#[derive(Clone, Default)]
pub(crate) struct RetryAfter(Arc<AtomicU64>);

impl RetryAfter {
    pub(crate) fn get(&self) -> Duration {
        Duration::from_secs(self.0.load(Ordering::Relaxed))
    }
}

/// The HTTP client for one CA.
#[derive(Clone)]
pub(crate) struct Https {
    client: HttpsClient,
    retry_after: RetryAfter,
}

impl Https {
    /// Creates the client. This may read the host's trust anchors from disk.
    pub(crate) fn new(wanted: &AcmeCertificate, retry_after: RetryAfter) -> anyhow::Result<Self> {
        // The library panics on such a URL.
        let url = wanted.directory.parse::<Uri>();
        url.context("directory is not a valid URL")?;
        let client =
            HttpsClient::new(&wanted.authorities, ACME_REQUEST_TIMEOUT, MAX_ACME_RESPONSE)?;
        Ok(Self {
            client,
            retry_after,
        })
    }

    async fn exchange(self, request: Request<BodyWrapper<Bytes>>) -> anyhow::Result<BytesResponse> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let mut response = self.client.send(request).await?;
        self.check(&mut response)?;
        let (parts, body) = response.into_parts();
        let body = Box::new(body);
        Ok(BytesResponse { parts, body })
    }

    /// Bounds and notes a response's `Retry-After`, and fails on an error that is not from ACME.
    fn check(&self, response: &mut Response<Bytes>) -> anyhow::Result<()> {
        let status = response.status();
        let headers = response.headers_mut();
        let asked = headers.remove(RETRY_AFTER);
        if let Some(seconds) = asked.and_then(|asked| pause(&asked, SystemTime::now())) {
            // The library adds it to the time, and panics on an overflow.
            headers.insert(RETRY_AFTER, seconds.into());
            if !status.is_success() {
                self.retry_after.0.store(seconds, Ordering::Relaxed);
            }
        }
        let kind = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
        let is_problem = kind.is_some_and(|kind| kind.starts_with(b"application/problem+json"));
        ensure!(
            status.is_success() || is_problem,
            "the server answers {status}"
        );
        Ok(())
    }
}

/// The seconds in a `Retry-After` header, which has a number or a date (RFC 9110 §10.2.3).
fn pause(header: &HeaderValue, now: SystemTime) -> Option<u64> {
    let text = header.to_str().ok()?.trim();
    let seconds = text.parse::<u64>().ok().or_else(|| {
        let until = httpdate::parse_http_date(text).ok()?;
        Some(until.duration_since(now).ok()?.as_secs())
    })?;
    Some(seconds.min(MAX_RETRY_AFTER.as_secs()))
}

impl HttpClient for Https {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let url = request.uri().clone();
        let exchange = self.clone().exchange(request);
        Box::pin(async move {
            let answered = exchange.await;
            answered.map_err(|error| Error::Other(format!("{url}: {error:#}").into()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_a_number_or_a_date_and_is_bounded() {
        for (header, expected) in [
            ("120", Some(120)),
            ("Thu, 01 Jan 1970 01:00:00 GMT", Some(3600)),
            ("18446744073709551615", Some(MAX_RETRY_AFTER.as_secs())),
            ("soon", None),
        ] {
            let header = HeaderValue::from_static(header);
            assert_eq!(pause(&header, SystemTime::UNIX_EPOCH), expected);
        }
    }
}
