//! A server that has the CRL of another trusted CA.

use super::*;
use rcgen::{DnType, PublicKeyData};

struct Ca(CertificateParams, KeyPair);

impl Ca {
    fn new(name: &str, dir: &Path) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        std::fs::write(dir.join(name), certificate.pem()).unwrap();
        Self(params, key)
    }

    fn key(&self) -> Vec<u8> {
        self.1.subject_public_key_info()
    }

    fn list(&self, year: i32) -> Vec<u8> {
        let crl = CertificateRevocationListParams {
            this_update: date_time_ymd(year, 1, 1),
            next_update: date_time_ymd(2030, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let signed = crl.signed_by(&Issuer::from_params(&self.0, &self.1));
        signed.unwrap().der().to_vec()
    }
}

#[tokio::test]
async fn only_the_ca_of_an_address_can_give_it_a_new_signer() {
    let dir = tempfile::tempdir().unwrap();
    let [own, other, issuing, successor] =
        ["own", "other", "issuing", "successor"].map(|name| Ca::new(name, dir.path()));
    let path = dir.path().join("ca.crl");
    let uris = [format!("file:{}", path.display())];
    let log = memory_log();
    let trust = async |version, name: &str| {
        let text = format!(
            "[authorities.a]\ncacert = '{name}'\ncrl_uris = {uris:?}\n\
             [authorities.b]\ncacert = 'other'"
        );
        let policy = evergate_config::parse(&text, dir.path()).unwrap().policy;
        let set = Command::unguarded_policy(version, Arc::new(policy));
        log.propose(set).await.unwrap();
    };
    let fetcher = Fetcher::new(Arc::new(Loopback::default()), log.clone());
    let cache = CrlCache::new(fetcher, MAX_CRL);
    let fails_after_login = async |issuers: &[&Ca]| {
        cache.refresh().await;
        let keys = Vec::from_iter(issuers.iter().map(|ca| ca.key()));
        for crl in cache.at(&uris, &keys, NOW).await {
            crl.is_signed_by(&keys[0]);
        }
        !cache.failures(NOW).is_empty()
    };
    let publish = |list: Vec<u8>| std::fs::write(&path, list).unwrap();
    trust(0, "own").await;
    publish(own.list(2020));
    assert!(!fails_after_login(&[&own]).await);

    for year in [2021, 2022] {
        publish(other.list(year));
        for login in [&other, &other, &own] {
            assert!(fails_after_login(&[login]).await);
        }
        std::fs::remove_file(&path).unwrap();
        assert!(fails_after_login(&[&other]).await);
        let shared = cache.verified().into_iter();
        assert!(shared.map(|(record, _)| record.signer).eq([own.key()]));
    }
    publish(own.list(2023));
    assert!(!fails_after_login(&[&other]).await);

    publish(issuing.list(2024));
    assert!(fails_after_login(&[&own]).await);
    assert!(!fails_after_login(&[&issuing, &own]).await);

    publish(successor.list(2025));
    assert!(fails_after_login(&[&successor]).await);
    trust(1, "successor").await;
    assert!(!fails_after_login(&[&successor]).await);

    // The first login under a new CA does not rely on what was fetched for the former one.
    cache.follow_authorities().await;
    publish(own.list(2026));
    trust(2, "own").await;
    cache.follow_authorities().await;
    let lists = cache.at(&uris, &[own.key()], NOW).await;
    assert!(lists[0].is_signed_by(&own.key()) && cache.failures(NOW).is_empty());
}
