//! Requests to the CA, bounded in time and size. Each has its own connection, which takes the
//! routes that the policy gives.

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use evergate_ike::policy::AcmeCertificate;
use evergate_member::marked::connect_by_policy;
use http_body_util::BodyExt;
use hyper::{
    Request, Response, Uri,
    body::Incoming,
    client::conn::http1,
    header::{CONTENT_TYPE, HOST, HeaderValue, RETRY_AFTER},
};
use hyper_util::rt::TokioIo;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use rustls::{ClientConfig, RootCertStore, crypto::aws_lc_rs};
use rustls_pki_types::{CertificateDer, ServerName};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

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
    connector: TlsConnector,
    retry_after: RetryAfter,
}

impl Https {
    /// Creates the client. This may read the host's trust anchors from disk.
    pub(crate) fn new(wanted: &AcmeCertificate, retry_after: RetryAfter) -> anyhow::Result<Self> {
        // The library panics on such a URL.
        let url = wanted.directory.parse::<Uri>();
        url.context("directory is not a valid URL")?;
        let anchors = match &wanted.authorities[..] {
            [] => rustls_native_certs::load_native_certs().certs,
            named => named.iter().cloned().map(CertificateDer::from).collect(),
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(anchors);
        ensure!(
            !roots.is_empty(),
            "no CA is trusted for TLS: install ca-certificates on each member, or set cacert"
        );
        let provider = Arc::new(aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self {
            connector: TlsConnector::from(Arc::new(config)),
            retry_after,
        })
    }

    async fn exchange(
        self,
        mut request: Request<BodyWrapper<Bytes>>,
    ) -> anyhow::Result<BytesResponse> {
        let url = request.uri().clone();
        ensure!(url.scheme_str() == Some("https"), "the URL is not HTTPS");
        let authority = url.authority().context("the URL has no host")?;
        let host = authority.host().trim_matches(['[', ']']);
        let header = HeaderValue::from_str(authority.as_str())?;
        request.headers_mut().insert(HOST, header);
        let path = url.path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = path.parse::<Uri>()?;

        let name = ServerName::try_from(host.to_owned())?;
        let port = authority.port_u16().unwrap_or(443);
        let tcp = connect_by_policy((host, port)).await?;
        let tls = self.connector.connect(name, tcp).await?;
        let mut builder = http1::Builder::new();
        builder.max_buf_size(MAX_ACME_RESPONSE);
        let (mut sender, connection) = builder.handshake(TokioIo::new(tls)).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let mut response = sender.send_request(request).await?;
        self.check(&mut response)?;
        let (parts, mut body) = response.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
            ensure!(bytes.len() <= MAX_ACME_RESPONSE, "the response is too long");
        }
        let body = Box::new(Bytes::from(bytes));
        Ok(BytesResponse { parts, body })
    }

    /// Bounds and notes a response's `Retry-After`, and fails on an error that is not from ACME.
    fn check(&self, response: &mut Response<Incoming>) -> anyhow::Result<()> {
        let (status, headers) = (response.status(), response.headers_mut());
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
            let answered = timeout(ACME_REQUEST_TIMEOUT, exchange).await;
            let late = |_| Err(anyhow!("no answer within {ACME_REQUEST_TIMEOUT:?}"));
            let answered = answered.unwrap_or_else(late);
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
