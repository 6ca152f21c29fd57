//! The HTTP server for scrapes. Anyone who reaches its port can use it, so connections, their
//! lifetime, requests and the work for them are bounded.

use evergate_http::server::{RequestHead, Response, Server, response};
use evergate_sync::Mutex;
use hyper::{
    Method, StatusCode,
    body::Bytes,
    header::{ALLOW, CONTENT_TYPE, HeaderValue},
};
use prometheus_client::encoding::prometheus_text;
use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{net::TcpListener, task::block_in_place};

evergate_catalog::limits! {
    /// Connections to the metrics port. A new connection closes the oldest, so idle connections
    /// cannot block scrapes.
    const MAX_CONNECTIONS: usize = 32;

    /// Lifetime of a connection to the metrics port. A connection carries one request, and
    /// Prometheus gives up sooner.
    const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
}

/// Time for which a result answers further scrapes.
const FRESH: Duration = Duration::from_millis(500);

/// A result is also kept for this many times as long as it took, which bounds the share of a CPU
/// that scrapes can use.
const REST_FACTOR: u32 = 10;

/// The last result, and the function that makes the next.
struct Page<F> {
    render: F,
    last: Mutex<Option<(Instant, Bytes)>>,
}

impl<F: Fn() -> Result<String, fmt::Error>> Page<F> {
    fn text(&self) -> Result<Bytes, fmt::Error> {
        let mut last = self.last.lock();
        let began = Instant::now();
        if let Some((_, text)) = last.as_ref().filter(|(until, _)| began < *until) {
            return Ok(text.clone());
        }
        let text = Bytes::from((self.render)()?);
        let until = Instant::now() + FRESH.max(began.elapsed() * REST_FACTOR);
        *last = Some((until, text.clone()));
        Ok(text)
    }

    fn answer(&self, request: &RequestHead) -> Response {
        // A long scrape must not hold up the counting of events and the export of traces.
        let (status, text) = match (&request.method, request.uri.path()) {
            (&Method::GET | &Method::HEAD, "/metrics") => match block_in_place(|| self.text()) {
                Ok(text) => (StatusCode::OK, text),
                Err(fmt::Error) => (StatusCode::INTERNAL_SERVER_ERROR, Bytes::new()),
            },
            (_, "/metrics") => (StatusCode::METHOD_NOT_ALLOWED, Bytes::new()),
            _ => (StatusCode::NOT_FOUND, "see /metrics\n".into()),
        };
        let mut response = response(status, text);
        let headers = response.headers_mut();
        headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static(prometheus_text::CONTENT_TYPE),
        );
        headers.insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        response
    }
}

/// Answers `GET /metrics` with what `render` returns, forever.
pub(super) async fn run<F>(listener: TcpListener, render: F)
where
    F: Fn() -> Result<String, fmt::Error> + Send + Sync + 'static,
{
    let last = Mutex::default();
    let page = Page { render, last };
    let server = Server {
        name: "scrape",
        max_connections: MAX_CONNECTIONS,
        timeout: CONNECTION_TIMEOUT,
        accept_pause: None,
    };
    server
        .serve(listener, Arc::new(move |request| page.answer(request)))
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_http::server::MAX_REQUEST;
    use std::{
        net::SocketAddr,
        sync::atomic::{AtomicU32, Ordering},
    };
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpStream,
        time::timeout,
    };

    async fn server() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(run(listener, || Ok("up 1\n".to_owned())));
        address
    }

    async fn ask(server: SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(server).await.unwrap();
        // The server may hang up before it has read everything.
        let _ = stream.write_all(request.as_bytes()).await;
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await;
        String::from_utf8(answer).unwrap()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_a_scrape_gets_metrics() {
        let server = server().await;
        let answer = ask(server, "GET /metrics HTTP/1.1\r\n\r\n").await;
        assert!(answer.contains("version=0.0.4") && answer.ends_with("\r\n\r\nup 1\n"));
        for (request, status) in [
            ("GET / HTTP/1.1\r\n\r\n", "404"),
            ("POST /metrics HTTP/1.1\r\n\r\n", "405"),
            ("\x16\x03\x01 junk\r\n\r\n", "400"),
        ] {
            let answer = ask(server, request).await;
            assert!(
                answer.starts_with(&format!("HTTP/1.1 {status}")),
                "{answer}"
            );
        }
        let long = format!(
            "GET /metrics HTTP/1.1\r\nx: {}\r\n\r\n",
            "y".repeat(4 * MAX_REQUEST)
        );
        assert!(!ask(server, &long).await.contains("up 1"));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn idle_connections_make_way_for_a_scrape() {
        let server = server().await;
        let mut idle = Vec::new();
        for _ in 0..2 * MAX_CONNECTIONS {
            idle.push(TcpStream::connect(server).await.unwrap());
        }
        let answer = ask(server, "GET /metrics HTTP/1.1\r\n\r\n").await;
        assert!(answer.ends_with("up 1\n"));
        for closed in &mut idle[..=MAX_CONNECTIONS] {
            let end = timeout(CONNECTION_TIMEOUT / 2, closed.read(&mut [0]))
                .await
                .map(Result::ok);
            assert_eq!(end, Ok(Some(0)));
        }
    }

    #[test]
    fn scrapes_in_quick_succession_share_their_work() {
        let rendered = AtomicU32::new(0);
        let render = || Ok(rendered.fetch_add(1, Ordering::Relaxed).to_string());
        let last = Mutex::default();
        let page = Page { render, last };
        let began = Instant::now();
        for _ in 0..1000 {
            page.text().unwrap();
        }
        let periods = began.elapsed().as_millis() / FRESH.as_millis();
        assert!(u128::from(rendered.load(Ordering::Relaxed)) <= 1 + periods);
    }
}
