//! Wycheproof's key exchanges, as initiator and as responder. It has no vectors for MODP groups.

use super::{Outcome, Vector, run};
use evergate_ike::{
    crypto::{BadPublicValue, Group, KeyPair},
    env::Entropy,
};
use evergate_model::Secret;
use wycheproof::{ecdh, mlkem, xdh};

/// Yields a private value, with as many leading zeros as are asked for.
struct Private(Vec<u8>);

impl Entropy for Private {
    fn fill(&mut self, buf: &mut [u8]) {
        buf.fill(0);
        for (byte, own) in buf.iter_mut().rev().zip(self.0.iter().rev()) {
            *byte = *own;
        }
    }
}

fn outcome(shared: Result<Secret, BadPublicValue>, expected: &[u8]) -> Outcome {
    Outcome::of_output(shared.as_ref().ok().map(Secret::expose), expected)
}

fn in_both_roles(vector: &Vector<'_>, group: Group, public: &[u8]) -> Outcome {
    let private = &mut Private(vector.bytes("private"));
    let shared = KeyPair::generate(group, private).agree(public);
    let answer = group.answer(public, private);
    assert_eq!(shared, answer.map(|(_, shared)| shared));
    outcome(shared, &vector.bytes("shared"))
}

#[test]
fn random_ecp_groups() {
    let all = [
        (ecdh::TestName::EcdhSecp256r1Ecpoint, Group::Ecp256),
        (ecdh::TestName::EcdhSecp384r1Ecpoint, Group::Ecp384),
        (ecdh::TestName::EcdhSecp521r1Ecpoint, Group::Ecp521),
    ];
    let counts = all.map(|(file, group)| {
        run(file.json_data(), |vector| {
            // A KE payload has an uncompressed point without its prefix (RFC 5903 §7).
            let point = vector.bytes("public");
            in_both_roles(vector, group, point.strip_prefix(&[4]).unwrap_or(&point))
        })
    });
    assert_eq!(counts, [355, 790, 661]);
}

#[test]
fn curve25519_and_curve448() {
    let all = [
        (xdh::TestName::X25519, Group::Curve25519),
        (xdh::TestName::X448, Group::Curve448),
    ];
    let counts = all.map(|(file, group)| {
        run(file.json_data(), |vector| {
            let outcome = in_both_roles(vector, group, &vector.bytes("public"));
            // Wycheproof leaves this open, but RFC 8031 does not.
            assert!(outcome == Outcome::Refused || !vector.has_flag("ZeroSharedSecret"));
            outcome
        })
    });
    assert_eq!(counts, [518, 510]);
}

#[test]
fn ml_kem_as_initiator() {
    let all = [
        (mlkem::TestName::MlKem512, Group::MlKem512),
        (mlkem::TestName::MlKem768, Group::MlKem768),
        (mlkem::TestName::MlKem1024, Group::MlKem1024),
    ];
    let counts = all.map(|(file, group)| {
        run(file.json_data(), |vector| {
            // The seed is our own, and so has the right length.
            let seed = vector.bytes("seed");
            if seed.len() != 64 {
                return Outcome::Inapplicable;
            }
            let pair = KeyPair::generate(group, &mut Private(seed));
            if vector.is_valid() && pair.public() != vector.bytes("ek") {
                return Outcome::Differs;
            }
            outcome(pair.agree(&vector.bytes("c")), &vector.bytes("K"))
        })
    });
    assert_eq!(counts, [180, 181, 182]);
}

#[test]
fn ml_kem_as_responder() {
    let all = [
        (mlkem::TestName::MlKem512Encaps, Group::MlKem512),
        (mlkem::TestName::MlKem768Encaps, Group::MlKem768),
        (mlkem::TestName::MlKem1024Encaps, Group::MlKem1024),
    ];
    let counts = all.map(|(file, group)| {
        run(file.json_data(), |vector| {
            let answer = group.answer(&vector.bytes("ek"), &mut Private(vector.bytes("m")));
            let output = answer.map(|(ciphertext, shared)| [&ciphertext, shared.expose()].concat());
            Outcome::of_output(
                output.ok(),
                &[vector.bytes("c"), vector.bytes("K")].concat(),
            )
        })
    });
    assert_eq!(counts, [261, 265, 269]);
}
