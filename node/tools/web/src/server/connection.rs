//! One connection: the TLS handshake, HTTP/1.1 or HTTP/2, and the time that each may take.

use super::{
    Service, proxy, request,
    sources::{ConnectionSlot, Sources},
};
use axum::Router;
use evergate_http::client::Stream;
use futures::FutureExt;
use hyper::{Request, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use socket2::{SockRef, TcpKeepalive};
use std::{io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};
use tokio::{net::TcpStream, sync::watch, time::timeout};
use tokio_rustls::TlsAcceptor;

evergate_catalog::limits! {
    /// Time for a TLS handshake with a web server. Anybody can connect.
    const HANDSHAKE_TIME: Duration = Duration::from_secs(10);

    /// Time for the headers of the next request to a web server in HTTP/1.1. Slow clients cannot
    /// keep connections.
    const HEADER_TIME: Duration = Duration::from_secs(30);

    /// Time for which a web server keeps a connection without a request in progress, or to a host
    /// that does not answer. A stream is a request in progress.
    const IDLE_TIME: Duration = Duration::from_secs(60);

    /// Size of the headers of a request to a web server, in bytes. Browsers also send the cookies
    /// of other services on the same host.
    const MAX_HEADERS: u16 = 32 << 10;

    /// Requests in progress on one HTTP/2 connection to a web server. Further ones wait in the
    /// client.
    const MAX_STREAMS: u32 = 100;
}

/// The first byte that a TLS client sends (RFC 8446 §5.1).
const TLS_HANDSHAKE: u8 = 22;

/// What all connections share.
pub(super) struct Server {
    pub(super) tls: Option<TlsAcceptor>,
    pub(super) service: Service,
}

impl Server {
    /// Whether a connection comes from a load balancer.
    pub(super) fn is_proxy(&self, from: SocketAddr) -> bool {
        let mut proxies = self.service.proxies.iter();
        proxies.any(|net| net.contains(&from.ip().to_canonical()))
    }

    /// Serves a load balancer's connection, within the limits of the client that it names.
    pub(super) async fn serve_proxied(
        self: Arc<Self>,
        mut stream: TcpStream,
        proxy: SocketAddr,
        sources: Arc<Sources>,
    ) {
        match timeout(HANDSHAKE_TIME, proxy::client(&mut stream)).await {
            Ok(Ok(client)) => {
                if let Some(slot) = sources.connect(client.unwrap_or(proxy)) {
                    self.serve(stream, slot).await;
                }
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::Other => {
                sources.report(proxy, &error.to_string());
            }
            // A health check may connect and send nothing.
            _ => {}
        }
    }

    /// Serves a connection until it ends.
    pub(super) async fn serve(self: Arc<Self>, stream: TcpStream, slot: Arc<ConnectionSlot>) {
        let client = slot.client;
        if let Err(error) = self.try_serve(stream, slot).await {
            tracing::debug!(%client, %error, "a connection has failed");
        }
    }

    async fn try_serve(
        self: Arc<Self>,
        stream: TcpStream,
        slot: Arc<ConnectionSlot>,
    ) -> io::Result<()> {
        set_options(&stream)?;
        let Some(tls) = &self.tls else {
            return http(Box::new(stream), self.service.routes.clone(), &self, slot).await;
        };
        let mut first = [0];
        timeout(HANDSHAKE_TIME, stream.peek(&mut first)).await??;
        if first != [TLS_HANDSHAKE] {
            return http(
                Box::new(stream),
                Router::new().fallback(request::to_https),
                &self,
                slot,
            )
            .await;
        }
        let stream = timeout(HANDSHAKE_TIME, tls.accept(stream)).await??;
        http(Box::new(stream), self.service.routes.clone(), &self, slot).await
    }
}

/// Makes the kernel end a connection whose client has vanished, even if its stream is silent.
fn set_options(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(IDLE_TIME))?;
    socket.set_tcp_user_timeout(Some(IDLE_TIME))?;
    stream.set_nodelay(true)
}

async fn http(
    stream: Box<dyn Stream>,
    routes: Router,
    server: &Arc<Server>,
    slot: Arc<ConnectionSlot>,
) -> io::Result<()> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIME)
        .max_buf_size(MAX_HEADERS.into());
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEADERS.into());
    let (activity, in_progress) = watch::channel(0);
    let server = Arc::clone(server);
    let service = service_fn(move |request: Request<Incoming>| {
        let busy = Busy::new(activity.clone());
        let server = Arc::clone(&server);
        let slot = Arc::clone(&slot);
        let response = request::answer(request, routes.clone(), server, slot, busy);
        response.map(Ok::<_, !>).boxed()
    });
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        ended = connection.as_mut() => return ended.map_err(io::Error::other),
        () = idle(in_progress) => {}
    }
    // A request may be on its way.
    connection.as_mut().graceful_shutdown();
    let ended = timeout(HEADER_TIME, connection).await?;
    ended.map_err(io::Error::other)
}

/// Ends when no request has been in progress for [`IDLE_TIME`].
async fn idle(mut in_progress: watch::Receiver<usize>) {
    loop {
        let is_idle = *in_progress.borrow_and_update() == 0;
        match timeout(IDLE_TIME, in_progress.changed()).await {
            Ok(Err(_)) => return,
            Err(_) if is_idle => return,
            _ => {}
        }
    }
}

/// Keeps a connection from being idle.
pub(super) struct Busy(watch::Sender<usize>);

impl Busy {
    fn new(activity: watch::Sender<usize>) -> Self {
        activity.send_modify(|count| *count += 1);
        Self(activity)
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}
