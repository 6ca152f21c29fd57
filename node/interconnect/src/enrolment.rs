//! Enrolment: a host that has nothing but an [`Invitation`] asks a member for its credentials.
//!
//! The host sends a label to the cluster port, and begins TLS without a certificate of its own. It
//! sends its request, which holds the token, only if the member's certificate is from the CA that
//! the invitation pins. One reply follows. Each message is preceded by its length, in four bytes.

use crate::{
    BoxStream, JoinToken,
    tls::{AnyMember, Tls, is_arbiters},
    token::SEPARATOR,
};
use aws_lc_rs::digest;
use base64ct::{Base64UrlUnpadded, Encoding};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    version::TLS13,
};
use std::{io, sync::Arc};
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

/// A join token with all that a host needs in order to find and verify the cluster.
#[derive(Debug)]
pub struct Invitation {
    /// The secret.
    pub token: JoinToken,
    /// SHA-256 of the certificate of the cluster CA.
    pub authority_digest: [u8; 32],
    /// The `host:port` of some members.
    pub addresses: Vec<String>,
}

impl Invitation {
    /// The text form, which needs no quotes in a shell.
    pub fn reveal(&self) -> Zeroizing<String> {
        let cluster = [&self.authority_digest, self.addresses.join(",").as_bytes()].concat();
        let checked = [&checksum(&cluster), &cluster[..]].concat();
        let cluster = Base64UrlUnpadded::encode_string(&checked);
        format!("{}{SEPARATOR}{cluster}", *self.token.reveal()).into()
    }

    /// Parses what [`Self::reveal`] returned. A text that was cut short is refused.
    pub fn parse(text: &str) -> Option<Self> {
        let (_, cluster) = text.trim().split_once(SEPARATOR)?;
        let checked = Base64UrlUnpadded::decode_vec(cluster).ok()?;
        let (sum, cluster) = checked.split_first_chunk()?;
        let (authority_digest, addresses) = cluster.split_first_chunk()?;
        let addresses = str::from_utf8(addresses).ok()?.split(',');
        (*sum == checksum(cluster)).then_some(Self {
            token: JoinToken::parse(text)?,
            authority_digest: *authority_digest,
            addresses: addresses.map(str::to_owned).collect(),
        })
    }

    /// Sends a request over a connection to a member's cluster port, and returns the reply.
    ///
    /// # Errors
    /// If the connection fails, or the other end is no member of the inviting cluster
    /// ([`io::ErrorKind::InvalidData`]).
    pub async fn ask(&self, mut link: BoxStream, request: &[u8]) -> io::Result<Zeroizing<Vec<u8>>> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = PinnedAuthority {
            digest: self.authority_digest,
            provider: Arc::clone(&provider),
        };
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        // The verifier accepts the name of any member.
        let name = ServerName::try_from("member").map_err(io::Error::other)?;
        link.write_all(LABEL).await?;
        let connector = TlsConnector::from(Arc::new(config));
        let mut stream = connector.connect(name, link).await?;
        send(&mut stream, request).await?;
        receive(&mut stream, MAX_REPLY).await
    }
}

/// Answers a host whose [`Preamble`](crate::Preamble) has asked for enrolment.
///
/// # Errors
/// If the connection fails, or the request is too long.
pub async fn answer<F: Future<Output = Zeroizing<Vec<u8>>>>(
    tls: &Tls,
    link: BoxStream,
    reply_to: impl FnOnce(Zeroizing<Vec<u8>>) -> F,
) -> io::Result<()> {
    let acceptor = TlsAcceptor::from(Arc::clone(&tls.configs().enrolment));
    let mut stream = acceptor.accept(link).await?;
    let reply = reply_to(receive(&mut stream, MAX_REQUEST).await?).await;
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
    let [first, second, ..] = digest_of(bytes);
    [first, second]
}

/// Accepts a member whose chain includes, and verifies with, the CA that has this digest. An
/// arbiter is not trusted with a token.
#[derive(Debug)]
struct PinnedAuthority {
    digest: [u8; 32],
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedAuthority {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authority = intermediates.iter().find(|c| digest_of(c) == self.digest);
        let authority = authority.filter(|_| !is_arbiters(end_entity));
        let authority = authority.ok_or(rustls::CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone())?;
        let provider = Arc::clone(&self.provider);
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build();
        let verifier = AnyMember(verifier.map_err(|e| Error::General(e.to_string()))?);
        verifier.verify_server_cert(end_entity, intermediates, name, ocsp, now)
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
        (self.provider.signature_verification_algorithms).supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Preamble, TlsCredentials, tls::ARBITER_URI};
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};

    type Authority = CertifiedIssuer<'static, KeyPair>;

    fn authority() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    fn invitation(authority: &Authority) -> Invitation {
        Invitation {
            token: JoinToken::generate().unwrap(),
            authority_digest: digest_of(authority.der()),
            addresses: vec!["192.0.2.1:4510".into(), "[2001:db8::1]:4510".into()],
        }
    }

    /// A member with a certificate from `issuer`, which presents `shown` as its CA.
    fn member(issuer: &Authority, shown: &Authority, uri: Option<&str>) -> Tls {
        let mut params = CertificateParams::new(["m1".to_owned()]).unwrap();
        let uri = uri.map(|uri| SanType::URI(uri.try_into().unwrap()));
        params.subject_alt_names.extend(uri);
        let key = KeyPair::generate().unwrap();
        let credentials = TlsCredentials {
            authority: shown.pem().into(),
            certificate: params.signed_by(&key, issuer).unwrap().pem().into(),
            key: key.serialize_pem().into_bytes().into(),
            crl: None,
        };
        credentials.tls("m1").unwrap()
    }

    /// Whether the member gets the request. It then sends the request back.
    async fn arrives(invitation: &Invitation, member: &Tls, request: &[u8]) -> bool {
        let (near, mut far) = tokio::io::duplex(1 << 16);
        let answered = async move {
            let preamble = Preamble::read(&mut far).await.unwrap();
            assert!(matches!(preamble, Preamble::Enrolment));
            answer(member, Box::new(far), std::future::ready).await
        };
        let (reply, answered) = tokio::join!(invitation.ask(Box::new(near), request), answered);
        assert_eq!(reply.is_ok_and(|reply| *reply == request), answered.is_ok());
        answered.is_ok()
    }

    #[tokio::test]
    async fn a_request_goes_only_to_a_member_of_the_pinned_authority() {
        let (ours, other) = (authority(), authority());
        let invitation = invitation(&ours);
        assert!(arrives(&invitation, &member(&ours, &ours, None), b"token").await);
        assert!(!arrives(&invitation, &member(&ours, &ours, None), &[0; 5000]).await);
        for stranger in [
            member(&other, &other, None),
            member(&other, &ours, None),
            member(&ours, &ours, Some(ARBITER_URI)),
        ] {
            assert!(!arrives(&invitation, &stranger, b"token").await);
        }
    }

    #[test]
    fn an_invitation_is_read_whole_or_not_at_all() {
        let made = invitation(&authority());
        let text = made.reveal();
        let read = Invitation::parse(&text).unwrap();
        assert_eq!(read.addresses, made.addresses);
        assert_eq!(read.token.digest(), made.token.digest());
        assert!(!read.token.is_for_arbiter() && read.token.for_arbiter().is_for_arbiter());
        for cut in [1, 4, 20, 100] {
            assert!(Invitation::parse(&text[..text.len() - cut]).is_none());
        }
    }
}
