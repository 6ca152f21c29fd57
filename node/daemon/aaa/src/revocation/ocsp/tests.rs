use super::{
    super::tests::{fetcher, server},
    *,
};
use evergate_ike::certificate::Certificate;
use rcgen::{CertificateParams, Issuer, KeyPair};
use std::sync::atomic::Ordering;

const NOW: UnixMillis = UnixMillis(1_767_225_600_000);

/// An OCSP query for certificate number `n` of an arbitrary CA.
fn inquiry(n: u64, uris: &[&str]) -> OcspQuery {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::default();
    let root = params.self_signed(&key).unwrap();
    let issuer = Issuer::from_params(&params, &key);
    let mut params = CertificateParams::default();
    params.serial_number = Some(n.into());
    let own = params.signed_by(&key, &issuer).unwrap();
    let [own, root] = [own, root].map(|c| Certificate::parse(c.der()).unwrap());
    let uris = uris.iter().map(|uri| (*uri).to_owned()).collect();
    OcspQuery::new(&own, &root, uris).unwrap()
}

#[tokio::test]
async fn every_responder_is_asked_once_and_then_rests() {
    let refusal = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n\x30\x03\x0a\x01\x06";
    let (first, asked_first) = server(refusal.to_vec()).await;
    let (second, asked_second) = server(b"HTTP/1.1 404 Not Found\r\n\r\n".to_vec()).await;
    let responders = OcspCache::new(fetcher());
    let inquiries = [inquiry(1, &[&first, &second])];
    let count = || {
        let first = asked_first.load(Ordering::SeqCst);
        (first, asked_second.load(Ordering::SeqCst))
    };
    for later in [0, 1000, 1999] {
        let now = UnixMillis(NOW.0 + later);
        assert!(responders.ask(&inquiries, now).await.is_empty());
        // The refusal may be of the nonce.
        assert_eq!(count(), (2, 1));
        assert_eq!(responders.failures(now).len(), 2);
    }
    let now = UnixMillis(NOW.0 + 4000);
    assert!(responders.ask(&inquiries, now).await.is_empty());
    assert_eq!(count(), (4, 2));
    // Our own attempts do not keep the outage alive.
    for later in [3_000_000, 3_700_000] {
        responders.retry(UnixMillis(NOW.0 + later)).await;
        assert_eq!(count(), (6, 3));
    }
}

#[tokio::test]
async fn answers_that_say_nothing_are_errors() {
    for (answer, expected) in [
        (&b"\x30\x03\x0a\x01\x06"[..], "unauthorized"),
        (b"nonsense", "not a basic OCSP response"),
        (&vec![0x30; MAX_OCSP_RESPONSE + 1], "too long"),
    ] {
        let head = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n",
            answer.len()
        );
        let (uri, _) = server([head.as_bytes(), answer].concat()).await;
        let error = ask(&fetcher(), &uri, &inquiry(1, &[]), NOW)
            .await
            .expect_err("an answer");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn the_number_of_answers_is_bounded() {
    let responders = OcspCache::new(fetcher());
    let one = inquiry(1, &[]);
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::default();
    let root = params.self_signed(&key).unwrap();
    let root = Certificate::parse(root.der()).unwrap();
    for n in 0..MAX_ANSWERS + 100 {
        let mut certificate = root.clone();
        certificate.serial = n.to_be_bytes().to_vec();
        let inquiry = OcspQuery::new(&certificate, &root, vec![]).unwrap();
        responders.ask(&[inquiry], NOW).await;
    }
    assert_eq!(responders.entries.all().len(), MAX_ANSWERS);
    responders.ask(&[one], NOW).await;
    assert_eq!(responders.entries.all().len(), MAX_ANSWERS);
}
