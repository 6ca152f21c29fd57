//! Checks the other end's handshake signature, and keeps it with the certificates for the caller.

use super::TlsRole;
use evergate_sync::{Mutex, MutexGuard};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};

/// The credentials that the other end has presented. The certificate has not been validated yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsEvidence {
    /// The peer's certificate, then any intermediates, in DER.
    pub certificates: Vec<Vec<u8>>,
    /// The SignatureScheme of its signature (RFC 8446 §4.2.3).
    pub scheme: u16,
    /// The signed data, unique to this handshake.
    pub signed: Vec<u8>,
    /// The signature.
    pub signature: Vec<u8>,
}

/// The verifier of one session.
#[derive(Debug)]
pub(super) struct EvidenceVerifier {
    algorithms: WebPkiSupportedAlgorithms,
    authorities: Vec<DistinguishedName>,
    evidence: Mutex<TlsEvidence>,
}

type Signed = Result<HandshakeSignatureValid, Error>;

impl EvidenceVerifier {
    pub(super) fn new(provider: &CryptoProvider, role: &TlsRole) -> Self {
        let authorities = match role {
            TlsRole::Server(subjects) => subjects.iter().cloned().map(Into::into).collect(),
            TlsRole::Peer => Vec::new(),
        };
        Self {
            algorithms: provider.signature_verification_algorithms,
            authorities,
            evidence: Mutex::default(),
        }
    }

    /// The evidence, once, when it is complete.
    pub(super) fn take(&self) -> Option<TlsEvidence> {
        let mut evidence = self.evidence();
        (!evidence.signature.is_empty()).then(|| std::mem::take(&mut *evidence))
    }

    fn evidence(&self) -> MutexGuard<'_, TlsEvidence> {
        self.evidence.lock()
    }

    fn note_chain(&self, own: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) {
        let all = std::iter::once(&own[..]).chain(intermediates.iter().map(|der| &der[..]));
        self.evidence().certificates = all.map(<[u8]>::to_vec).collect();
    }

    fn note_signature(&self, message: &[u8], signed: &DigitallySignedStruct) {
        let mut evidence = self.evidence();
        evidence.scheme = signed.scheme.into();
        evidence.signed = message.to_vec();
        evidence.signature = signed.signature().to_vec();
    }
}

/// The methods that rustls asks of both kinds of verifier.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Signed {
            crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
                .inspect(|_| self.note_signature(message, signed))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Signed {
            crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
                .inspect(|_| self.note_signature(message, signed))
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for EvidenceVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.authorities
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.note_chain(own, intermediates);
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

impl ServerCertVerifier for EvidenceVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.note_chain(own, intermediates);
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}
