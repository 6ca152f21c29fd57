//! Revocations by OCSP: the responder is that of OpenSSL.

use crate::credentials::certificates::{is_refused, is_unanswered, judged};
use crate::ike::establish::both_families;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::duo::{C1, Duo};
use evergate_cluster_tests::invariant::has_nothing;
use evergate_cluster_tests::ocsp::{Responder, Status, name_responder};
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::{Endpoint, Spis};

/// Starts a strict member and a peer whose certificate names a responder that reports this status.
/// A CRL covers the intermediate CA.
fn told(pki: &Pki, status: Option<Status>) -> Result<(Duo, Responder)> {
    let peer = pki.issue_with("peer1.test", Key::P256, name_responder)?;
    let [root, _] = pki.revoke(&[])?;
    let list = format!("file:{}", root.display());
    let duo = judged(pki, peer.clone(), "strict", &[list])?;
    let known: Vec<_> = status.iter().map(|status| (&peer, *status)).collect();
    let responder = Responder::start(&duo.lab, "gw", pki, &known)?;
    Ok((duo, responder))
}

#[drill]
fn a_responder_tells() -> Result<()> {
    for by_member in [false, true] {
        let pki = Pki::new("root", Key::P256)?;
        let (duo, _responder) = told(&pki, Some(Status::Good))?;
        if by_member {
            duo.member.initiate(C1, C1)?;
        } else {
            duo.peer.initiate(C1, C1)?;
        }
        duo.agree(1)?;
        both_families(&duo)?;
        duo.finish()?;
    }
    Ok(())
}

#[drill]
fn a_responder_tells_of_a_revocation() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let (duo, _responder) = told(&pki, Some(Status::Revoked))?;
    is_refused(&duo, "the certificate or an issuer was revoked")?;
    has_nothing(&Spis::of(&duo.member.sas()?).child)?;
    duo.finish().map(drop)
}

#[drill]
fn a_responder_that_knows_nothing_tells_nothing() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let (duo, _responder) = told(&pki, None)?;
    is_unanswered(&duo)?;
    let log = duo.member.log()?;
    assert!(
        log.contains("the responder does not know the certificate"),
        "{log}"
    );
    duo.finish().map(drop)
}
