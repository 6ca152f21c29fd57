//! Health checks by HTTP/1, for load balancers that cannot call gRPC. The path is the name of the
//! service, and the status is 200, 503 or 404.

use super::HealthChecks;
use evergate_http::server::{Handler, StatusCode, response};
use std::sync::Arc;
use tokio::net::TcpStream;
use tonic_health::pb::health_check_response::ServingStatus;

/// Whether a connection begins with `GET`, `HEAD` or HAProxy's `OPTIONS`. HTTP/2 begins with `PRI`
/// (RFC 9113 §3.4).
pub(super) async fn is_http1(tcp: &TcpStream) -> bool {
    let mut first = [0];
    tcp.peek(&mut first).await.is_ok() && matches!(first, [b'G' | b'H' | b'O'])
}

pub(super) fn handler(checks: HealthChecks) -> Handler {
    Arc::new(move |request| {
        let name = request.uri.path().trim_start_matches('/');
        let status = match checks.status(name) {
            ServingStatus::Serving => StatusCode::OK,
            ServingStatus::NotServing | ServingStatus::Unknown => StatusCode::SERVICE_UNAVAILABLE,
            ServingStatus::ServiceUnknown => StatusCode::NOT_FOUND,
        };
        response(status, "".into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn the_status_of_a_path_is_that_of_its_service() {
        let any = "127.0.0.1:0".parse().unwrap();
        let address = HealthChecks::default().listen(any).await.unwrap();
        for (line, status) in [
            ("GET /live", 200),
            ("OPTIONS /gateway/east", 503),
            ("HEAD /alive", 404),
        ] {
            let mut tcp = TcpStream::connect(address).await.unwrap();
            let request = format!("{line} HTTP/1.1\r\nHost: member\r\n\r\n");
            tcp.write_all(request.as_bytes()).await.unwrap();
            let mut said = String::new();
            tcp.read_to_string(&mut said).await.unwrap();
            assert!(said.starts_with(&format!("HTTP/1.1 {status}")), "{said}");
        }
    }
}
