//! Wycheproof's signatures, in AUTH payloads. It has no vectors for RSA with SHA-1.

use super::{Outcome, Vector, run};
use evergate_ike::{
    signature::{Constraint, Hash, KeyKind, MlDsa, PeerSignature, Scheme, SigningMethod},
    wire::AuthMethod,
};
use wycheproof::{ecdsa, eddsa, mldsa_verify, rsa_pkcs1_verify, rsa_pss_verify};

fn in_payload(vector: &Vector<'_>, method: AuthMethod, data: &[u8]) -> Outcome {
    let [key, message] = ["publicKeyDer", "msg"].map(|name| vector.bytes(name));
    let signature = PeerSignature::parse(method, data).ok();
    let scheme = signature.and_then(|own| own.verify(&key, &message, &Constraint::default()));
    Outcome::of_verdict(scheme.is_some())
}

/// With the method of RFC 7427, whose encoding does not depend on the kind of key.
fn with_scheme(vector: &Vector<'_>, scheme: Option<Scheme>) -> Outcome {
    let Some(scheme) = scheme else {
        return Outcome::Inapplicable;
    };
    let method = AuthMethod::SIGNATURE;
    let data = SigningMethod { method, scheme }.auth_data(KeyKind::Rsa, &vector.bytes("sig"));
    in_payload(vector, method, &data.unwrap())
}

fn hash(vector: &Vector<'_>) -> Option<Hash> {
    match vector.text("sha") {
        "SHA-256" => Some(Hash::Sha256),
        "SHA-384" => Some(Hash::Sha384),
        "SHA-512" => Some(Hash::Sha512),
        _ => None,
    }
}

#[test]
fn ecdsa_with_the_general_method() {
    use ecdsa::TestName::*;
    let all = [
        EcdsaSecp256r1Sha256,
        EcdsaSecp256r1Sha512,
        EcdsaSecp384r1Sha256,
        EcdsaSecp384r1Sha384,
        EcdsaSecp384r1Sha512,
        EcdsaSecp521r1Sha512,
    ];
    let counts = all.map(|file| {
        run(file.json_data(), |vector| {
            with_scheme(vector, hash(vector).map(Scheme::Ecdsa))
        })
    });
    assert_eq!(counts, [484, 554, 472, 504, 542, 542]);
}

#[test]
fn ecdsa_with_the_methods_of_rfc_4754() {
    use ecdsa::TestName::*;
    let all = [
        (EcdsaSecp256r1Sha256P1363, AuthMethod::ECDSA_256),
        (EcdsaSecp384r1Sha384P1363, AuthMethod::ECDSA_384),
        (EcdsaSecp521r1Sha512P1363, AuthMethod::ECDSA_521),
    ];
    let counts = all.map(|(file, method)| {
        run(file.json_data(), |vector| {
            in_payload(vector, method, &vector.bytes("sig"))
        })
    });
    assert_eq!(counts, [262, 280, 318]);
}

#[test]
fn ed25519() {
    let json = eddsa::TestName::Ed25519.json_data();
    let count = run(json, |vector| with_scheme(vector, Some(Scheme::Ed25519)));
    assert_eq!(count, 151);
}

#[test]
fn rsa_pkcs1() {
    use rsa_pkcs1_verify::TestName::*;
    let all = [
        Rsa2048Sha256,
        Rsa2048Sha384,
        Rsa2048Sha512,
        Rsa3072Sha256,
        Rsa3072Sha384,
        Rsa3072Sha512,
        Rsa4096Sha256,
        Rsa4096Sha384,
        Rsa4096Sha512,
        Rsa8192Sha256,
        Rsa8192Sha384,
        Rsa8192Sha512,
    ];
    let counts = all.map(|file| {
        run(file.json_data(), |vector| {
            with_scheme(vector, hash(vector).map(Scheme::RsaPkcs1))
        })
    });
    assert_eq!(counts.iter().sum::<usize>(), 3106);
}

#[test]
fn rsa_pss() {
    use rsa_pss_verify::TestName::*;
    let all = [
        RsaPss2048Sha256Mgf1SaltLen0,
        RsaPss2048Sha256Mgf1SaltLen0WithParams,
        RsaPss2048Sha256Mgf1SaltLen32,
        RsaPss2048Sha256Mgf1SaltLen32WithParams,
        RsaPss2048Sha384Mgf1SaltLen48,
        RsaPss3072Sha256Mgf1SaltLen32,
        RsaPss3072Sha256Mgf1SaltLen32WithParams,
        RsaPss4096Sha256Mgf1SaltLen32,
        RsaPss4096Sha384Mgf1SaltLen48,
        RsaPss4096Sha512Mgf1SaltLen32,
        RsaPss4096Sha512Mgf1SaltLen32WithParams,
        RsaPss4096Sha512Mgf1SaltLen64,
        RsaPss4096Sha512Mgf1SaltLen64WithParams,
        RsaPssmisc,
        RsaPssmiscWithParams,
    ];
    let counts = all.map(|file| {
        run(file.json_data(), |vector| {
            let hash = hash(vector).filter(|_| vector.text("mgfSha") == vector.text("sha"));
            let outcome = with_scheme(vector, hash.map(Scheme::RsaPss));
            // A deviation: a signature by the right key may have a salt of any length.
            if vector.text("comment").starts_with("s_len changed") {
                assert_eq!(outcome, Outcome::Accepted);
                return Outcome::Inapplicable;
            }
            outcome
        })
    });
    assert_eq!(counts.iter().sum::<usize>(), 1698);
}

#[test]
fn ml_dsa() {
    use mldsa_verify::TestName::*;
    let all = [
        (MlDsa44Verify, MlDsa::P44),
        (MlDsa65Verify, MlDsa::P65),
        (MlDsa87Verify, MlDsa::P87),
    ];
    let counts = all.map(|(file, set)| {
        run(file.json_data(), |vector| {
            // IKEv2 has an empty context.
            let scheme = vector.text("ctx").is_empty().then_some(Scheme::MlDsa(set));
            with_scheme(vector, scheme)
        })
    });
    assert_eq!(counts, [173, 203, 234]);
}
