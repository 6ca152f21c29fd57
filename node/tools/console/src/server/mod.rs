//! The console as a service of the HTTPS server, with limits that suit a few operators.

#[cfg(test)]
mod tests;

use crate::{
    CertificateSource, ConsoleError, DemoAction, json,
    member::{Member, OnBehalf},
    pages,
};
use axum::{
    http::{Method, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use evergate_proto::admin::WatchConsoleCertificateRequest;
use evergate_web::server::{self, CertificateCall, Limits, Service};
use std::{net::TcpListener, path::PathBuf, time::Duration};
use tonic::Status;

evergate_catalog::limits! {
    /// Connections to a console. They fit into the usual limit of 1024 open files.
    const MAX_CONNECTIONS: usize = 900;

    /// Connections to a console from one address or IPv6 /64. Ten browsers that use HTTP/1.1 open
    /// 60.
    const MAX_SOURCE_CONNECTIONS: usize = 96;

    /// Connections to a console from one source while half of all connections are in use. A few
    /// sources cannot lock out the others.
    const MAX_CROWDED_CONNECTIONS: usize = 4;

    /// Requests to a console in progress from one source, streams included. This bounds their
    /// memory.
    const MAX_SOURCE_REQUESTS: usize = 256;

    /// Requests and new connections per second to a console from one source. An open page makes
    /// about one request per second.
    const REQUESTS_PER_SECOND: u32 = 100;

    /// Requests to a console that one source may make beyond its rate. A script can fetch many
    /// pages in a row.
    const REQUEST_BURST: u32 = 2000;

    /// Wrong tokens and sign-in codes that one source may send to a console in a row. After them it
    /// has one attempt per second, and open sessions are not affected.
    const FAILURE_BURST: u32 = 30;

    /// Sources whose rates a console remembers. With more of them, those without a connection are
    /// forgotten.
    const MAX_SOURCES: usize = 4096;

    /// Time for the body of a request to a console. The largest policy needs 2 Mbit/s.
    const BODY_TIME: Duration = Duration::from_secs(90);
}

const LIMITS: Limits = Limits {
    connections: MAX_CONNECTIONS,
    source_connections: MAX_SOURCE_CONNECTIONS,
    crowded_connections: MAX_CROWDED_CONNECTIONS,
    source_requests: MAX_SOURCE_REQUESTS,
    requests_per_second: REQUESTS_PER_SECOND,
    request_burst: REQUEST_BURST,
    failure_burst: FAILURE_BURST,
    sources: MAX_SOURCES,
    body_time: BODY_TIME,
};

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'";

/// The settings of a console.
pub struct Options {
    /// The members' sockets for the console. The first that accepts a connection is used.
    pub sockets: Vec<PathBuf>,
    /// `None` serves plain HTTP, which is allowed only on loopback.
    pub tls: Option<CertificateSource>,
    /// The action behind the demo's button.
    pub demo: Option<DemoAction>,
}

/// Serves the pages and the JSON API until the future is dropped, which ends all connections. The
/// first poll either fails or leaves the console ready for clients.
///
/// # Errors
/// If the listener or the certificate cannot be used. No member need run.
pub async fn serve(listener: TcpListener, options: Options) -> Result<(), ConsoleError> {
    let member = Member::new(options.sockets);
    let service = Service {
        // It would also hold for other services of the host, whose certificates may be self-signed.
        has_hsts: false,
        proxies: Vec::new(),
        name: "console",
        routes: pages::routes(member.clone(), options.demo).merge(json::routes(member.clone())),
        limits: LIMITS,
        content_security_policy: CONTENT_SECURITY_POLICY,
        is_attempt,
        too_many,
        watch_certificate,
    };
    server::serve(listener, options.tls, member, service).await
}

fn is_attempt(request: &Parts) -> bool {
    request.headers.contains_key(header::AUTHORIZATION)
        || (request.method == Method::POST && request.uri.path() == "/sign-in")
}

fn too_many(request: &Parts, text: String) -> Response {
    match request.uri.path().starts_with("/api/") {
        true => json::refuse(&request.headers, &Status::resource_exhausted(text)),
        false => (StatusCode::TOO_MANY_REQUESTS, text).into_response(),
    }
}

fn watch_certificate(member: Member) -> CertificateCall {
    let mut api = member.api(OnBehalf::default());
    Box::pin(async move {
        api.watch_console_certificate(WatchConsoleCertificateRequest {})
            .await
    })
}
