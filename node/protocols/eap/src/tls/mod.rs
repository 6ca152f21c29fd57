//! EAP-TLS (RFC 5216, RFC 9190): a TLS handshake in fragments, and the keys that come of it.
//!
//! rustls does the handshake, with randomness of its own. rustls checks that the other end holds
//! the key of its certificate. The caller decides whether that certificate is trusted, and receives
//! it as [`TlsEvidence`].

mod fragments;
mod verifier;

pub(crate) use fragments::{START, is_acknowledgement};
pub use verifier::TlsEvidence;

use crate::{EapError, EapType, MSK_LEN};
use evergate_model::Secret;
use fragments::{ACKNOWLEDGEMENT, Incoming, Outgoing};
use rustls::{
    ClientConfig, ClientConnection, Connection, ProtocolVersion, ServerConfig, ServerConnection,
    client::Resumption,
    crypto::aws_lc_rs::{
        default_provider,
        kx_group::{SECP256R1, SECP384R1, X25519},
        sign::any_supported_type,
    },
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName},
    server::NoServerSessionStorage,
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{
    fmt,
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};
use verifier::EvidenceVerifier;
use zeroize::Zeroizing;

/// The application data by which a TLS 1.3 server signals that it has finished (RFC 9190 §2.5).
const COMMITMENT: [u8; 1] = [0];

/// Our end of the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TlsRole {
    /// The server, which names these CAs to the peer, by their subjects in DER.
    Server(Vec<Vec<u8>>),
    /// The peer.
    Peer,
}

/// Settings for creating a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// Our end.
    pub role: TlsRole,
    /// Our certificate and its intermediates, in DER.
    pub chain: Vec<Vec<u8>>,
    /// The certificate's private key, PKCS #8 in DER.
    pub key: Secret,
}

/// A session's reaction to one packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsTurn {
    /// The type data to send.
    pub data: Vec<u8>,
    /// The other end's certificates, once in a session, and no later than the MSK. The caller must
    /// accept them before it sends `data`.
    pub evidence: Option<TlsEvidence>,
    /// The MSK, if `data` is the last that this end sends.
    pub msk: Option<Secret>,
}

/// One end of a TLS handshake.
pub struct TlsSession {
    connection: Connection,
    verifier: Arc<EvidenceVerifier>,
    incoming: Incoming,
    outgoing: Outgoing,
    /// Whether the handshake has ended, with TLS 1.3 by the commitment.
    is_finished: bool,
}

impl fmt::Debug for TlsSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsSession").finish_non_exhaustive()
    }
}

fn failed(error: impl fmt::Display) -> EapError {
    EapError::Tls(error.to_string())
}

impl TlsSession {
    /// Creates a session for TLS 1.2 or 1.3, without resumption.
    ///
    /// # Errors
    /// If the private key cannot be used.
    pub fn new(settings: &TlsSettings) -> Result<Self, EapError> {
        Self::with_versions(settings, rustls::ALL_VERSIONS)
    }

