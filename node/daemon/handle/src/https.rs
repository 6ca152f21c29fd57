//! HTTPS requests that are bounded in time and size. Each has its own connection, which takes the
//! routes that the policy gives. Redirects are not followed.

use crate::connect_by_policy;
use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use evergate_http::client::{self, Stream};
use hyper::{Request, Response, Uri};
use rustls::{ClientConfig, RootCertStore, crypto::aws_lc_rs::default_provider};
use rustls_pki_types::{CertificateDer, ServerName};
use std::{
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::TlsConnector;

/// The CAs that the host trusts, in DER. This reads them from disk.
pub fn host_anchors() -> Vec<Vec<u8>> {
    let found = rustls_native_certs::load_native_certs().certs;
    found.iter().map(|der| der.to_vec()).collect()
}

/// Starts TLS on connections to servers.
#[derive(Clone)]
pub struct Connector(TlsConnector);

impl Connector {
    /// Creates a connector that trusts these CAs in DER.
    ///
    /// # Errors
    /// If no CA is usable.
    pub fn trusting(anchors: Vec<Vec<u8>>) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(anchors.into_iter().map(CertificateDer::from));
        ensure!(
            !roots.is_empty(),
            "no CA is trusted for TLS: install ca-certificates on each member, or set cacert"
        );
        let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Makes the handshake with a host.
    ///
    /// # Errors
    /// If it fails, as when the server's certificate is not trusted.
    pub async fn connect(&self, host: &str, tcp: TcpStream) -> anyhow::Result<Box<dyn Stream>> {
        let name = ServerName::try_from(host.to_owned())?;
        Ok(Box::new(self.0.connect(name, tcp).await?))
    }
}

/// A client with its trust anchors and its bounds.
#[derive(Clone)]
pub struct HttpsClient {
    connector: Connector,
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
    /// from disk. A request may take the time `within`, with its connection. The body of a response
    /// may have `max_response` bytes.
    ///
    /// # Errors
    /// If no CA is usable.
    pub fn new(
        authorities: &[Vec<u8>],
        within: Duration,
        max_response: usize,
    ) -> anyhow::Result<Self> {
        let anchors = match authorities {
            [] => host_anchors(),
            named => named.to_vec(),
        };
        Ok(Self {
            connector: Connector::trusting(anchors)?,
            within,
            max_response,
        })
    }

    /// Sends a request to its absolute URL, and returns the response, whatever its status.
    ///
    /// # Errors
    /// If the URL is not HTTPS, the connection or TLS fails, or a bound is exceeded.
    pub async fn send(&self, request: Request<Bytes>) -> anyhow::Result<Response<Bytes>> {
        let answered = timeout(self.within, self.exchange(request)).await;
        answered.unwrap_or_else(|_| Err(anyhow!("no answer within {:?}", self.within)))
    }

    async fn exchange(&self, request: Request<Bytes>) -> anyhow::Result<Response<Bytes>> {
        let (host, port) = host_and_port(request.uri())?;
        let tcp = connect_by_policy((host, port)).await?;
        let tls = self.connector.connect(host, tcp).await?;
        let received = AtomicUsize::new(0);
        Ok(client::send(tls, request, self.max_response, &received).await?)
    }
}
