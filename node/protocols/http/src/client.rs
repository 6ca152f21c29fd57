//! One request on a connection that the caller has made. Redirects are not followed.

use bytes::Bytes;
use evergate_tasks::Task;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::{
    Request, Response, Uri,
    client::conn::http1,
    header::{HOST, HeaderValue},
};
use hyper_util::rt::TokioIo;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::task::AbortOnDropHandle;

evergate_catalog::limits! {
    /// Bytes of the head of an HTTP response. Some providers send many cookies.
    const MAX_RESPONSE_HEAD: usize = 64 << 10;
}

/// A connection, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The reason why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The request's URL is not absolute.
    #[error("the URL has no host")]
    NoHost,
    /// The connection has failed, or the server does not speak HTTP/1.
    #[error(transparent)]
    Http(#[from] hyper::Error),
    /// The body has ended early.
    #[error("the response is truncated")]
    Truncated,
    /// The body exceeds the caller's bound.
    #[error("the response is too long")]
    TooLong,
}

/// Sends a request that has an absolute URL, and returns the response, whatever its status. The
/// caller bounds the time, and may follow the bytes of the body in `received`.
///
/// # Errors
/// If the exchange fails, or the body has more than `max_body` bytes.
pub fn send(
    stream: Box<dyn Stream>,
    mut request: Request<Bytes>,
    max_body: usize,
    received: &AtomicUsize,
) -> BoxFuture<'_, Result<Response<Bytes>, RequestError>> {
    Box::pin(async move {
        to_origin_form(&mut request).ok_or(RequestError::NoHost)?;
        let mut builder = http1::Builder::new();
        builder.max_buf_size(MAX_RESPONSE_HEAD);
        let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
        let _connection = AbortOnDropHandle::new(Task::contained("http-request").spawn(connection));
        let response = sender.send_request(request.map(Full::new)).await?;
        let (head, mut body) = response.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| RequestError::Truncated)?;
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
            if bytes.len() > max_body {
                return Err(RequestError::TooLong);
            }
            received.store(bytes.len(), Ordering::Relaxed);
        }
        Ok(Response::from_parts(head, bytes.into()))
    })
}

/// Moves the URL's authority into the header `Host` (RFC 9112 §3.2.1).
fn to_origin_form(request: &mut Request<Bytes>) -> Option<()> {
    let url = request.uri();
    let host = HeaderValue::from_str(url.authority()?.as_str()).ok()?;
    let path = url.path_and_query().map_or("/", |path| path.as_str());
    *request.uri_mut() = path.parse::<Uri>().ok()?;
    request.headers_mut().insert(HOST, host);
    Some(())
}
