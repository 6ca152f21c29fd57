//! A server for ports that anybody can reach: health checks, metrics and ACME challenges.

pub use hyper::{StatusCode, http::request::Parts as RequestHead};

use bytes::Bytes;
use evergate_tasks::Task;
use futures::{FutureExt, future::BoxFuture};
use http_body_util::Full;
use hyper::{Request, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use std::{collections::VecDeque, future::ready, sync::Arc, time::Duration};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

evergate_catalog::limits! {
    /// Bytes of an HTTP request for a health check, metrics or an ACME challenge. No body is read.
    pub const MAX_REQUEST: usize = 16 << 10;
}

/// Pause after a failed `accept`, which usually means that no descriptor is left.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// A response with its whole body.
pub type Response = hyper::Response<Bytes>;

/// Computes the response to a request.
pub type Handler = Arc<dyn Fn(&RequestHead) -> Response + Send + Sync>;

/// A response without headers.
pub fn response(status: StatusCode, body: Bytes) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
}

/// The bounds of one port.
#[derive(Clone, Copy, Debug)]
pub struct Server {
    /// The name of the connections' tasks.
    pub name: &'static str,
    /// One connection more ends the oldest, so that idle connections keep nobody out.
    pub max_connections: usize,
    /// The time for a request and its response.
    pub timeout: Duration,
    /// A pause after each accepted connection, which caps the CPU time that a flood takes.
    pub accept_pause: Option<Duration>,
}

impl Server {
    /// Answers requests for ever. All connections end when the future is dropped.
    pub fn serve(self, listener: TcpListener, handler: Handler) -> BoxFuture<'static, ()> {
        self.accept(
            listener,
            Box::new(move |tcp| self.answer(tcp, Arc::clone(&handler))),
        )
    }

    /// Like [`Self::serve`], for a port that also speaks another protocol. `connection` serves one
    /// connection, without a timeout.
    pub fn accept(
        self,
        listener: TcpListener,
        connection: Box<dyn Fn(TcpStream) -> BoxFuture<'static, ()> + Send>,
    ) -> BoxFuture<'static, ()> {
        let mut open = VecDeque::<AbortOnDropHandle<()>>::new();
        Box::pin(async move {
            loop {
                let Ok((tcp, _)) = listener.accept().await else {
                    sleep(FAILURE_PAUSE).await;
                    continue;
                };
                open.retain(|task| !task.is_finished());
                if open.len() >= self.max_connections
                    && let Some(oldest) = open.pop_front()
                {
                    oldest.abort();
                    // The connection's descriptor is free only once the task is gone.
                    let _ = oldest.await;
                }
                let task = Task::contained(self.name).spawn(connection(tcp));
                open.push_back(AbortOnDropHandle::new(task));
                if let Some(pause) = self.accept_pause {
                    sleep(pause).await;
                }
            }
        })
    }

    /// Answers one request. Errors are not logged, because a client could then fill the log.
    pub fn answer(self, tcp: TcpStream, handler: Handler) -> BoxFuture<'static, ()> {
        let service = service_fn(move |request: Request<Incoming>| {
            let response = handler(&request.into_parts().0);
            ready(Ok::<_, !>(response.map(Full::new)))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .header_read_timeout(None)
            .max_buf_size(MAX_REQUEST)
            .serve_connection(TokioIo::new(tcp), service);
        timeout(self.timeout, connection).map(drop).boxed()
    }
}
