mod commits;
mod misplaced;
mod sharing;
mod steering;

use super::{
    crls::{CachedCrl, REREAD},
    fetch::FetchError,
    load::load,
    *,
};
use crate::AddressCheck;
use evergate_gateway::log::{LogFailed, Replicated};
use evergate_state::{Command, Entry, FormatVersion, MAX_CRL_RECORDS, Outcome, State};
use futures::{FutureExt, future::BoxFuture};
use rcgen::{
    CertificateParams, CertificateRevocationListParams, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use std::{
    net::Ipv4Addr,
    path::Path,
    sync::{
        Weak,
        atomic::{AtomicUsize, Ordering},
    },
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_util::task::AbortOnDropHandle;

const MAX_CRL: usize = 100_000;

const NOW: UnixMillis = UnixMillis(1_767_225_600_000);

/// A log that applies each command at once, and counts them.
#[derive(Clone, Default)]
struct MemoryLog(Arc<Mutex<State>>, watch::Sender<u64>);

impl Replicated for MemoryLog {
    fn propose(&self, command: Command) -> BoxFuture<'static, Result<Outcome, LogFailed>> {
        let entry = Entry {
            at: NOW,
            commands: vec![command],
        };
        let outcome = self.0.lock().apply(&entry).remove(0);
        self.1.send_modify(|count| *count += 1);
        std::future::ready(Ok(outcome)).boxed()
    }

    fn show(&self, to: &mut dyn FnMut(&State)) {
        to(&self.0.lock());
    }
}

pub(crate) fn memory_log() -> ReplicatedLog {
    ReplicatedLog::new(MemoryLog::default())
}

/// Reaches servers on this host, and at most one other member.
#[derive(Default)]
pub(crate) struct Loopback(Mutex<Weak<Revocations>>);

impl Loopback {
    fn other(&self) -> Option<Arc<Revocations>> {
        self.0.lock().upgrade()
    }
}

impl Connections for Loopback {
    fn connect(
        &self,
        host: String,
        port: u16,
        check: AddressCheck,
    ) -> BoxFuture<'static, std::io::Result<TcpStream>> {
        assert!(["127.0.0.1", "inside.test"].contains(&&*host));
        let connected = async move {
            check(Ipv4Addr::LOCALHOST.into())?;
            TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await
        };
        connected.boxed()
    }

    fn mark(&self) -> u32 {
        0
    }

    fn members(&self) -> Vec<String> {
        Vec::from_iter(self.other().map(|_| "other".to_owned()))
    }

    fn crl_piece(
        &self,
        _: String,
        digest: [u8; 32],
        at: usize,
    ) -> BoxFuture<'static, Option<Vec<u8>>> {
        let piece = self.other().and_then(|other| other.crl_piece(&digest, at));
        std::future::ready(piece).boxed()
    }

    fn hand_over(&self, _: String, entry: Vec<u8>) -> BoxFuture<'static, bool> {
        let taken = self.other().map(|other| other.take_backlog(&entry));
        std::future::ready(matches!(taken, Some(Ok(())))).boxed()
    }

    fn request_backlog(&self, _: String) -> BoxFuture<'static, bool> {
        let other = self.other().unwrap();
        async move { other.send_backlog("other").await }.boxed()
    }
}

