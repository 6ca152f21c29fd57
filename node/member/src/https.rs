//! HTTPS requests that are bounded in time and size. Each has its own connection, which takes the
//! routes that the policy gives. Redirects are not followed.

use crate::marked::connect_by_policy;
use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use evergate_tasks::Task;
use http_body_util::{BodyExt, Full};
use hyper::{
    Request, Response, Uri,
    client::conn::http1,
    header::{HOST, HeaderValue},
};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore, crypto::aws_lc_rs::default_provider};
use rustls_pki_types::{CertificateDer, ServerName};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

/// A client with its trust anchors and its bounds.
#[derive(Clone)]
pub struct HttpsClient {
    connector: TlsConnector,
    within: Duration,
    max_response: usize,
}

/// The host, without brackets, and the port of a URL.
///
/// # Errors
/// If the URL is not HTTPS, or has no host.
pub fn host_and_port(url: &Uri) -> anyhow::Result<(&str, u16)> {
    ensure!(url.scheme_str() == Some("https"), "the URL is not HTTPS");
    let host = url.host().context("the URL has no host")?;
    Ok((host.trim_matches(['[', ']']), url.port_u16().unwrap_or(443)))
}

impl HttpsClient {
    /// Creates a client that trusts these CAs in DER, or else those of the host, which it reads
    /// from disk. A request may take the time `within`, with its connection. The head and the body
    /// of a response may each have `max_response` bytes, which must be at least 8192.
    ///
    /// # Errors
    /// If no CA is usable.
    pub fn new(
        authorities: &[Vec<u8>],
        within: Duration,
        max_response: usize,
    ) -> anyhow::Result<Self> {
        let anchors = match authorities {
            [] => rustls_native_certs::load_native_certs().certs,
            named => named.iter().cloned().map(CertificateDer::from).collect(),
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(anchors);
        ensure!(
            !roots.is_empty(),
            "no CA is trusted for TLS: install ca-certificates on each member, or set cacert"
        );
        let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self {
            connector: TlsConnector::from(Arc::new(config)),
            within,
            max_response,
        })
    }

    /// Sends a request to its absolute URL, and returns the response, whatever its status.
    ///
    /// # Errors
    /// If the URL is not HTTPS, the connection or TLS fails, or a bound is exceeded.
    pub async fn send(&self, request: Request<Bytes>) -> anyhow::Result<Response<Bytes>> {
        let answered = timeout(self.within, self.exchange(request.map(Full::new))).await;
        answered.unwrap_or_else(|_| Err(anyhow!("no answer within {:?}", self.within)))
    }

    async fn exchange(&self, mut request: Request<Full<Bytes>>) -> anyhow::Result<Response<Bytes>> {
        let url = request.uri().clone();
        let (host, port) = host_and_port(&url)?;
        let authority = url.authority().context("the URL has no host")?;
        let header = HeaderValue::from_str(authority.as_str())?;
        request.headers_mut().insert(HOST, header);
        let path = url.path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = path.parse::<Uri>()?;

        let name = ServerName::try_from(host.to_owned())?;
        let tcp = connect_by_policy((host, port)).await?;
        let tls = self.connector.connect(name, tcp).await?;
        let mut builder = http1::Builder::new();
        builder.max_buf_size(self.max_response);
        let (mut sender, connection) = builder.handshake(TokioIo::new(tls)).await?;
        let _connection =
            AbortOnDropHandle::new(Task::contained("https-request").spawn(connection));
        let (parts, mut body) = sender.send_request(request).await?.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
            ensure!(bytes.len() <= self.max_response, "the response is too long");
        }
        Ok(Response::from_parts(parts, Bytes::from(bytes)))
    }
}
