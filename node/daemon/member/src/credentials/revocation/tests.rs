use super::{fetch::FetchError, *};
use rcgen::{
    CertificateParams, CertificateRevocationListParams, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

const MAX_CRL: usize = 100_000;

const NOW: UnixMillis = UnixMillis(1_767_225_600_000);

/// A CRL with one certificate.
fn list() -> Vec<u8> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().unwrap();
    let crl = CertificateRevocationListParams {
        this_update: date_time_ymd(2025, 1, 1),
        next_update: date_time_ymd(2027, 1, 1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: vec![RevokedCertParams {
            serial_number: SerialNumber::from(7),
            revocation_time: date_time_ymd(2025, 6, 1),
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let issuer = Issuer::from_params(&params, &key);
    crl.signed_by(&issuer).unwrap().der().to_vec()
}

/// Answers every request with these bytes, and counts them.
pub(super) async fn server(answer: Vec<u8>) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri = format!("http://{}/ca.crl", listener.local_addr().unwrap());
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            counted.fetch_add(1, Ordering::SeqCst);
            let mut request = [0; 4096];
            let _ = stream.read(&mut request).await;
            let _ = stream.write_all(&answer).await;
        }
    });
    (uri, count)
}

fn ok(body: &[u8]) -> Vec<u8> {
    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}

#[tokio::test]
async fn a_list_is_fetched_once_and_kept() {
    let (uri, count) = server(ok(&list())).await;
    let revocations = CrlCache::new(MAX_CRL);
    let uris = [uri.clone(), uri];
    for later in [0, 1000, 3_500_000] {
        let found = revocations.at(&uris, UnixMillis(NOW.0 + later)).await;
        assert_eq!(found.len(), 2);
    }
    assert_eq!(count.load(Ordering::SeqCst), 1);
    revocations.at(&uris, UnixMillis(NOW.0 + 3_700_000)).await;
    assert_eq!(count.load(Ordering::SeqCst), 2, "looked for a newer one");
}

#[tokio::test]
async fn a_failure_is_not_repeated_at_once_and_keeps_what_there_was() {
    let (uri, count) =
        server(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n".to_vec()).await;
    let revocations = CrlCache::new(MAX_CRL);
    let uris = [uri];
    for later in [0, 1000, 29_000] {
        assert!(
            revocations
                .at(&uris, UnixMillis(NOW.0 + later))
                .await
                .is_empty()
        );
    }
    assert_eq!(count.load(Ordering::SeqCst), 1);
    revocations.at(&uris, UnixMillis(NOW.0 + 31_000)).await;
    assert_eq!(count.load(Ordering::SeqCst), 2);
    let failures = |later: u64| revocations.failures(UnixMillis(NOW.0 + later)).len();
    assert_eq!(failures(32_000), 1);
    assert_eq!(failures(7_200_000), 0, "nobody needs it any more");
}

#[tokio::test]
async fn a_list_is_over_when_there_is_no_newer_one() {
    let (uri, _) = server(ok(&list())).await;
    let revocations = CrlCache::new(MAX_CRL);
    let uris = [uri];
    // The CRL expires at the end of the year.
    let end = NOW.0 + 365 * 86_400_000;
    let failures = |at: u64| revocations.failures(UnixMillis(at)).len();
    revocations.at(&uris, UnixMillis(end - 600_000)).await;
    assert_eq!(failures(end + 600_000), 0, "nobody has looked since");
    revocations.at(&uris, UnixMillis(end + 600_000)).await;
    assert_eq!(failures(end + 601_000), 1);
}

#[tokio::test]
async fn files_are_read_again_when_they_change() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("ca.crl");
    let uris = [format!("file:{}", path.display())];
    let revocations = CrlCache::new(MAX_CRL);
    assert!(revocations.at(&uris, NOW).await.is_empty());
    std::fs::write(&path, list()).unwrap();
    let later = UnixMillis(NOW.0 + 31_000);
    let first = revocations.at(&uris, later).await;
    assert_eq!(first.len(), 1);
    std::fs::write(&path, list()).unwrap();
    let second = revocations.at(&uris, later + REREAD).await;
    assert_ne!(first, second);
    // The file is unreadable now, so the cached CRL stays.
    std::fs::write(&path, b"no list").unwrap();
    let third = revocations.at(&uris, later + REREAD + REREAD).await;
    assert_eq!(second, third);
}

#[tokio::test]
async fn what_is_no_list_is_an_error() {
    for (answer, expected) in [
        (ok(b"no list"), "not a usable CRL"),
        (ok(&vec![0; MAX_CRL + 1]), "longer than 100000 bytes"),
        (
            b"HTTP/1.1 302 Found\r\nLocation: http://192.0.2.1/\r\nContent-Length: 0\r\n\r\n"
                .to_vec(),
            "302",
        ),
        (
            b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc".to_vec(),
            "",
        ),
        (b"nonsense\r\n\r\n".to_vec(), ""),
    ] {
        let (uri, _) = server(answer).await;
        let error = load(&uri, MAX_CRL, &CachedCrl::default())
            .await
            .expect_err("a list")
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
    for uri in [
        "ftp://192.0.2.1/ca.crl",
        "https://192.0.2.1/",
        "file:/nonexistent",
        "http:///x",
        "http://[::1",
    ] {
        assert!(
            load(uri, MAX_CRL, &CachedCrl::default()).await.is_err(),
            "{uri}"
        );
    }
    assert!(matches!(
        fetch::get("no uri", 1).await,
        Err(FetchError::Uri)
    ));
}

#[tokio::test]
async fn the_number_of_lists_is_bounded() {
    let revocations = CrlCache::new(MAX_CRL);
    let uris: Vec<String> = (0..3 * MAX_CACHED)
        .map(|n| format!("file:/nonexistent/{n}"))
        .collect();
    for uri in &uris {
        revocations.at(std::slice::from_ref(uri), NOW).await;
    }
    let kept = revocations.entries.all().len();
    assert_eq!(kept, MAX_CACHED);
}

#[tokio::test]
async fn an_older_or_forged_list_does_not_displace_a_verified_one() {
    let authority = CertificateParams::default();
    let key = KeyPair::generate().unwrap();
    let of_year = |year| {
        let crl = CertificateRevocationListParams {
            this_update: date_time_ymd(year, 1, 1),
            next_update: date_time_ymd(2030, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let issuer = Issuer::from_params(&authority, &key);
        crl.signed_by(&issuer).unwrap().der().to_vec()
    };
    let dir = tempfile::tempdir().unwrap();
    let cache = CrlCache::new(MAX_CRL);
    let path = dir.path().join("ca.crl");
    let uris = [format!("file:{}", path.display())];
    let fetch = async |bytes: Vec<u8>| {
        std::fs::write(&path, bytes).unwrap();
        cache.refresh().await;
        let all = cache.at(&uris, NOW).await;
        // As a peer's login does.
        let spki = rcgen::PublicKeyData::subject_public_key_info(&key);
        Vec::from_iter(all.into_iter().filter(|crl| crl.is_signed_by(&spki)))
    };
    let first = fetch(of_year(2024)).await.remove(0);
    for other in [list(), of_year(2023), list(), of_year(2022)] {
        assert!(fetch(other).await.contains(&first));
    }
    assert!(!fetch(of_year(2025)).await.contains(&first));
}
