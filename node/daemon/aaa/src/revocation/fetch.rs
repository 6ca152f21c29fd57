//! One request for a CRL or an OCSP response, bounded in time and size.

use super::reach::Reach;
use crate::Connections;
use bytes::Bytes;
use evergate_gateway::log::ReplicatedLog;
use evergate_handle::https::{self, host_anchors};
use evergate_host::own_addresses;
use evergate_http::client::{self, RequestError, Stream};
use evergate_ike::{certificate::Certificate, policy::Policy};
use evergate_tasks::Task;
use hyper::{Method, Request, StatusCode, header};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{net::TcpStream, time::timeout};
use url::Url;

evergate_catalog::limits! {
    /// Timeout of an HTTP request for a CRL or an OCSP response. The peer whose certificate is
    /// being checked is waiting.
    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Bytes that the download of a long CRL must receive every 5 s. A peer is waiting; the total
    /// length is limited by `crl_bytes` of `[limits]`.
    const MIN_PROGRESS: usize = 1_048_576;

    /// Redirects that are followed for a CRL or an OCSP response. A peer is waiting.
    const MAX_REDIRECTS: usize = 4;
}

/// The reason a fetch failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("not an HTTP or HTTPS URI")]
    Uri,
    #[error("no answer within {TIMEOUT:?}")]
    Timeout,
    #[error("cannot connect: {0}")]
    Connect(#[from] io::Error),
    #[error("{0}")]
    Http(#[from] RequestError),
    #[error("the server answers {0}")]
    Status(u16),
    #[error("TLS fails: {0}")]
    Tls(String),
    #[error("the server redirects more than {MAX_REDIRECTS} times")]
    Redirects,
    #[error(
        "the server redirects to {0}, which is further inside our networks than the server; if that is intended, name the destination in crl_uris or ocsp_uris of an authority"
    )]
    Inwards(String),
    #[error("after a redirect: {0}")]
    Redirected(Box<Self>),
}

impl FetchError {
    /// The cause without the names and addresses that the server has chosen. Anybody on the path
    /// can answer for it, and must not get to write into an alert.
    pub(super) fn summary(&self) -> String {
        let cause = match self {
            Self::Inwards(_) => "the server redirects further inside our networks",
            Self::Redirected(error) => return format!("after a redirect: {}", error.summary()),
            Self::Tls(_) => "TLS fails",
            Self::Connect(error) if error.raw_os_error().is_none() => "cannot connect",
            Self::Connect(_)
            | Self::Uri
            | Self::Timeout
            | Self::Http(_)
            | Self::Status(_)
            | Self::Redirects => return self.to_string(),
        };
        format!("{cause}; the member's log has the details")
    }
}

