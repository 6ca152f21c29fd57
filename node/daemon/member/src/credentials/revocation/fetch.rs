//! One HTTP request, bounded in time and size. Redirects are not followed.

use crate::marked;
use bytes::Bytes;
use evergate_http::client::{self, RequestError};
use hyper::{Method, Request, StatusCode, Uri, header};
use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};
use tokio::time::timeout;

evergate_catalog::limits! {
    /// Timeout of an HTTP request for a CRL or an OCSP response. The peer whose certificate is
    /// being checked is waiting.
    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Bytes that the download of a long CRL must receive every 5 s. A peer is waiting; the total
    /// length is limited by `crl_bytes` of `[limits]`.
    const MIN_PROGRESS: usize = 1_048_576;
}

/// The reason a fetch failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("not an HTTP URI")]
    Uri,
    #[error("no answer within {TIMEOUT:?}")]
    Timeout,
    #[error("cannot connect: {0}")]
    Connect(#[from] std::io::Error),
    #[error("{0}")]
    Http(#[from] RequestError),
    #[error("the server answers {0}")]
    Status(u16),
}

/// Content type and body of a POST.
type PostBody = (&'static str, Vec<u8>);

/// Sends a GET and returns the response body, up to `limit` bytes.
pub(super) async fn get(uri: &str, limit: usize) -> Result<Vec<u8>, FetchError> {
    bounded(uri, None, limit).await
}

/// Sends a POST with this content type and returns the response body, up to `limit` bytes.
pub(super) async fn post(
    uri: &str,
    kind: &'static str,
    body: Vec<u8>,
    limit: usize,
) -> Result<Vec<u8>, FetchError> {
    bounded(uri, Some((kind, body)), limit).await
}

async fn bounded(
    uri: &str,
    content: Option<PostBody>,
    limit: usize,
) -> Result<Vec<u8>, FetchError> {
    let received = AtomicUsize::new(0);
    let exchange = exchange(uri, content, limit, &received);
    tokio::pin!(exchange);
    let mut due = MIN_PROGRESS;
    loop {
        match timeout(TIMEOUT, &mut exchange).await {
            Ok(answer) => return answer,
            Err(_) if received.load(Ordering::Relaxed) < due => return Err(FetchError::Timeout),
            Err(_) => due = received.load(Ordering::Relaxed) + MIN_PROGRESS,
        }
    }
}

async fn exchange(
    uri: &str,
    content: Option<PostBody>,
    limit: usize,
    received: &AtomicUsize,
) -> Result<Vec<u8>, FetchError> {
    let uri: Uri = uri.parse().map_err(|_| FetchError::Uri)?;
    let authority = uri.authority().ok_or(FetchError::Uri)?;
    let port = authority.port_u16().unwrap_or(80);
    let host = authority
        .host()
        .trim_start_matches('[')
        .trim_end_matches(']');
    let stream = marked::connect_for_revocation((host, port)).await?;
    let mut request = Request::builder().uri(uri);
    let mut body = Vec::new();
    if let Some((kind, content)) = content {
        request = request
            .method(Method::POST)
            .header(header::CONTENT_TYPE, kind);
        body = content;
    }
    let request = request.body(Bytes::from(body));
    let request = request.map_err(|_| FetchError::Uri)?;
    let response = client::send(Box::new(stream), request, limit, received).await?;
    match response.status() {
        StatusCode::OK => Ok(response.into_body().into()),
        other => Err(FetchError::Status(other.as_u16())),
    }
}
