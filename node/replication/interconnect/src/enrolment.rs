//! Enrolment: a host that has nothing but an [`Invitation`] asks a member for its credentials.
//!
//! The host sends a label to the cluster port, and begins TLS, in which it proves its key without a
//! certificate (RFC 7250). It sends its request, which holds the token, only if the member has a
//! key that the invitation pins. One reply follows. Each message is preceded by its length, in four
//! bytes.

use crate::{
    BoxStream, JoinToken, TokenError,
    tls::{Tls, key_digest},
    token::{self, SEPARATOR},
};
use aws_lc_rs::digest;
use base64ct::{Base64UrlUnpadded, Encoding};
use evergate_model::KeyDigest;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    SignatureScheme,
    client::{
        AlwaysResolvesClientRawPublicKeys,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, verify_tls13_signature, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
    sign::CertifiedKey,
    version::TLS13,
};
use std::{io, path::Path, sync::Arc};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use zeroize::Zeroizing;

/// Begins an enrolment on the wire. It has the first byte and the length of a fence proof's label.
pub(crate) const LABEL: &[u8; 8] = b"EVGJOIN1";

evergate_catalog::limits! {
    /// Bytes of a request for enrolment. Anybody can send one to the cluster port.
    const MAX_REQUEST: u32 = 4096;
}

/// Bytes of a reply, which includes the cluster's CRL.
const MAX_REPLY: u32 = 4 << 20;

/// The first half of the digest of a member's key. It keeps a token short enough to copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPin([u8; 16]);

impl From<KeyDigest> for KeyPin {
    fn from(key: KeyDigest) -> Self {
        Self(std::array::from_fn(|i| key.0[i]))
    }
}

/// A join token with all that a host needs in order to find and verify the cluster.
#[derive(Debug)]
pub struct Invitation {
    /// The secret.
    pub token: JoinToken,
    /// The keys of the members that may be shown the token, at most 255. No arbiter is among them.
    pub pins: Vec<KeyPin>,
    /// The `host:port` of these members.
    pub addresses: Vec<String>,
}

impl Invitation {
    /// The text form, which needs no quotes in a shell.
    pub fn reveal(&self) -> Zeroizing<String> {
        let count = u8::try_from(self.pins.len()).unwrap_or(u8::MAX);
        let mut cluster = vec![count];
        cluster.extend(self.pins.iter().take(count.into()).flat_map(|pin| pin.0));
        cluster.extend(self.addresses.join(",").bytes());
        let checked = [&checksum(&cluster), &cluster[..]].concat();
        let cluster = Base64UrlUnpadded::encode_string(&checked);
        format!("{}{SEPARATOR}{cluster}", *self.token.reveal()).into()
    }

    /// Parses what [`Self::reveal`] returned. A text that was cut short is refused.
    pub fn parse(text: &str) -> Option<Self> {
        let (_, cluster) = text.trim().split_once(SEPARATOR)?;
        let checked = Base64UrlUnpadded::decode_vec(cluster).ok()?;
        let (sum, cluster) = checked.split_first_chunk()?;
        let (count, rest) = cluster.split_first()?;
        let (pins, addresses) = rest.split_at_checked(usize::from(*count) * size_of::<KeyPin>())?;
        let addresses = str::from_utf8(addresses).ok()?.split(',');
        (*sum == checksum(cluster)).then_some(Self {
            token: JoinToken::parse(text)?,
            pins: pins.as_chunks().0.iter().copied().map(KeyPin).collect(),
            addresses: addresses.map(str::to_owned).collect(),
        })
    }

    /// Reads a [private](evergate_model::is_private_file) file. A token of release 0.1.0 has
    /// neither pins nor addresses.
    ///
    /// # Errors
    /// If the file cannot be read, is accessible to other users, or does not contain a token.
    pub fn from_file(path: &Path) -> Result<Self, TokenError> {
        let text = token::read_file(path)?;
        let bare = |token| Self {
            token,
            pins: Vec::new(),
            addresses: Vec::new(),
        };
        let invitation = Self::parse(&text).or_else(|| JoinToken::parse(&text).map(bare));
        invitation.ok_or_else(|| TokenError::Malformed(path.to_owned()))
    }

    /// Sends a request over a connection to a member's cluster port, and returns the reply. `key`
    /// is the host's private key in PEM, to which the member binds the token.
    ///
    /// # Errors
    /// If the connection fails, or the other end has no pinned key
    /// ([`io::ErrorKind::InvalidData`]). A connection that fails before the request is sent gives
    /// [`io::ErrorKind::ConnectionRefused`].
    pub async fn ask(
        &self,
        mut link: BoxStream,
        key: &[u8],
        request: &[u8],
    ) -> io::Result<Zeroizing<Vec<u8>>> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let key = evergate_files::private_key(key)?;
        let key = provider
            .key_provider
            .load_private_key(key)
            .map_err(io::Error::other)?;
        let public = key
            .public_key()
            .ok_or(io::ErrorKind::InvalidInput)?
            .to_vec();
        let own = Arc::new(CertifiedKey::new(vec![public.into()], key));
        let verifier = PinnedKeys {
            pins: self.pins.clone(),
            provider: Arc::clone(&provider),
        };
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own)));
        // The verifier accepts the name of any member.
        let name = ServerName::try_from("member").map_err(io::Error::other)?;
        let unsent = |error: io::Error| match error.kind() {
            io::ErrorKind::InvalidData => error,
            _ => io::Error::new(io::ErrorKind::ConnectionRefused, error),
        };
        link.write_all(LABEL).await.map_err(unsent)?;
        let connector = TlsConnector::from(Arc::new(config));
        let mut stream = connector.connect(name, link).await.map_err(unsent)?;
        send(&mut stream, request).await?;
        receive(&mut stream, MAX_REPLY).await
    }
}

