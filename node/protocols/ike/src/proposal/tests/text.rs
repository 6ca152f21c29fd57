//! Proposals as text.

use super::*;

#[test]
fn keywords_are_strongswans() {
    assert_eq!(
        ike("aes256gcm16-chacha20poly1305-prfsha384-x25519-ecp256"),
        IkeProposal {
            encryption: vec![AES256, Encryption::ChaCha20Poly1305],
            integrity: vec![],
            prf: vec![Prf::HmacSha384],
            groups: vec![Group::Curve25519, Group::Ecp256],
            additional: AdditionalKeOptions::default(),
        }
    );
    assert_eq!(
        ike("curve25519-prfsha512-aes128gcm128-prfsha256-modp2048-x25519-aes256gcm128"),
        IkeProposal {
            encryption: vec![AES128, AES256],
            integrity: vec![],
            prf: vec![Prf::HmacSha512, Prf::HmacSha256],
            groups: vec![Group::Curve25519, Group::Modp2048],
            additional: AdditionalKeOptions::default(),
        }
    );
    assert_eq!(
        esp("aes256gcm16-x25519-esn-noesn"),
        EspProposal {
            encryption: vec![AES256],
            integrity: vec![],
            groups: vec![Group::Curve25519],
            additional: AdditionalKeOptions::default(),
            esn: vec![true, false],
            responder_only: false,
        }
    );
    assert_eq!(esp("aes128gcm16").esn, [false]);
    assert_eq!(esp("aes128gcm16").groups, []);
}

#[test]
fn other_texts_are_refused_with_the_reason() {
    let unknown = |word: &str| ProposalError::Unknown(word.to_owned());
    let misplaced = |word: &str| ProposalError::Misplaced(word.to_owned());
    let missing = ProposalError::Missing;
    for (text, want) in [
        ("", unknown("")),
        ("aes256gcm16--x25519", unknown("")),
        ("3des-sha256-modp2048", unknown("3des")),
        ("aes512gcm16-prfsha256-x25519", unknown("aes512gcm16")),
        ("aes256gcm-prfsha256-x25519", unknown("aes256gcm")),
        ("aes256-sha256-modp1024", unknown("modp1024")),
        ("aes256-sha256-modp2048-ke0_x448", unknown("ke0_x448")),
        ("aes256-sha256-modp2048-ke8_x448", unknown("ke8_x448")),
        ("aes256-sha256-modp2048-ke1_x44", unknown("ke1_x44")),
        ("aes256gcm16-aes256-sha256-x25519", ProposalError::Mixed),
        (
            "aes256gcm16iiv-prfsha256-x25519",
            misplaced("aes256gcm16iiv"),
        ),
        (
            "aes256-prfsha256-x25519",
            missing("an integrity algorithm (such as sha256)"),
        ),
        ("aes256gmac-prfsha256-x25519", misplaced("aes256gmac")),
        ("AES256GCM16-prfsha256-x25519", unknown("AES256GCM16")),
        ("aes256gcm16-prfsha256-x25519-esn", misplaced("esn")),
        ("prfsha256-x25519", missing("an encryption algorithm")),
        (
            "aes256gcm16-x25519",
            missing("a pseudo-random function (such as prfsha384)"),
        ),
        (
            "aes256gcm16-prfsha256",
            missing("a key exchange method (such as x25519)"),
        ),
    ] {
        assert_eq!(text.parse::<IkeProposal>(), Err(want), "{text}");
    }
    for (text, want) in [
        ("aes256gcm16-prfsha256", misplaced("prfsha256")),
        ("x25519-esn", missing("an encryption algorithm")),
        ("aes256gcm16-md5", unknown("md5")),
        ("aes256", missing("an integrity algorithm (such as sha256)")),
        ("aes256-sha256-aes256gcm16", ProposalError::Mixed),
    ] {
        assert_eq!(text.parse::<EspProposal>(), Err(want), "{text}");
    }
}

#[test]
fn keywords_of_all_kinds() {
    let key_bits = 192;
    let ike_of = |text: &str| (ike(text).encryption, ike(text).integrity, ike(text).prf);
    assert_eq!(
        ike_of("aes192-aes-sha256-sha2_384-modp3072"),
        (
            vec![
                Encryption::AesCbc { key_bits },
                Encryption::AesCbc { key_bits: 128 }
            ],
            vec![Integrity::HmacSha256, Integrity::HmacSha384],
            vec![Prf::HmacSha256, Prf::HmacSha384],
        )
    );
    assert_eq!(
        ike_of("aes192ctr-aesxcbc-aescmac-sha1-prfaescmac-x448"),
        (
            vec![Encryption::AesCtr { key_bits }],
            vec![Integrity::AesXcbc, Integrity::AesCmac, Integrity::HmacSha1],
            vec![Prf::AesCmac],
        )
    );
    // With AEADs an integrity algorithm only stands for its pseudo-random function.
    assert_eq!(
        ike_of("aes192gcm96-aes192ccm8-aes192ccm128-sha512-ecp521"),
        (
            vec![
                Encryption::AesGcm12 { key_bits },
                Encryption::AesCcm8 { key_bits },
                Encryption::AesCcm16 { key_bits },
            ],
            vec![],
            vec![Prf::HmacSha512],
        )
    );
    assert_eq!(esp("aes256gcm16iiv-sha256").integrity, []);
    assert_eq!(parse_ike("default"), Ok(default_ike()));
    assert_eq!(parse_esp("default"), Ok(default_esp()));
    assert_eq!(parse_esp("aes256gcm16").unwrap().len(), 1);
}

#[test]
fn defaults_are_written_as_they_would_be_configured() {
    let text = |p: &[IkeProposal]| p.iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(
        text(&default_ike()),
        [
            "aes256gcm16-chacha20poly1305-aes128gcm16-prfsha384-prfsha256-prfsha512-x25519-ecp256-ecp384-modp3072-modp2048-ke1_mlkem768",
            "aes256gcm16-chacha20poly1305-aes128gcm16-prfsha384-prfsha256-prfsha512-x25519-ecp256-ecp384-modp3072-modp2048",
            "aes256-aes128-sha256-sha384-sha512-prfsha384-prfsha256-prfsha512-x25519-ecp256-ecp384-modp3072-modp2048",
        ]
    );
    let text = |p: &[EspProposal]| p.iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(
        text(&default_esp()),
        [
            "aes256gcm16-chacha20poly1305-aes128gcm16-esn-noesn",
            "aes256-aes128-sha256-sha384-sha512-esn-noesn",
            "aes256-aes128-sha1-esn-noesn",
        ]
    );
}
