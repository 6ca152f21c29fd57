//! Fuzzes enrolment: the text of a join token, and the bytes that anybody can send to the cluster
//! port.

use evergate_interconnect::{
    JoinToken, Preamble, TlsCredentials,
    enrolment::{Invitation, answer},
    tls::{Tls, member_key},
};
use evergate_model::KeyDigest;
use futures::{FutureExt, future::Pending};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use std::sync::LazyLock;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

/// More bytes than a member sends in a handshake.
const BUFFER: usize = 1 << 16;

static MEMBER: LazyLock<Tls> = LazyLock::new(|| credentials().tls("m1").expect("credentials"));

fn credentials() -> TlsCredentials {
    let [ca_key, key] = [(); 2].map(|()| KeyPair::generate().expect("a key"));
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, ca_key).expect("a CA");
    let params = CertificateParams::new(["m1".to_owned()]).expect("a name");
    let certificate = params.signed_by(&key, &ca).expect("a certificate");
    TlsCredentials {
        authority: ca.pem().into(),
        certificate: certificate.pem().into(),
        key: key.serialize_pem().into_bytes().into(),
        crl: None,
    }
}

/// Reads the input as a join token, as a member's certificate, and as all that a host sends.
///
/// # Panics
/// If a token changes when it is written again, a request arrives without a proof of the host's
/// key, or the member waits for more after the host has closed the connection.
pub fn enrolment(input: &[u8]) {
    if let Some(read) = Invitation::parse(&String::from_utf8_lossy(input)) {
        let again = Invitation::parse(&read.reveal()).expect("our own text");
        assert_eq!((again.pins, again.addresses), (read.pins, read.addresses));
        assert_eq!(again.token.digest(), read.token.digest());
    }
    member_key(&input.into());
    let (mut host, member) = duplex(input.len() + BUFFER);
    let exchange = async {
        host.write_all(input).await?;
        host.shutdown().await?;
        serve(member).await
    };
    assert!(exchange.now_or_never().is_some(), "the member still waits");
}

async fn serve(mut link: DuplexStream) -> std::io::Result<()> {
    match Preamble::read(&mut link).await? {
        Preamble::Enrolment => {
            let reply_to = |_| -> Pending<_> { panic!("a request without a proof of the key") };
            answer(&MEMBER, Box::new(link), reply_to).await
        }
        _ => Ok(()),
    }
}

/// A join token, and the first bytes of a host that has this token.
pub(crate) fn seeds() -> [Vec<u8>; 2] {
    let invitation = Invitation {
        token: JoinToken::from_slice(&[7; 32]).expect("its length"),
        pins: vec![KeyDigest([1; 32]).into()],
        addresses: vec!["192.0.2.1:4510".into(), "m2.example.org:4510".into()],
    };
    let (host, mut member) = duplex(BUFFER);
    let mut hello = Vec::new();
    let key = credentials().key;
    let _ = invitation.ask(Box::new(host), &key, b"").now_or_never();
    let _ = member.read_to_end(&mut hello).now_or_never();
    [invitation.reveal().as_bytes().to_vec(), hello]
}
