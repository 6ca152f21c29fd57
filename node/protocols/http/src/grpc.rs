//! The connections of gRPC. All servers and all clients have one type each, so that HTTP/2 is
//! compiled once and not for each kind of socket, service and crate.

use crate::client::Stream;
use futures::{FutureExt, TryFutureExt, future::BoxFuture, stream::BoxStream};
use hyper::{Request, Response, http::Extensions};
use hyper_util::rt::TokioIo;
use std::{
    any::Any,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;
use tonic::{
    body::Body,
    transport::{Channel, Endpoint, Error, Server, Uri, server::Connected},
};
use tower::{service_fn, util::BoxCloneService};

/// The calls of a server.
pub type Service = BoxCloneService<Request<Body>, Response<Body>, !>;

/// The connections that a server has accepted.
pub type Incoming = BoxStream<'static, io::Result<Connection>>;

/// Opens a client's connection, again after each loss.
pub type Dial = Box<dyn Fn() -> BoxFuture<'static, io::Result<Connection>> + Send>;

/// Serves until `incoming` ends, or until `stop` is cancelled and the calls have ended.
pub fn serve(
    server: Server,
    service: Service,
    incoming: Incoming,
    stop: Option<CancellationToken>,
) -> BoxFuture<'static, Result<(), Error>> {
    match stop {
        Some(stop) => server
            .serve_with_incoming_shutdown(service, incoming, stop.cancelled_owned())
            .boxed(),
        None => server.serve_with_incoming(service, incoming).boxed(),
    }
}

/// A channel that connects at its first call. The endpoint's URI only appears in requests.
#[inline(never)]
pub fn connect_lazily(endpoint: &Endpoint, dial: Dial) -> Channel {
    endpoint.connect_with_connector_lazy(connector(dial))
}

/// The same for a channel that connects at once, and fails if it cannot.
pub fn connect(endpoint: Endpoint, dial: Dial) -> BoxFuture<'static, Result<Channel, Error>> {
    let connector = connector(dial);
    async move { endpoint.connect_with_connector(connector).await }.boxed()
}

fn connector(
    dial: Dial,
) -> impl tower::Service<Uri, Response = TokioIo<Connection>, Error = io::Error, Future: Send> + Send
{
    service_fn(move |_| dial().map_ok(TokioIo::new))
}

/// A stream of any kind, with what is known of its other end.
pub struct Connection {
    stream: Box<dyn Stream>,
    peer: Arc<dyn Any + Send + Sync>,
}

impl Connection {
    /// A connection whose other end does not matter.
    pub fn new(stream: impl Stream + 'static) -> Self {
        Self::with_peer(Arc::new(()), stream)
    }

    /// A connection whose calls get this value from [`peer`].
    pub fn with_peer(peer: Arc<dyn Any + Send + Sync>, stream: impl Stream + 'static) -> Self {
        let stream = Box::new(stream);
        Self { stream, peer }
    }
}

/// The other end of a call's connection, if the server knows it as a `T`.
pub fn peer<T: Any>(call: &Extensions) -> Option<&T> {
    call.get::<Arc<dyn Any + Send + Sync>>()?.downcast_ref()
}

impl Connected for Connection {
    type ConnectInfo = Arc<dyn Any + Send + Sync>;

    fn connect_info(&self) -> Self::ConnectInfo {
        Arc::clone(&self.peer)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
