//! Fuzzes certificates, signatures and CRLs, as received from a peer or a server.

use crate::configuration::policy;
use arbitrary::Unstructured;
use evergate_ike::{
    certificate::{
        Certificate, Crl, PeerCredentials, RevocationData, Verification, VerifiedIdentity,
    },
    identity::Identity,
    policy::Policy,
    signature::PeerSignature,
    wire::AuthMethod,
};
use evergate_model::UnixMillis;
use std::{path::Path, sync::OnceLock};

/// The octets that AUTH signs.
pub(crate) const OCTETS: &[u8] = b"octets of RFC 7296, section 2.15";

/// The identity that the peer claims.
pub(crate) const NAME: &str = "peer.test";

/// The current time, fixed in 2027.
pub(crate) const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

/// Type tags for the parts of the input.
pub(crate) mod part {
    pub(crate) const CERTIFICATE: u8 = 0;
    pub(crate) const CRL: u8 = 1;
    pub(crate) const AUTH: u8 = 2;
}

/// Reads the input as a sequence of parts. Each has a type byte, a byte for the CERT payload
/// encoding or authentication method, a two-byte length, and its data.
///
/// # Panics
/// If a peer is accepted without a chain of signatures from the root to the octets of its AUTH.
pub fn certificates(input: &[u8]) {
    let mut rest = Unstructured::new(input);
    let mut sent = Vec::new();
    let mut crls = Vec::new();
    let mut signed = None;
    while let Some((kind, detail, bytes)) = next(&mut rest) {
        match kind % 3 {
            part::CERTIFICATE => {
                if let Ok(certificate) = Certificate::parse(bytes) {
                    look(&certificate);
                }
                sent.push((detail, bytes));
            }
            part::CRL => crls.extend(Crl::parse(bytes)),
            _ => {
                signed = PeerSignature::parse(AuthMethod(detail), bytes)
                    .ok()
                    .or(signed)
            }
        }
    }
    let Ok(evidence) = PeerCredentials::collect(sent.into_iter()) else {
        return;
    };
    let Some(signed) = signed else { return };
    let crls: Vec<&Crl> = crls.iter().take(16).collect();
    for connection in ["strict", "ifuri", "relaxed"] {
        let question = Verification {
            id: NAME.parse::<Identity>().expect("a name"),
            credentials: evidence.clone(),
            signed: signed.clone(),
            octets: OCTETS.to_vec(),
            candidates: vec![connection.to_owned()],
            round: 0,
        };
        let known = RevocationData {
            crls: &crls,
            ..RevocationData::default()
        };
        for known in [None, Some(known)] {
            if let Ok(verified) = question.run(trust(), NOW, known) {
                assert_eq!(verified.connection, connection);
                check_chain(&verified);
                let replayed = Verification {
                    octets: b"octets of another exchange".to_vec(),
                    ..question.clone()
                };
                let again = replayed.run(trust(), NOW, known);
                assert!(again.is_err(), "the signature is good for other octets");
                let _ = question.sources(&verified, trust());
            }
        }
    }
}

/// Checks an accepted path once more, without the code that has built and validated it.
fn check_chain(verified: &VerifiedIdentity) {
    let leaf = verified.certificate.as_ref().expect("no key is pinned");
    assert!(leaf.names.iter().any(|name| name.to_string() == NAME));
    let mut subject = leaf;
    for issuer in &verified.issuers {
        assert!((subject.not_before..=subject.not_after).contains(&NOW));
        assert!(subject.is_signed_by(&issuer.spki), "a forgery is accepted");
        subject = issuer;
    }
    let root = include_bytes!("../trust/root.der");
    assert!(subject.der == root, "the path ends at another root");
}

fn next<'a>(rest: &mut Unstructured<'a>) -> Option<(u8, u8, &'a [u8])> {
    if rest.is_empty() {
        return None;
    }
    let (kind, detail, high, low) = rest.arbitrary::<(u8, u8, u8, u8)>().ok()?;
    let len = usize::from(u16::from_be_bytes([high, low])).min(rest.len());
    Some((kind, detail, rest.bytes(len).ok()?))
}

/// Exercises the certificate operations other than verification.
fn look(certificate: &Certificate) {
    let _ = (certificate.key_hash(), certificate.is_self_issued());
    for id in certificate
        .names
        .iter()
        .cloned()
        .chain(certificate.subject_id())
    {
        let text = id.to_string();
        let _ = text.parse::<Identity>();
    }
}

fn trust() -> &'static Policy {
    static TRUST: OnceLock<Policy> = OnceLock::new();
    TRUST.get_or_init(|| {
        let connection = |revocation| {
            format!("[connections.{revocation}]\nremote = {{ auth = 'pubkey', revocation = '{revocation}' }}\n")
        };
        let text = ["strict", "ifuri", "relaxed"].map(connection).concat();
        let text = format!("{text}[authorities.root]\ncacert = 'root.der'\n");
        policy(&text, Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/trust")))
    })
}