    pub(crate) fn with_versions(
        settings: &TlsSettings,
        versions: &[&'static rustls::SupportedProtocolVersion],
    ) -> Result<Self, EapError> {
        let mut provider = default_provider();
        // The IKE SA keeps the secrets, and TLS only authenticates. rustls chooses ML-KEM whenever
        // it can, which would only add round trips, and bytes that each member must write.
        provider.kx_groups = vec![X25519, SECP256R1, SECP384R1];
        let provider = Arc::new(provider);
        let key = PrivatePkcs8KeyDer::from(settings.key.expose());
        let key = any_supported_type(&key.into()).map_err(failed)?;
        let chain = settings.chain.iter().cloned().map(CertificateDer::from);
        let own = Arc::new(SingleCertAndKey::from(CertifiedKey::new(
            chain.collect(),
            key,
        )));
        let verifier = Arc::new(EvidenceVerifier::new(&provider, &settings.role));
        let connection = match settings.role {
            TlsRole::Server(_) => {
                let mut config = ServerConfig::builder_with_provider(provider)
                    .with_protocol_versions(versions)
                    .map_err(failed)?
                    .with_client_cert_verifier(Arc::clone(&verifier) as _)
                    .with_cert_resolver(own);
                config.session_storage = Arc::new(NoServerSessionStorage {});
                config.send_tls13_tickets = 0;
                ServerConnection::new(Arc::new(config)).map(Connection::from)
            }
            TlsRole::Peer => {
                let mut config = ClientConfig::builder_with_provider(provider)
                    .with_protocol_versions(versions)
                    .map_err(failed)?
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
                    .with_client_cert_resolver(own);
                config.resumption = Resumption::disabled();
                // An address is never sent as a server name, and the caller checks the real one.
                let name = ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED));
                ClientConnection::new(Arc::new(config), name).map(Connection::from)
            }
        };
        Ok(Self {
            connection: connection.map_err(failed)?,
            verifier,
            incoming: Incoming::default(),
            outgoing: Outgoing::default(),
            is_finished: false,
        })
    }

    /// Handles the type data of a packet. A peer's first is the server's start.
    ///
    /// # Errors
    /// If the fragments are not in order or too long, or the handshake fails.
    pub fn step(&mut self, data: &[u8]) -> Result<TlsTurn, EapError> {
        if self.outgoing.has_more() {
            if !is_acknowledgement(data) {
                return Err(EapError::OutOfOrder("expected an acknowledgement"));
            }
        } else if let Some(message) = self.incoming.add(data)? {
            self.outgoing = Outgoing::new(self.process(&message)?);
        }
        let data = self.outgoing.next_fragment();
        let is_last = self.is_finished && !self.outgoing.has_more();
        // A server waits for the peer's Finished, which confirms the whole handshake.
        let may_judge = self.is_finished || matches!(self.connection, Connection::Client(_));
        Ok(TlsTurn {
            data: data.unwrap_or_else(|| ACKNOWLEDGEMENT.to_vec()),
            evidence: may_judge.then(|| self.verifier.take()).flatten(),
            msk: is_last.then(|| self.msk()).transpose()?,
        })
    }

    /// Handles a whole flight, and returns ours.
    fn process(&mut self, mut message: &[u8]) -> Result<Vec<u8>, EapError> {
        if message.is_empty() && !self.connection.wants_write() {
            return Err(EapError::OutOfOrder("expected TLS records"));
        }
        while !message.is_empty() {
            if self.connection.read_tls(&mut message).map_err(failed)? == 0 {
                return Err(failed("the other end has closed the session"));
            }
            self.connection.process_new_packets().map_err(failed)?;
        }
        if !self.is_finished && !self.connection.is_handshaking() {
            self.is_finished = !self.is_tls13() || self.commit()?;
        }
        let mut flight = Vec::new();
        while self.connection.wants_write() {
            self.connection.write_tls(&mut flight).map_err(failed)?;
        }
        Ok(flight)
    }

    /// Sends the commitment, or tells whether it has arrived.
    fn commit(&mut self) -> Result<bool, EapError> {
        if let Connection::Server(server) = &mut self.connection {
            server.writer().write_all(&COMMITMENT).map_err(failed)?;
            return Ok(true);
        }
        let mut received = [1; 2];
        match self.connection.reader().read(&mut received) {
            Ok(len) if received[..len] == COMMITMENT => Ok(true),
            Ok(_) => Err(failed("the server does not indicate success")),
            Err(_) => Ok(false),
        }
    }

    fn is_tls13(&self) -> bool {
        self.connection.protocol_version() == Some(ProtocolVersion::TLSv1_3)
    }

    /// RFC 9190 §2.3 and RFC 5216 §2.3. With TLS 1.3 the length is an input, so the EMSK is derived
    /// too.
    fn msk(&self) -> Result<Secret, EapError> {
        let (label, context): (&[u8], Option<&[u8]>) = match self.is_tls13() {
            true => (b"EXPORTER_EAP_TLS_Key_Material", Some(&[EapType::TLS.0])),
            false => (b"client EAP encryption", None),
        };
        let mut keys = Zeroizing::new([0; 2 * MSK_LEN]);
        self.connection
            .export_keying_material(&mut keys[..], label, context)
            .map_err(failed)?;
        Ok(Secret::new(keys[..MSK_LEN].to_vec()))
    }
}
