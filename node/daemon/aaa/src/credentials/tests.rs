use super::{
    keys::{KeyStore, SignError},
    *,
};
use crate::revocation::tests::{Loopback, memory_log};
use evergate_config::read_private_key;
use evergate_ike::{
    policy::PrivateKey,
    signature::{Hash, MlDsa},
};
use rcgen::{
    KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512, PKCS_ED25519,
    PKCS_ML_DSA_44, PKCS_ML_DSA_65, PKCS_ML_DSA_87, PKCS_RSA_SHA256, SignatureAlgorithm,
};

/// A new private key for signatures of this kind.
fn key(algorithm: &'static SignatureAlgorithm) -> PrivateKey {
    let pem = KeyPair::generate_for(algorithm).unwrap().serialize_pem();
    read_private_key("k", pem.as_bytes(), None).unwrap()
}

#[test]
fn signatures_verify_under_their_public_key() {
    let store = KeyStore::default();
    let all = [Hash::Sha256, Hash::Sha384, Hash::Sha512];
    let rsa = key(&PKCS_RSA_SHA256);
    let p521 = key(&PKCS_ECDSA_P521_SHA512);
    let of_rsa = all
        .iter()
        .flat_map(|h| [Scheme::RsaPkcs1(*h), Scheme::RsaPss(*h)]);
    let mut cases: Vec<(PrivateKey, Scheme)> = of_rsa.map(|s| (rsa.clone(), s)).collect();
    cases.push((rsa, Scheme::RsaSha1));
    cases.extend(all.map(|h| (p521.clone(), Scheme::Ecdsa(h))));
    let p256 = key(&PKCS_ECDSA_P256_SHA256);
    cases.push((p256.clone(), Scheme::Ecdsa(Hash::Sha256)));
    cases.push((key(&PKCS_ECDSA_P384_SHA384), Scheme::Ecdsa(Hash::Sha384)));
    cases.push((key(&PKCS_ED25519), Scheme::Ed25519));
    let of_ml_dsa = [&PKCS_ML_DSA_44, &PKCS_ML_DSA_65, &PKCS_ML_DSA_87].map(key);
    cases.extend(of_ml_dsa.into_iter().zip(MlDsa::ALL.map(Scheme::MlDsa)));
    for (key, scheme) in cases {
        // Twice: uncached, then cached.
        for _ in 0..2 {
            let signature = store.sign(&key, scheme, b"octets").unwrap();
            assert!(scheme.verify(&key.spki, b"octets", &signature), "{scheme}");
            assert!(!scheme.verify(&key.spki, b"other", &signature), "{scheme}");
        }
    }
    for scheme in [
        Scheme::Ed25519,
        Scheme::MlDsa(MlDsa::P44),
        Scheme::Ecdsa(Hash::Sha384),
        Scheme::RsaPkcs1(Hash::Sha256),
    ] {
        assert_eq!(store.sign(&p256, scheme, b""), Err(SignError::Scheme));
    }
}

#[tokio::test]
async fn a_key_that_is_gone_signs_nothing() {
    let me = evergate_state::Owner {
        member: "m1".into(),
        incarnation: 1,
    };
    let credentials = MemberAuthenticator::new(
        memory_log(),
        Arc::new(Loopback::default()),
        0,
        "/nonexistent".into(),
        Arc::new(Radius::new(me)),
    );
    let policy = Arc::new(Policy::default());
    let signed = credentials.sign(policy, "gone".to_owned(), Scheme::Ed25519, vec![1]);
    assert_eq!(signed.await, None);
}
