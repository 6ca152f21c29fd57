//! Wycheproof's ciphers and MACs. It has no vectors for AES-CTR and AES-XCBC, and those for GMAC do
//! not cover the IV as RFC 4543 does.

use super::{Outcome, Vector, run};
use evergate_ike::crypto::{AssociatedData, Cipher, Encryption, Integrity, Key, Prf};
use wycheproof::{aead, hkdf, mac};

/// The part of a nonce that is on the wire, in bytes. The salt precedes it.
const IV_LEN: usize = 8;

/// Opens a vector, and seals a valid one. A shorter ICV of GCM is a prefix of the vector's tag.
fn with_aead(vector: &Vector<'_>, encryption: Encryption) -> Outcome {
    let nonce = vector.bytes("iv");
    let tag = vector.bytes("tag");
    let is_shortened = tag.len() > encryption.icv_len();
    if nonce.len() != encryption.salt_len() + IV_LEN || (is_shortened && !vector.is_valid()) {
        return Outcome::Inapplicable;
    }
    let (salt, iv) = nonce.split_last_chunk::<IV_LEN>().unwrap();
    let key = Key::new(encryption.into(), &[&vector.bytes("key"), salt].concat()).unwrap();
    let number = u64::from_be_bytes(*iv);
    let iv = &iv[..encryption.iv_len()];
    let associated = AssociatedData {
        aead: &vector.bytes("aad"),
        before: &[],
        after: &[],
    };
    let sealed = [&vector.bytes("ct"), &tag[..encryption.icv_len()]].concat();
    let mut text = sealed.clone();
    if key.open(number, &associated, iv, &mut text).is_err() {
        return Outcome::Refused;
    }
    let (plain, icv) = text.split_at_mut(sealed.len() - encryption.icv_len());
    if *plain != vector.bytes("msg") {
        return Outcome::Differs;
    }
    icv.fill(0);
    key.seal(number, &associated, &mut iv.to_vec(), plain, icv);
    Outcome::of_output(Some(text), &sealed)
}

fn key_bits(vector: &Vector<'_>) -> u16 {
    vector.number("keySize").try_into().unwrap()
}

#[test]
fn aes_gcm() {
    let all: [fn(u16) -> Encryption; 4] = [
        |key_bits| Encryption::AesGcm16 { key_bits },
        |key_bits| Encryption::AesGcm16Iiv { key_bits },
        |key_bits| Encryption::AesGcm12 { key_bits },
        |key_bits| Encryption::AesGcm8 { key_bits },
    ];
    let counts = all.map(|of| {
        run(aead::TestName::AesGcm.json_data(), |vector| {
            with_aead(vector, of(key_bits(vector)))
        })
    });
    assert_eq!(counts, [197, 197, 116, 116]);
}

#[test]
fn aes_ccm() {
    let count = run(aead::TestName::AesCcm.json_data(), |vector| {
        let key_bits = key_bits(vector);
        match vector.number("tagSize") {
            128 => with_aead(vector, Encryption::AesCcm16 { key_bits }),
            96 => with_aead(vector, Encryption::AesCcm12 { key_bits }),
            64 => with_aead(vector, Encryption::AesCcm8 { key_bits }),
            _ => Outcome::Inapplicable,
        }
    });
    assert_eq!(count, 18);
}

#[test]
fn chacha20_poly1305() {
    let all = [
        Encryption::ChaCha20Poly1305,
        Encryption::ChaCha20Poly1305Iiv,
    ];
    let json = aead::TestName::ChaCha20Poly1305.json_data();
    let counts = all.map(|encryption| run(json, |vector| with_aead(vector, encryption)));
    assert_eq!(counts, [316, 316]);
}

/// RFC 7518 §5.2 combines CBC and HMAC as ESP does. The length of the associated data takes the
/// place of the high half of an extended sequence number.
fn with_cbc(vector: &Vector<'_>, integrity: Integrity) -> Outcome {
    let keys = vector.bytes("key");
    let (mac_key, key) = keys.split_at(keys.len() / 2);
    let cipher = Cipher {
        encryption: Encryption::AesCbc {
            key_bits: key_bits(vector) / 2,
        },
        integrity: Some(integrity),
    };
    // HMAC pads its key with zeros anyway.
    let mut material = [key, mac_key].concat();
    material.resize(cipher.material_len(), 0);
    let before = vector.bytes("aad");
    let associated = AssociatedData {
        aead: &[],
        before: &before,
        after: &(8 * before.len() as u64).to_be_bytes(),
    };
    let mut text = [vector.bytes("ct"), vector.bytes("tag")].concat();
    let key = Key::new(cipher, &material).unwrap();
    let opened = key.open(0, &associated, &vector.bytes("iv"), &mut text);
    let plain = vector.bytes("msg");
    Outcome::of_output(opened.ok().map(|()| &text[..plain.len()]), &plain)
}

#[test]
fn aes_cbc_with_hmac() {
    let all = [
        (aead::TestName::Aes128CbcHmacSha256, Integrity::HmacSha256),
        (aead::TestName::Aes192CbcHmacSha384, Integrity::HmacSha384),
        (aead::TestName::Aes256CbcHmacSha512, Integrity::HmacSha512),
    ];
    let counts = all.map(|(file, mac)| run(file.json_data(), |vector| with_cbc(vector, mac)));
    assert_eq!(counts, [94, 94, 94]);
}

#[test]
fn pseudo_random_functions() {
    let all = [
        (mac::TestName::HmacSha1, Prf::HmacSha1),
        (mac::TestName::HmacSha256, Prf::HmacSha256),
        (mac::TestName::HmacSha384, Prf::HmacSha384),
        (mac::TestName::HmacSha512, Prf::HmacSha512),
        (mac::TestName::AesCmac, Prf::AesCmac),
    ];
    let counts = all.map(|(file, prf)| {
        run(file.json_data(), |vector| {
            // RFC 4615 §3 derives a key of 128 bits from any other.
            if prf == Prf::AesCmac && key_bits(vector) != 128 {
                return Outcome::Inapplicable;
            }
            let output = prf.compute(&vector.bytes("key"), &[&vector.bytes("msg")]);
            Outcome::of_verdict(output.expose().starts_with(&vector.bytes("tag")))
        })
    });
    assert_eq!(counts, [170, 174, 174, 174, 102]);
}

/// The expansion of HKDF (RFC 5869 §2.3) is prf+ (RFC 7296 §2.13).
#[test]
fn key_derivation() {
    let all = [
        (hkdf::TestName::HkdfSha1, Prf::HmacSha1),
        (hkdf::TestName::HkdfSha256, Prf::HmacSha256),
        (hkdf::TestName::HkdfSha384, Prf::HmacSha384),
        (hkdf::TestName::HkdfSha512, Prf::HmacSha512),
    ];
    let counts = all.map(|(file, prf)| {
        run(file.json_data(), |vector| {
            // No suite asks for so much.
            if vector.has_flag("SizeTooLarge") {
                return Outcome::Inapplicable;
            }
            let seed = prf.compute(&vector.bytes("salt"), &[&vector.bytes("ikm")]);
            let output = prf.expand(
                seed.expose(),
                &[&vector.bytes("info")],
                vector.number("size"),
            );
            Outcome::of_output(Some(output.expose()), &vector.bytes("okm"))
        })
    });
    assert_eq!(counts, [84, 83, 80, 80]);
}
