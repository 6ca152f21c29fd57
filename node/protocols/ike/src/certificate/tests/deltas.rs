//! Delta CRLs (RFC 5280 §5.2.4).

use super::{revocation::revocable, *};
use CertificateError::{RevocationUnknown, Revoked, StatusOutOfReach};

const DELTA: &str = "http://crl.test/between+.crl";
const HOLD: u8 = 6;
const RELEASE: u8 = 8;

fn tlv(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let value = parts.concat();
    let [high, low] = u16::try_from(value.len()).unwrap().to_be_bytes();
    let head = match (high, low) {
        (0, ..0x80) => vec![tag, low],
        (0, _) => vec![tag, 0x81, low],
        _ => vec![tag, 0x82, high, low],
    };
    [head, value].concat()
}

/// An extension below id-ce.
fn extension(arc: u8, value: &[u8]) -> Vec<u8> {
    tlv(0x30, &[&tlv(6, &[&[0x55, 0x1d, arc]]), &tlv(4, &[value])])
}

/// A CRL that is valid until 2027. It lists the peer if there is a reason.
fn list(issuer: &Issued, number: u8, kind: &[u8], reason: Option<u8>) -> Crl {
    let ecdsa = tlv(
        0x30,
        &[&tlv(6, &[&[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2]])],
    );
    let date = tlv(0x17, &[format!("25{number:02}01000000Z").as_bytes()]);
    let entries = reason.map(|reason| {
        let reason = tlv(0x30, &[&extension(21, &[10, 1, reason])]);
        tlv(0x30, &[&tlv(0x30, &[&[2, 3, 1, 2, 3], &date, &reason])])
    });
    let extensions = tlv(0x30, &[&extension(20, &[2, 1, number]), kind]);
    let signed = tlv(
        0x30,
        &[
            &[2, 1, 1],
            &ecdsa,
            &issuer.certificate().subject,
            &date,
            &tlv(0x17, &[b"270101000000Z"]),
            &entries.unwrap_or_default(),
            &tlv(0xa0, &[&extensions]),
        ],
    );
    let signature = tlv(3, &[&[0], &issuer.sign_octets(&signed)]);
    Crl::parse(&tlv(0x30, &[&signed, &ecdsa, &signature])).unwrap()
}

fn announcing(uri: &str) -> Vec<u8> {
    let name = tlv(0xa0, &[&tlv(0xa0, &[&tlv(0x86, &[uri.as_bytes()])])]);
    extension(46, &tlv(0x30, &[&tlv(0x30, &[&name])]))
}

fn delta_of(base: u8) -> Vec<u8> {
    extension(27, &[2, 1, base])
}

#[test]
fn a_base_that_announces_a_delta_counts_only_with_it() {
    let (_, ca, mut case) = revocable(RevocationPolicy::IfUri, true);
    let base = |reason| list(&ca, 5, &announcing(DELTA), reason);
    let delta = |number, of, reason| list(&ca, number, &delta_of(of), reason);
    assert_eq!(base(None).delta_uris(), [DELTA]);
    let forged = list(&root("between"), 6, &delta_of(5), Some(RELEASE));
    let by_ldap = list(&ca, 5, &announcing("ldap:///delta"), None);
    let cases = [
        (vec![base(None), delta(6, 5, None)], None),
        (vec![base(None), delta(6, 5, Some(1))], Some(Revoked)),
        (vec![base(Some(1)), delta(6, 5, None)], Some(Revoked)),
        (vec![base(Some(HOLD)), delta(6, 5, Some(RELEASE))], None),
        (vec![base(Some(HOLD)), forged], Some(Revoked)),
        // Microsoft's CA gives both the same number, and names an older base.
        (vec![base(None), delta(5, 3, Some(1))], Some(Revoked)),
        // The base has overtaken the delta.
        (
            vec![base(Some(1)), delta(4, 3, Some(RELEASE))],
            Some(Revoked),
        ),
        (vec![base(None), delta(4, 3, Some(HOLD))], None),
        // One of the two is missing.
        (vec![base(None)], Some(RevocationUnknown)),
        (vec![delta(6, 5, None)], Some(RevocationUnknown)),
        (vec![base(None), delta(7, 6, None)], Some(RevocationUnknown)),
        (vec![delta(6, 5, Some(1))], Some(Revoked)),
        (vec![base(None), delta(7, 6, Some(1))], Some(Revoked)),
        (vec![by_ldap], Some(StatusOutOfReach)),
    ];
    for (n, (lists, expected)) in cases.into_iter().enumerate() {
        case.crls = Some(lists);
        assert_eq!(case.run().err(), expected, "case {n}");
    }
}