/// What a host asks for.
pub struct Application {
    /// The key that the host has proved to have, as a SubjectPublicKeyInfo in DER.
    pub public_key: Vec<u8>,
    /// The request, which holds the token.
    pub request: Zeroizing<Vec<u8>>,
}

impl Application {
    /// The digest of the host's key.
    pub fn key(&self) -> KeyDigest {
        KeyDigest(digest_of(&self.public_key))
    }
}

/// Answers a host whose [`Preamble`](crate::Preamble) has asked for enrolment.
///
/// # Errors
/// If the connection fails, or the request is too long.
pub async fn answer<F: Future<Output = Zeroizing<Vec<u8>>>>(
    tls: &Tls,
    link: BoxStream,
    reply_to: impl FnOnce(Application) -> F,
) -> io::Result<()> {
    let acceptor = TlsAcceptor::from(Arc::clone(&tls.configs().enrolment));
    let mut stream = acceptor.accept(link).await?;
    let key = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first);
    let application = Application {
        public_key: key.ok_or(io::ErrorKind::InvalidData)?.to_vec(),
        request: receive(&mut stream, MAX_REQUEST).await?,
    };
    let reply = reply_to(application).await;
    send(&mut stream, &reply).await?;
    stream.shutdown().await
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_u32(length).await?;
    stream.write_all(message).await?;
    stream.flush().await
}

async fn receive(
    stream: &mut (impl AsyncRead + Unpin),
    limit: u32,
) -> io::Result<Zeroizing<Vec<u8>>> {
    let length = stream.read_u32().await?;
    if length > limit {
        return Err(io::Error::other("the message is too long"));
    }
    let mut message = Zeroizing::new(vec![0; length as usize]);
    stream.read_exact(&mut message).await?;
    Ok(message)
}

pub(crate) fn digest_of(bytes: &[u8]) -> [u8; 32] {
    let mut out = [0; 32];
    out.copy_from_slice(digest::digest(&digest::SHA256, bytes).as_ref());
    out
}

fn checksum(bytes: &[u8]) -> [u8; 2] {
    let [_, _, first, second, ..] = digest_of(bytes);
    [first, second]
}

/// Accepts any host that proves a key. Only its token gives the host anything.
#[derive(Debug)]
pub(crate) struct AnyKey(pub(crate) Arc<CryptoProvider>);

impl ClientCertVerifier for AnyKey {
    fn requires_raw_public_keys(&self) -> bool {
        true
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Accepts a member that has one of these keys, whatever else its certificate says.
#[derive(Debug)]
struct PinnedKeys {
    pins: Vec<KeyPin>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedKeys {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match key_digest(end_entity).is_some_and(|key| self.pins.contains(&key.into())) {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Preamble, TlsCredentials};
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, PublicKeyData,
    };

    /// Two hosts with certificates for the same name, from one CA.
    fn namesakes() -> [Tls; 2] {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        [(); 2].map(|()| {
            let params = CertificateParams::new(["m1".to_owned()]).unwrap();
            let key = KeyPair::generate().unwrap();
            let credentials = TlsCredentials {
                authority: ca.pem().into(),
                certificate: params.signed_by(&key, &ca).unwrap().pem().into(),
                key: key.serialize_pem().into_bytes().into(),
                crl: None,
            };
            credentials.tls("m1").unwrap()
        })
    }

    fn invitation(member: &Tls) -> Invitation {
        Invitation {
            token: JoinToken::generate().unwrap(),
            pins: vec![KeyPin([1; 16]), member.configs().key.digest.into()],
            addresses: vec!["192.0.2.1:4510".into(), "[2001:db8::1]:4510".into()],
        }
    }

    /// Whether the member gets the request, with the host's key. It then sends the request back.
    async fn arrives(invitation: &Invitation, member: &Tls, request: &[u8]) -> bool {
        let (near, mut far) = tokio::io::duplex(1 << 16);
        let key = KeyPair::generate().unwrap();
        let public_key = key.subject_public_key_info();
        let key = key.serialize_pem();
        let answered = async move {
            let preamble = Preamble::read(&mut far).await.unwrap();
            assert!(matches!(preamble, Preamble::Enrolment));
            let echo = |application: Application| {
                assert_eq!(application.public_key, public_key);
                std::future::ready(application.request)
            };
            answer(member, Box::new(far), echo).await
        };
        let asked = invitation.ask(Box::new(near), key.as_bytes(), request);
        let (reply, answered) = tokio::join!(asked, answered);
        assert_eq!(reply.is_ok_and(|reply| *reply == request), answered.is_ok());
        answered.is_ok()
    }

    #[tokio::test]
    async fn a_request_goes_only_to_a_member_with_a_pinned_key() {
        let [member, impostor] = namesakes();
        let invitation = invitation(&member);
        assert!(arrives(&invitation, &member, b"token").await);
        assert!(!arrives(&invitation, &member, &[0; 5000]).await);
        assert!(!arrives(&invitation, &impostor, b"token").await);
    }

    #[test]
    fn an_invitation_is_read_whole_or_not_at_all() {
        let made = invitation(&namesakes()[0]);
        let text = made.reveal();
        let read = Invitation::parse(&text).unwrap();
        assert_eq!((&read.pins, &read.addresses), (&made.pins, &made.addresses));
        assert_eq!(read.token.digest(), made.token.digest());
        assert!(!read.token.is_for_arbiter() && read.token.for_arbiter().is_for_arbiter());
        for cut in [1, 4, 20, 100] {
            assert!(Invitation::parse(&text[..text.len() - cut]).is_none());
        }
    }
}
