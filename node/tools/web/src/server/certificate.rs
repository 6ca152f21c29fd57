//! Chooses the certificate for a TLS handshake: the one from ACME if the client asks for one of its
//! names, else the one in the server's files. The cluster's self-signed certificate takes the place
//! of the server's own.

use super::{CertificateCall, CertificateSource, ServerError, self_signed, sources::Sources};
use crate::member::Member;
use aws_lc_rs::digest::{SHA256, digest};
use evergate_catalog::log;
use evergate_proto::admin::ConsoleCertificate;
use evergate_sync::Mutex;
use rustls::{
    ServerConfig,
    client::verify_server_name,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName},
    server::{ClientHello, ParsedCertificate, ResolvesServerCert},
    sign::CertifiedKey,
};
use std::{
    fmt::{self, Display},
    fs,
    net::IpAddr,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;
use tonic::Status;
use x509_cert::der::Decode;

evergate_catalog::limits! {
    /// Longest pause between a web server's requests for its ACME certificate while the member does
    /// not answer. The pause starts at 1 s and doubles.
    const MAX_PAUSE: Duration = Duration::from_secs(8);
}

const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// The pause before another attempt to renew the self-signed certificate.
const RENEWAL_PAUSE: Duration = Duration::from_secs(3600);

/// The inode, size and change time of both files.
type Stamp = [Option<(u64, u64, i64, i64)>; 2];

/// The certificates of a server.
pub(super) struct Certificates {
    files: Files,
    loaded: Mutex<Loaded>,
    acme: Mutex<Option<Arc<CertifiedKey>>>,
    of_cluster: Mutex<Option<Arc<CertifiedKey>>>,
}

struct Files {
    cert: PathBuf,
    key: PathBuf,
    /// The address to certify, if the server makes the files itself.
    self_signed: Option<IpAddr>,
}

struct Loaded {
    certified: Arc<CertifiedKey>,
    stamp: Stamp,
    /// The time at which a self-signed certificate is replaced.
    renewal: Option<SystemTime>,
}

pub(super) fn unusable(path: &Path, reason: impl Display) -> ServerError {
    ServerError::Certificate {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}

impl Files {
    fn stamp(&self) -> Stamp {
        [&self.cert, &self.key].map(|path| {
            let file = fs::metadata(path).ok()?;
            Some((file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
        })
    }

    /// Reads the files. A self-signed certificate that is unusable or has expired is replaced.
    fn load(&self) -> Result<Loaded, ServerError> {
        let mut loaded = self.read();
        if let Some(address) = self.self_signed
            && !loaded.as_ref().is_ok_and(|loaded| !loaded.is_due())
        {
            self_signed::write(&self.cert, &self.key, address)?;
            loaded = self.read();
        }
        loaded.inspect(|loaded| announce(&loaded.certified, &self.cert.display()))
    }

    fn read(&self) -> Result<Loaded, ServerError> {
        let cert = self.cert.as_path();
        let key = self.key.as_path();
        let stamp = self.stamp();
        let text = |path: &Path| fs::read(path).map_err(|e| unusable(path, e));
        let chain = evergate_files::certificates(&text(cert)?).map_err(|e| unusable(cert, e))?;
        let Some(end) = chain.first().and_then(|own| expiry(own)) else {
            return Err(unusable(cert, "the certificate is malformed"));
        };
        let secret = evergate_files::private_key(&text(key)?).map_err(|e| unusable(key, e))?;
        let certified =
            CertifiedKey::from_der(chain, secret, &default_provider()).map_err(|e| {
                let cert = cert.display();
                unusable(key, format_args!("cannot use this key with {cert}: {e}"))
            })?;
        Ok(Loaded {
            certified: Arc::new(certified),
            stamp,
            renewal: self.self_signed.map(|_| end),
        })
    }
}

impl Loaded {
    fn is_due(&self) -> bool {
        self.renewal.is_some_and(|at| at <= SystemTime::now())
    }
}

/// The time from which a certificate is of no use.
fn expiry(der: &[u8]) -> Option<SystemTime> {
    let certificate = x509_cert::Certificate::from_der(der).ok()?;
    let validity = certificate.tbs_certificate().validity();
    let [begin, end] = [validity.not_before, validity.not_after]
        .map(|time| SystemTime::UNIX_EPOCH + time.to_unix_duration());
    // A clock that was ahead has made a certificate that is not valid yet.
    Some(if SystemTime::now() < begin {
        SystemTime::UNIX_EPOCH
    } else {
        end
    })
}

fn announce(certified: &CertifiedKey, origin: &dyn Display) {
    if let Some(own) = certified.cert.first() {
        let sha256 = base16ct::lower::encode_string(digest(&SHA256, own).as_ref());
        log!(WebCertificate, %sha256, "using the certificate from {origin}");
    }
}

fn has_name(certified: &CertifiedKey, name: &str) -> bool {
    let own = certified.end_entity_cert();
    match (
        own.and_then(ParsedCertificate::try_from),
        ServerName::try_from(name),
    ) {
        (Ok(own), Ok(name)) => verify_server_name(&own, &name).is_ok(),
        _ => false,
    }
}

impl Certificates {
    /// Loads or makes the certificate of a server that listens at `address`.
    pub(super) fn open(source: CertificateSource, address: IpAddr) -> Result<Self, ServerError> {
        let (cert, key, self_signed) = match source {
            CertificateSource::Files { cert, key } => (cert, key, None),
            CertificateSource::SelfSigned(state) => (
                state.join("certificate.pem"),
                state.join("key.pem"),
                Some(address),
            ),
        };
        let files = Files {
            cert,
            key,
            self_signed,
        };
        Ok(Self {
            loaded: Mutex::new(files.load()?),
            files,
            acme: Mutex::new(None),
            of_cluster: Mutex::new(None),
        })
    }

    /// Accepts TLS 1.2 and 1.3 with these certificates.
    pub(super) fn acceptor(self: Arc<Self>) -> TlsAcceptor {
        let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the default provider supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(self);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        TlsAcceptor::from(Arc::new(config))
    }

    /// The certificate for a client that asks for this name. Each call looks for changed files.
    fn choose(&self, name: Option<&str>) -> Arc<CertifiedKey> {
        let acme = self.acme.lock().clone();
        if let Some(acme) = acme.filter(|acme| name.is_some_and(|name| has_name(acme, name))) {
            return acme;
        }
        if self.files.self_signed.is_some()
            && let Some(shared) = self.of_cluster.lock().clone()
        {
            return shared;
        }
        let mut loaded = self.loaded.lock();
        let stamp = self.files.stamp();
        if loaded.stamp != stamp || loaded.is_due() {
            match self.files.load() {
                Ok(new) => *loaded = new,
                Err(error) => {
                    log!(WebCertificateUnusable, "{error}");
                    loaded.stamp = stamp;
                    loaded.renewal = loaded.renewal.map(|_| SystemTime::now() + RENEWAL_PAUSE);
                }
            }
        }
        Arc::clone(&loaded.certified)
    }

    /// Follows the member's ACME certificate, and its shared addresses. The last ones stay in use
    /// while the member is away.
    pub(super) async fn follow(
        self: Arc<Self>,
        member: Member,
        ask: fn(Member) -> CertificateCall,
        sources: Arc<Sources>,
    ) {
        let mut pause = FIRST_PAUSE;
        loop {
            let ended = self.watch(ask(member.clone()), &sources, &mut pause).await;
            // The first failure may be a restart of the member.
            if let (Err(status), true) = (ended, pause == FIRST_PAUSE * 2) {
                log!(
                    WebMemberLost,
                    "cannot reach the member: {}",
                    status.message()
                );
            }
            sleep(pause).await;
            pause = MAX_PAUSE.min(pause * 2);
        }
    }

    async fn watch(
        &self,
        call: CertificateCall,
        sources: &Sources,
        pause: &mut Duration,
    ) -> Result<(), Status> {
        let mut changes = call.await?.into_inner();
        while let Some(issued) = changes.message().await? {
            *pause = FIRST_PAUSE;
            sources.set_shared(
                issued
                    .shared_addresses
                    .iter()
                    .filter_map(|net| net.parse().ok())
                    .collect(),
            );
            self.adopt(issued);
        }
        Ok(())
    }

    fn adopt(&self, issued: ConsoleCertificate) {
        if issued.chain.is_empty() || issued.self_signed {
            *self.acme.lock() = None;
        }
        if issued.chain.is_empty() {
            return;
        }
        let chain = issued.chain.into_iter().map(CertificateDer::from).collect();
        let key = PrivateKeyDer::Pkcs8(issued.key.into());
        match CertifiedKey::from_der(chain, key, &default_provider()) {
            Ok(_) if issued.self_signed && self.files.self_signed.is_none() => {}
            Ok(certified) if issued.self_signed => {
                announce(&certified, &"the cluster");
                *self.of_cluster.lock() = Some(Arc::new(certified));
            }
            Ok(certified) => {
                announce(&certified, &"ACME");
                *self.acme.lock() = Some(Arc::new(certified));
            }
            Err(error) => log!(WebCertificateUnusable, "the certificate from ACME: {error}"),
        }
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.choose(hello.server_name()))
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    fn open(source: CertificateSource) -> Result<Certificates, ServerError> {
        Certificates::open(source, IpAddr::from([192, 0, 2, 1]))
    }

    /// Writes a certificate for `name` that expires in `year`, and returns it.
    fn write(directory: &Path, name: &str, year: i32) -> ConsoleCertificate {
        let key = KeyPair::generate().unwrap();
        let mut parameters = CertificateParams::new([name.to_owned()]).unwrap();
        parameters.not_after = date_time_ymd(year, 1, 1);
        let signed = parameters.self_signed(&key).unwrap();
        fs::write(directory.join("certificate.pem"), signed.pem()).unwrap();
        fs::write(directory.join("key.pem"), key.serialize_pem()).unwrap();
        ConsoleCertificate {
            shared_addresses: Vec::new(),
            self_signed: false,
            chain: vec![signed.der().to_vec()],
            key: key.serialize_der(),
        }
    }

    #[test]
    fn a_self_signed_certificate_is_kept_until_it_expires() {
        let state = tempfile::tempdir().unwrap();
        let start = || open(CertificateSource::SelfSigned(state.path().into())).unwrap();
        let first = start().choose(None);
        assert!(has_name(&first, "localhost") && has_name(&first, "192.0.2.1"));
        let key = fs::metadata(state.path().join("key.pem")).unwrap();
        assert_eq!(key.mode() & 0o777, 0o600);
        assert_eq!(start().choose(None).cert, first.cert);
        write(state.path(), "old.test", 2020);
        assert!(has_name(&start().choose(None), "localhost"));
    }

    #[test]
    fn changed_files_are_read_again_unless_they_are_unusable() {
        let directory = tempfile::tempdir().unwrap();
        let [cert, key] = ["certificate.pem", "key.pem"].map(|name| directory.path().join(name));
        let source = CertificateSource::Files {
            cert,
            key: key.clone(),
        };
        write(directory.path(), "a.test", 2090);
        let certificates = open(source.clone()).unwrap();
        write(directory.path(), "a-longer-name.test", 2090);
        assert!(has_name(&certificates.choose(None), "a-longer-name.test"));
        fs::write(key, KeyPair::generate().unwrap().serialize_pem()).unwrap();
        assert!(has_name(&certificates.choose(None), "a-longer-name.test"));
        let error = open(source).unwrap_err().to_string();
        assert!(error.contains("key.pem: cannot use this key"), "{error}");
    }

    #[test]
    fn the_acme_certificate_is_for_clients_that_name_it() {
        let [state, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let certificates = open(CertificateSource::SelfSigned(state.path().into())).unwrap();
        let is_acme = |name| has_name(&certificates.choose(name), "console.test");
        certificates.adopt(write(other.path(), "console.test", 2090));
        assert!(is_acme(Some("console.test")));
        assert!(!is_acme(Some("other.test")) && !is_acme(None));
        certificates.adopt(ConsoleCertificate::default());
        assert!(!is_acme(Some("console.test")));
    }
}