/// Starts one member, or two that reach each other. A member dies with its handle.
fn members<const N: usize>(
    log: &(impl Replicated + Clone + 'static),
    applied: &watch::Sender<u64>,
    state_dirs: [&Path; N],
) -> [(Arc<Revocations>, AbortOnDropHandle<()>); N] {
    let links = state_dirs.map(|dir| (dir, Arc::new(Loopback::default())));
    let all = links.each_ref().map(|(dir, link)| {
        std::fs::create_dir_all(dir).unwrap();
        let (log, link) = (ReplicatedLog::new(log.clone()), Arc::clone(link));
        Arc::new(Revocations::new(log, link, 1 << 20, dir.to_path_buf()))
    });
    for ((_, link), other) in links.iter().zip(all.iter().rev()).filter(|_| N == 2) {
        *link.0.lock() = Arc::downgrade(other);
    }
    all.map(|own| {
        let (keeper, applied) = (Arc::clone(&own), applied.subscribe());
        let keeper = tokio::spawn(async move { keeper.keep(applied, || NOW).await });
        (own, AbortOnDropHandle::new(keeper))
    })
}

async fn finalise(log: &impl Replicated) {
    let raise = Command::RaiseFormatVersion(FormatVersion::THIRD);
    log.propose(raise).await.unwrap();
}

pub(super) fn fetcher() -> Fetcher {
    Fetcher::new(Arc::new(Loopback::default()), memory_log())
}

async fn until(is_met: impl Fn() -> bool) {
    let waiting = async {
        while !is_met() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), waiting).await.unwrap();
}

fn redirect(to: &str) -> Vec<u8> {
    format!("HTTP/1.1 301 Moved\r\nLocation: {to}\r\nContent-Length: 0\r\n\r\n").into_bytes()
}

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
    let revocations = CrlCache::new(fetcher(), MAX_CRL);
    let uris = [uri.clone(), uri];
    for later in [0, 1000, 3_500_000] {
        let found = revocations.at(&uris, &[], UnixMillis(NOW.0 + later)).await;
        assert_eq!(found.len(), 2);
    }
    assert_eq!(count.load(Ordering::SeqCst), 1);
    revocations
        .at(&uris, &[], UnixMillis(NOW.0 + 3_700_000))
        .await;
    assert_eq!(count.load(Ordering::SeqCst), 2, "looked for a newer one");
    // A reload waits for no peer, unless the list has fallen out of use.
    for later in [3_800_000, 9_000_000] {
        revocations.refresh().await;
        revocations.retry(UnixMillis(NOW.0 + later)).await;
        assert_eq!(count.load(Ordering::SeqCst), 3);
    }
}

#[tokio::test]
async fn a_list_that_leaves_a_peer_refused_is_fetched_again_soon() {
    let (uri, count) = server(ok(&list())).await;
    let revocations = CrlCache::new(fetcher(), MAX_CRL);
    let uris = [uri];
    for (later, requests) in [(0, 1), (29, 1), (30, 2), (59, 2), (60, 3)] {
        let now = NOW + Duration::from_secs(later);
        revocations.at(&uris, &[], now).await;
        revocations.hasten(&uris);
        assert_eq!(count.load(Ordering::SeqCst), requests);
    }
}

#[tokio::test]
async fn a_list_that_a_check_has_fetched_sets_the_time_for_established_sas() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("ca.crl");
    let uris = [format!("file:{}", path.display())];
    let cache = CrlCache::new(fetcher(), MAX_CRL);
    std::fs::write(&path, list()).unwrap();
    cache.at(&uris, &[], NOW).await;
    let mut following = std::pin::pin!(cache.follow(&uris, NOW));
    assert!(following.as_mut().now_or_never().is_none());
    std::fs::write(&path, list()).unwrap();
    cache.at(&uris, &[], NOW + REREAD).await;
    assert!(following.now_or_never().is_some());
}

#[tokio::test]
async fn a_redirect_is_followed() {
    let (moved, _) = server(ok(&list())).await;
    let (uri, _) = server(redirect(&moved)).await;
    let found = CrlCache::new(fetcher(), MAX_CRL).at(&[uri], &[], NOW).await;
    assert_eq!(found.len(), 1);
}

