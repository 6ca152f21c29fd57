//! The portal as a service of the HTTPS server: its paths, and limits that suit the internet.

use crate::{devices, failure::Failure, home, invitation, page, profile, provider, sign_in};
use axum::{
    Router,
    http::{Method, request::Parts},
    response::IntoResponse,
    routing::{get, post},
};
use evergate_proto::portal::{WatchCertificateRequest, portal_client::PortalClient};
use evergate_web::{
    member::{Member, OnBehalf},
    server::{self, CertificateCall, CertificateSource, Limits, ServerError, Service},
};
use std::{net::TcpListener, path::PathBuf, time::Duration};

evergate_catalog::limits! {
    /// Connections to a portal. A browser keeps one for a minute. There are fewer if the process
    /// may not open as many files.
    const MAX_CONNECTIONS: usize = 8000;

    /// Connections to a portal from one address or IPv6 /64. A whole office may be behind one NAT.
    const MAX_SOURCE_CONNECTIONS: usize = 1000;

    /// Connections to a portal from one source while half of all connections are in use. A few
    /// sources cannot lock out the others.
    const MAX_CROWDED_CONNECTIONS: usize = 16;

    /// Requests to a portal in progress from one source. A provider sends its logouts in parallel.
    const MAX_SOURCE_REQUESTS: usize = 1000;

    /// Requests and new connections per second to a portal from one source. A sign-in takes about
    /// eight.
    const REQUESTS_PER_SECOND: u32 = 200;

    /// Requests to a portal that one source may make beyond its rate. A provider can log out 10,000
    /// people in a row, each on a connection of its own.
    const REQUEST_BURST: u32 = 20_000;

    /// Wrong passwords and one-time codes that one source may send to a portal in a row. After them
    /// it has one attempt per second; sessions and sign-ins at a provider are not affected.
    const FAILURE_BURST: u32 = 200;

    /// Sources whose rates a portal remembers. With more of them, those without a connection are
    /// forgotten.
    const MAX_SOURCES: usize = 65_536;

    /// Time for the body of a request to a portal. All forms are small.
    const BODY_TIME: Duration = Duration::from_secs(15);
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

/// Browsers apply `form-action` to redirects too, so a sign-in at a provider begins with a link.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; img-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Serves the portal for the member at `socket` until the future is dropped. The first poll either
/// fails or leaves the portal ready for clients. Connections from `proxies` use the PROXY protocol.
///
/// # Errors
/// If the listener or the certificate cannot be used. No member need run.
pub async fn serve(
    listener: TcpListener,
    socket: PathBuf,
    tls: CertificateSource,
    proxies: Vec<ipnet::IpNet>,
) -> Result<(), ServerError> {
    let member = Member::new(vec![socket]);
    let service = Service {
        name: "portal",
        routes: routes(member.clone()),
        limits: LIMITS,
        content_security_policy: CONTENT_SECURITY_POLICY,
        has_hsts: true,
        proxies,
        is_attempt,
        too_many: |_, text| Failure::too_many(&text).into_response(),
        watch_certificate,
    };
    server::serve(listener, Some(tls), member, service).await
}

pub(crate) fn routes(member: Member) -> Router {
    Router::new()
        .route("/", get(home::page))
        .route("/assets/{name}", get(page::asset))
        .route("/sign-in", get(sign_in::form).post(sign_in::submit))
        .route("/sign-out", post(sign_in::sign_out))
        .route("/oidc/start", get(provider::start))
        .route("/oidc/callback", get(provider::callback))
        .route("/oidc/logout", post(provider::logout))
        .route(
            "/invitation",
            get(invitation::form).post(invitation::accept),
        )
        .route("/devices", post(devices::add))
        .route("/devices/link", post(devices::link))
        .route("/devices/remove", post(devices::remove))
        .route("/devices/instructions", post(profile::instructions))
        .route("/devices/profile", post(profile::download))
        .route("/device", get(devices::offer).post(devices::use_link))
        .fallback(async || Failure::not_found())
        .method_not_allowed_fallback(async || Failure::wrong_method())
        .with_state(member)
}

fn is_attempt(request: &Parts) -> bool {
    request.method == Method::POST && matches!(request.uri.path(), "/sign-in" | "/invitation")
}

fn watch_certificate(member: Member) -> CertificateCall {
    let mut api = PortalClient::new(member.channel(OnBehalf::default()));
    Box::pin(async move { api.watch_certificate(WatchCertificateRequest {}).await })
}
