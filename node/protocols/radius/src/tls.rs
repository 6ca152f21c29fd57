//! RADIUS over TLS (RFC 6614), also called RadSec: connections, and the packets in them.

use crate::packet::{HEADER, MAX_PACKET};
use evergate_model::Secret;
use rustls::{
    RootCertStore,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName},
};
use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    net::{TcpSocket, TcpStream},
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The shared secret within TLS (RFC 6614 §2.3).
pub const TLS_SECRET: &[u8] = b"radsec";

/// The credentials with which a client and its servers authenticate each other.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    /// The certificates of the servers' authorities, in DER.
    pub authorities: Vec<Vec<u8>>,
    /// Our certificate and its intermediates, in DER.
    pub chain: Vec<Vec<u8>>,
    /// The certificate's private key: PKCS #8 in DER.
    pub key: Secret,
    /// The name that the servers' certificates have. Without one, each must name the server as it
    /// is configured.
    pub server_name: Option<String>,
}

impl TlsConfig {
    fn connector(&self) -> Result<TlsConnector, rustls::Error> {
        let mut roots = RootCertStore::empty();
        for authority in &self.authorities {
            roots.add(CertificateDer::from(&authority[..]))?;
        }
        let chain = self.chain.iter().cloned().map(CertificateDer::from);
        let key = PrivatePkcs8KeyDer::from(self.key.expose().to_vec());
        let provider = Arc::new(aws_lc_rs::default_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain.collect(), key.into())?;
        Ok(TlsConnector::from(Arc::new(config)))
    }

    /// Connects from an address to the server that is configured as `host`.
    pub(crate) async fn connect(
        &self,
        host: &str,
        source: IpAddr,
        to: SocketAddr,
    ) -> io::Result<TlsStream<TcpStream>> {
        let connector = self.connector().map_err(io::Error::other)?;
        let name = self.server_name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let socket = match to {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        socket.set_nodelay(true)?;
        socket.bind(SocketAddr::new(source, 0))?;
        connector.connect(name, socket.connect(to).await?).await
    }
}

/// Reads one packet. An impossible length ends the connection, since the next packet cannot be
/// found then (RFC 6613 §2.6.4).
pub(crate) async fn read_packet(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; HEADER];
    stream.read_exact(&mut packet).await?;
    let length = usize::from(u16::from_be_bytes([packet[2], packet[3]]));
    if !(HEADER..=MAX_PACKET).contains(&length) {
        return Err(io::Error::other("a packet has an impossible length"));
    }
    packet.resize(length, 0);
    stream.read_exact(&mut packet[HEADER..]).await?;
    Ok(packet)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_is_split_by_the_lengths_of_its_packets() {
        let packet =
            |length: u8| [vec![2, 7, 0, length], vec![0; usize::from(length) - 4]].concat();
        let bytes = [packet(20), packet(26), vec![2, 7, 0, 19], vec![0; 30]].concat();
        let mut stream = &bytes[..];
        assert_eq!(read_packet(&mut stream).await.unwrap(), packet(20));
        assert_eq!(read_packet(&mut stream).await.unwrap(), packet(26));
        assert!(read_packet(&mut stream).await.is_err());
        assert!(read_packet(&mut &packet(26)[..25]).await.is_err());
    }
}