#[tokio::test]
async fn https_needs_a_server_that_a_ca_of_the_policy_has_certified() {
    let (key, mut ca) = (KeyPair::generate().unwrap(), CertificateParams::default());
    ca.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let own = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let own = own
        .signed_by(&key, &Issuer::from_params(&ca, &key))
        .unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.into()], key.serialize_der().try_into().unwrap());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri = format!("https://{}/ca.crl", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            if let Ok(mut tls) = acceptor.accept(tcp).await {
                let _ = tls.read(&mut [0; 4096]).await;
                let _ = tls.write_all(&ok(b"a list")).await;
                let _ = tls.shutdown().await;
            }
        }
    });
    let log = memory_log();
    let fetcher = Fetcher::new(Arc::new(Loopback::default()), log.clone());
    let untrusted = fetcher.get(&uri, MAX_CRL).await;
    let untrusted = untrusted.unwrap_err();
    assert!(matches!(&untrusted, FetchError::Tls(why) if !untrusted.summary().contains(why)));
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(
        dir.path().join("ca.pem"),
        ca.self_signed(&key).unwrap().pem(),
    )
    .unwrap();
    let config = evergate_config::parse("[authorities.ca]\ncacert = 'ca.pem'", dir.path());
    let policy = config.unwrap().policy;
    log.propose(Command::unguarded_policy(0, Arc::new(policy)))
        .await
        .unwrap();
    assert_eq!(fetcher.get(&uri, MAX_CRL).await.unwrap(), b"a list");
}

#[tokio::test]
async fn a_failure_is_not_repeated_at_once_and_keeps_what_there_was() {
    let (uri, count) =
        server(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n".to_vec()).await;
    let revocations = CrlCache::new(fetcher(), MAX_CRL);
    let uris = [uri];
    revocations.at(&uris, &[], NOW).await;
    assert!(revocations.failures(NOW).is_empty(), "nobody misses it yet");
    revocations.set_spare(&uris[0], false).await;
    for later in [0, 1000, 1999] {
        assert!(
            revocations
                .at(&uris, &[], UnixMillis(NOW.0 + later))
                .await
                .is_empty()
        );
    }
    assert_eq!(count.load(Ordering::SeqCst), 1);
    // The retransmissions of strongSwan, and then a login that comes too early.
    for (later, requests) in [(4, 2), (11, 3), (24, 4), (48, 5), (77, 5)] {
        let now = NOW + Duration::from_secs(later);
        revocations.at(&uris, &[], now).await;
        assert_eq!(count.load(Ordering::SeqCst), requests);
    }
    // Our own attempts do not keep the outage alive.
    for later in [3000, 7000] {
        revocations.retry(NOW + Duration::from_secs(later)).await;
        assert_eq!(count.load(Ordering::SeqCst), 6);
    }
    let failures = |later: u64| revocations.failures(UnixMillis(NOW.0 + later)).len();
    assert_eq!(failures(3_600_000), 1);
    assert_eq!(failures(3_700_000), 0, "nobody needs it any more");
}

#[tokio::test]
async fn a_list_is_over_when_there_is_no_newer_one() {
    let (uri, _) = server(ok(&list())).await;
    let revocations = CrlCache::new(fetcher(), MAX_CRL);
    let uris = [uri];
    // The CRL expires at the end of the year.
    let end = NOW.0 + 365 * 86_400_000;
    let failures = |at: u64| revocations.failures(UnixMillis(at)).len();
    revocations.at(&uris, &[], UnixMillis(end - 600_000)).await;
    assert_eq!(failures(end + 600_000), 0, "nobody has looked since");
    revocations.at(&uris, &[], UnixMillis(end + 600_000)).await;
    assert_eq!(failures(end + 601_000), 1);
}

#[tokio::test]
async fn files_are_read_again_when_they_change() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("ca.crl");
    let uris = [format!("file:{}", path.display())];
    let revocations = CrlCache::new(fetcher(), MAX_CRL);
    assert!(revocations.at(&uris, &[], NOW).await.is_empty());
    revocations.set_spare(&uris[0], false).await;
    std::fs::write(&path, list()).unwrap();
    let later = UnixMillis(NOW.0 + 31_000);
    let first = revocations.at(&uris, &[], later).await;
    assert_eq!(first.len(), 1);
    std::fs::write(&path, list()).unwrap();
    let second = revocations.at(&uris, &[], later + REREAD).await;
    assert_ne!(first, second);
    // The file is unreadable now, so the cached CRL stays.
    std::fs::write(&path, b"no list").unwrap();
    let third = revocations.at(&uris, &[], later + REREAD + REREAD).await;
    assert_eq!(second, third);
}

