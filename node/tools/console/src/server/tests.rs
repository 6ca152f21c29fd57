//! A console on loopback whose member does not run.

use super::{CertificateSource, ConsoleError, FAILURE_BURST, Options, serve};
use std::net::{SocketAddr, TcpListener};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

fn options(tls: Option<CertificateSource>) -> Options {
    Options {
        sockets: Vec::new(),
        tls,
        demo: None,
    }
}

fn start(tls: Option<CertificateSource>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(listener, options(tls)));
    address
}

/// Sends a request, and asserts the status and a part of the response.
async fn check(address: SocketAddr, [line, header, body]: [&str; 3], status: u16, part: &str) {
    let request = format!(
        "{line} HTTP/1.1\r\nhost: console.test:8443\r\nconnection: close\r\n{header}\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(
        response.starts_with(&format!("HTTP/1.1 {status} ")),
        "{line}: {response}"
    );
    for part in [
        part,
        "policy: default-src 'none'; script-src",
        "cache-control: no-store",
    ] {
        assert!(response.contains(part), "{line}: {response}");
    }
}

const TOKEN: &str = "authorization: Bearer x\r\n";

#[tokio::test]
async fn bad_calls_are_refused_without_the_member() {
    let address = start(None);
    let cookie = "cookie: __Host-evergate-session=x\r\nx-request-id: mine\r\n";
    for (request, status, part) in [
        (
            ["GET /api/v1/GetStatus", cookie, ""],
            401,
            r#""request_id":"mine""#,
        ),
        (["POST /api/v1/SignIn", TOKEN, ""], 404, "NOT_FOUND"),
        (
            ["GET /api/v1/WatchConsoleCertificate", TOKEN, ""],
            404,
            "NOT_FOUND",
        ),
        (["GET /api/v1/Terminate", TOKEN, ""], 405, "allow: POST"),
        (
            ["POST /api/v1/ListSas", TOKEN, "{\n\"x\": 1}"],
            400,
            "line 2",
        ),
        (["POST /api/v1/ListSas", TOKEN, "{} {}"], 400, "trailing"),
        (["POST /api/v1/Terminate?x=1", TOKEN, ""], 400, "query"),
        (
            ["GET /api/v1/ListSas?x=1", TOKEN, ""],
            400,
            r#""field":"x""#,
        ),
        (["POST /api/v1/GetStatus", TOKEN, ""], 503, "UNAVAILABLE"),
        (["GET /api/openapi.json", "", ""], 200, "/api/v1/ListSas"),
    ] {
        check(address, request, status, part).await;
    }
}

#[tokio::test]
async fn wrong_credentials_delay_only_further_attempts() {
    let address = start(None);
    let attempt = "GET /api/v1/GetStatus HTTP/1.0\r\nauthorization: Basic x\r\n\r\n";
    for count in 0.. {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(attempt.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        if response.contains("retry-after: ") {
            assert!(response.contains(" 429 ") && count >= FAILURE_BURST);
            break;
        }
        assert!(count < 10 * FAILURE_BURST, "{response}");
    }
    check(address, ["GET /api/openapi.json", "", ""], 200, "").await;
}

#[tokio::test]
async fn plain_http_is_sent_to_https() {
    let state = tempfile::tempdir().unwrap();
    let address = start(Some(CertificateSource::SelfSigned(state.path().into())));
    let location = "location: https://console.test:8443/tunnels?a=b";
    check(address, ["GET /tunnels?a=b", "", ""], 307, location).await;
    check(address, ["GET /api/v1/GetStatus", TOKEN, ""], 400, "HTTPS").await;
}

#[tokio::test]
async fn plain_http_is_only_for_loopback() {
    let ended = serve(TcpListener::bind("0.0.0.0:0").unwrap(), options(None)).await;
    assert!(matches!(ended, Err(ConsoleError::NotLoopback(_))));
}