/// Content type and body of a POST.
type PostBody = (&'static str, Bytes);

/// Makes the requests.
#[derive(Clone)]
pub(super) struct Fetcher {
    connections: Arc<dyn Connections>,
    /// Has the policy, whose CAs may have certified their own servers.
    log: ReplicatedLog,
}

impl Fetcher {
    pub(super) fn new(connections: Arc<dyn Connections>, log: ReplicatedLog) -> Self {
        Self { connections, log }
    }

    /// The policy in force.
    pub(super) fn policy(&self) -> Arc<Policy> {
        self.log.read(|state| Arc::clone(state.policy()))
    }

    /// Whether the policy has this URI of a CRL. Otherwise a CA has named it.
    pub(super) fn is_configured(&self, uri: &str) -> bool {
        let policy = self.policy();
        let mut uris = policy.all_authorities().flat_map(|ca| &ca.crl_uris);
        uris.any(|own| own == uri)
    }

    /// Whether a chain with these issuers has a CA whose `crl_uris` have this URI, or no CA's do.
    pub(super) fn belongs_to(&self, uri: &str, issuer_keys: &[Vec<u8>]) -> bool {
        let policy = self.policy();
        let owners = policy.all_authorities();
        let mut owners = owners.filter(|ca| ca.crl_uris.iter().any(|own| own == uri));
        let is_issuer = |der| Certificate::parse(der).is_ok_and(|c| issuer_keys.contains(&c.spki));
        !self.is_configured(uri) || owners.any(|ca| is_issuer(&ca.certificate))
    }

    /// Sends a GET and returns the response body, up to `limit` bytes.
    pub(super) async fn get(&self, uri: &str, limit: usize) -> Result<Vec<u8>, FetchError> {
        self.bounded(uri, None, limit).await
    }

    /// Sends a POST with this content type and returns the response body, up to `limit` bytes.
    pub(super) async fn post(
        &self,
        uri: &str,
        kind: &'static str,
        body: Vec<u8>,
        limit: usize,
    ) -> Result<Vec<u8>, FetchError> {
        self.bounded(uri, Some((kind, body.into())), limit).await
    }

    async fn bounded(
        &self,
        uri: &str,
        content: Option<PostBody>,
        limit: usize,
    ) -> Result<Vec<u8>, FetchError> {
        let received = AtomicUsize::new(0);
        let exchange = self.redirected(uri, content, limit, &received);
        tokio::pin!(exchange);
        let mut due = MIN_PROGRESS;
        loop {
            match timeout(TIMEOUT, &mut exchange).await {
                Ok(answer) => return answer,
                Err(_) if received.load(Ordering::Relaxed) < due => {
                    return Err(FetchError::Timeout);
                }
                Err(_) => due = received.load(Ordering::Relaxed) + MIN_PROGRESS,
            }
        }
    }

    /// A POST stays one after any redirect, since a responder has no use for an empty GET.
    async fn redirected(
        &self,
        uri: &str,
        content: Option<PostBody>,
        limit: usize,
        received: &AtomicUsize,
    ) -> Result<Vec<u8>, FetchError> {
        let mut url = Url::parse(uri).map_err(|_| FetchError::Uri)?;
        let mut least = Reach::Local;
        for redirects in 0..=MAX_REDIRECTS {
            let (stream, reach) = match self.connect(&url, least).await {
                Err(error) if redirects > 0 && !matches!(error, FetchError::Inwards(_)) => {
                    return Err(FetchError::Redirected(Box::new(error)));
                }
                connected => connected?,
            };
            least = reach;
            let request = request(&url, content.clone())?;
            let response = client::send(stream, request, limit, received).await?;
            let status = response.status();
            if status == StatusCode::OK {
                return Ok(response.into_body().into());
            }
            let location = response.headers().get(header::LOCATION);
            let location = location.filter(|_| status.is_redirection());
            let location = location.ok_or(FetchError::Status(status.as_u16()))?;
            let next = url.join(&String::from_utf8_lossy(location.as_bytes()));
            url = next.map_err(|_| FetchError::Uri)?;
        }
        Err(FetchError::Redirects)
    }

    /// Connects to a server whose reach is at least `least`. Its addresses are judged first, since
    /// even a failed connection tells which ports are open.
    pub(super) async fn connect(
        &self,
        url: &Url,
        least: Reach,
    ) -> Result<(Box<dyn Stream>, Reach), FetchError> {
        let has_tls = match url.scheme() {
            "http" => false,
            "https" => true,
            _ => return Err(FetchError::Uri),
        };
        let host = url.host_str().ok_or(FetchError::Uri)?;
        let host = host.trim_matches(['[', ']']);
        let port = url.port_or_known_default().ok_or(FetchError::Uri)?;
        let target = url.to_string();
        let check = Box::new(move |address| {
            if Reach::of(address, &own_addresses()?) < least {
                return Err(io::Error::other(FetchError::Inwards(target.clone())));
            }
            Ok(())
        });
        let tcp = self.connections.connect(host.to_owned(), port, check).await;
        let tcp = tcp.map_err(|error| error.downcast().unwrap_or_else(FetchError::Connect))?;
        let reach = Reach::of(tcp.peer_addr()?.ip(), &own_addresses()?);
        let stream = if has_tls {
            self.secured(host, tcp).await.map_err(FetchError::Tls)?
        } else {
            Box::new(tcp)
        };
        Ok((stream, reach))
    }

    /// Starts TLS with a server that a CA of the host or of the policy has certified.
    async fn secured(&self, host: &str, tcp: TcpStream) -> Result<Box<dyn Stream>, String> {
        let of_host = Task::contained("host-anchors").spawn_blocking(host_anchors);
        let mut anchors = of_host.await.unwrap_or_default();
        let policy = self.policy();
        anchors.extend(policy.all_authorities().map(|ca| ca.certificate.clone()));
        let connector = https::Connector::trusting(anchors).map_err(|e| e.to_string())?;
        let tls = connector.connect(host, tcp).await;
        tls.map_err(|e| e.to_string())
    }
}

fn request(url: &Url, content: Option<PostBody>) -> Result<Request<Bytes>, FetchError> {
    let request = Request::builder().uri(url.as_str());
    let request = match content {
        Some((kind, body)) => request
            .method(Method::POST)
            .header(header::CONTENT_TYPE, kind)
            .body(body),
        None => request.body(Bytes::new()),
    };
    request.map_err(|_| FetchError::Uri)
}
