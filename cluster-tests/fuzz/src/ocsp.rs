//! Fuzzes OCSP responses (RFC 6960). They arrive over plain HTTP, so anyone can forge them.

use crate::certificates::NOW;
use evergate_ike::certificate::{
    Certificate,
    ocsp::{NONCE_LEN, OcspQuery},
};
use std::sync::OnceLock;

const NONCE: [u8; NONCE_LEN] = [7; NONCE_LEN];

/// Every response that the issuer and its responder ever signed. They were made with
/// `openssl ocsp`, and the keys were discarded.
const SIGNED: [&[u8]; 5] = [
    include_bytes!("../trust/ocsp/good-ca.der"),
    include_bytes!("../trust/ocsp/good-ca-key.der"),
    include_bytes!("../trust/ocsp/good-responder.der"),
    include_bytes!("../trust/ocsp/revoked-ca.der"),
    include_bytes!("../trust/ocsp/revoked-responder.der"),
];

struct OcspFixture {
    inquiry: OcspQuery,
    /// Revocation status and expiry time of each signed response.
    said: Vec<(bool, u64)>,
}

fn known() -> &'static OcspFixture {
    static KNOWN: OnceLock<OcspFixture> = OnceLock::new();
    KNOWN.get_or_init(|| {
        let parse = |der: &[u8]| Certificate::parse(der).expect("a certificate");
        let peer = parse(include_bytes!("../trust/ocsp/peer.der"));
        let issuer = parse(include_bytes!("../trust/ocsp/issuer.der"));
        let inquiry = OcspQuery::new(&peer, &issuer, vec![]).expect("they have keys");
        let said = SIGNED.map(|bytes| {
            let answer = inquiry.read(bytes, Some(&NONCE), NOW);
            let answer = answer.expect("it is signed, and for now");
            (answer.revoked, answer.until.0)
        });
        assert_eq!(
            said.map(|(revoked, _)| revoked),
            [false, false, false, true, true]
        );
        OcspFixture {
            inquiry,
            said: said.to_vec(),
        }
    })
}

/// Reads the input as an OCSP response.
///
/// # Panics
/// If a response is accepted without an authorised signature.
pub fn ocsp(input: &[u8]) {
    let known = known();
    if let Ok(answer) = known.inquiry.read(input, Some(&NONCE), NOW) {
        let said = (answer.revoked, answer.until.0);
        assert!(
            known.said.contains(&said),
            "an answer that nobody has signed"
        );
        assert_eq!(answer.of, known.inquiry.of);
    }
}