#[tokio::test]
async fn what_is_no_list_is_an_error() {
    for (answer, expected) in [
        (ok(b"no list"), "not a usable CRL"),
        (ok(&vec![0; MAX_CRL + 1]), "longer than 100000 bytes"),
        (redirect("/again"), "redirects more than"),
        (
            redirect("file:///etc/hostname"),
            "after a redirect: not an HTTP",
        ),
        (
            b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc".to_vec(),
            "",
        ),
        (b"nonsense\r\n\r\n".to_vec(), ""),
    ] {
        let (uri, _) = server(answer).await;
        let error = load(&fetcher(), &uri, MAX_CRL, &CachedCrl::default())
            .await
            .expect_err("a list")
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
    for uri in ["ftp://192.0.2.1/ca.crl", "file:/nonexistent", "http://[::1"] {
        assert!(
            load(&fetcher(), uri, MAX_CRL, &CachedCrl::default())
                .await
                .is_err(),
            "{uri}"
        );
    }
    assert!(matches!(
        fetcher().get("no uri", 1).await,
        Err(FetchError::Uri)
    ));
}

#[tokio::test]
async fn the_number_of_lists_is_bounded() {
    let revocations = CrlCache::new(fetcher(), MAX_CRL);
    let uris: Vec<String> = (0..3 * MAX_CRL_RECORDS)
        .map(|n| format!("file:/nonexistent/{n}"))
        .collect();
    for uri in &uris {
        revocations.at(std::slice::from_ref(uri), &[], NOW).await;
    }
    let kept = revocations.entries.all().len();
    assert_eq!(kept, MAX_CRL_RECORDS);
}

#[tokio::test]
async fn an_older_or_forged_list_does_not_displace_a_verified_one() {
    let authority = CertificateParams::default();
    let key = KeyPair::generate().unwrap();
    let signed = |year, key: &KeyPair| {
        let crl = CertificateRevocationListParams {
            this_update: date_time_ymd(year, 1, 1),
            next_update: date_time_ymd(2030, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let issuer = Issuer::from_params(&authority, key);
        crl.signed_by(&issuer).unwrap().der().to_vec()
    };
    let of_year = |year| signed(year, &key);
    let dir = tempfile::tempdir().unwrap();
    let cache = CrlCache::new(fetcher(), MAX_CRL);
    let path = dir.path().join("ca.crl");
    let uris = [format!("file:{}", path.display())];
    let fetch = async |bytes: Vec<u8>| {
        std::fs::write(&path, bytes).unwrap();
        cache.refresh().await;
        let all = cache.at(&uris, &[], NOW).await;
        // As a peer's login does.
        let spki = rcgen::PublicKeyData::subject_public_key_info(&key);
        Vec::from_iter(all.into_iter().filter(|crl| crl.is_signed_by(&spki)))
    };
    let first = fetch(of_year(2024)).await.remove(0);
    for (other, is_foreign) in [
        (list(), true),
        (of_year(2023), false),
        (list(), true),
        (of_year(2022), false),
    ] {
        assert!(fetch(other).await.contains(&first));
        assert_eq!(cache.failures(NOW).len(), usize::from(is_foreign));
    }
    assert!(!fetch(of_year(2025)).await.contains(&first));

    let new_key = KeyPair::generate().unwrap();
    fetch(signed(2026, &new_key)).await;
    assert_eq!(cache.failures(NOW).len(), 1);
    let spki = rcgen::PublicKeyData::subject_public_key_info(&new_key);
    cache.at(&uris, &[spki], NOW).await;
    assert!(cache.failures(NOW).is_empty(), "the CA has a new key");
}
