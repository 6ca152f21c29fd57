//! Certificates: every key type, from either side, with an intermediate CA, plus rejection cases.

use crate::ike::establish::both_families;
use crate::ike::refusals::told;
use crate::people::addresses::Crowd;
use evergate_cluster_tests::connection::{Auth, Connection};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::invariant::{has_nothing, refused};
use evergate_cluster_tests::lab::{Family::V4, Lab};
use evergate_cluster_tests::pki::{Certificate, Key, Pki};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp::{self, InUdp, Plain};
use evergate_cluster_tests::wire::{Exchange, Kind, drop_ip_fragments};
use evergate_cluster_tests::{Result, secs, until};
use rcgen::CrlDistributionPoint;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};

/// The initiator.
#[derive(Clone, Copy, PartialEq)]
enum By {
    Peer,
    Member,
}
use By::{Member, Peer};

/// Establishes a tunnel, and lets the other side rekey.
fn runs(by: By, setup: &Setup) -> Result<Duo> {
    let duo = Duo::start(setup)?;
    match by {
        Peer => duo.peer.initiate(C1, C1)?,
        Member => duo.member.initiate(C1, C1)?,
    }
    duo.agree(1)?;
    both_families(&duo)?;
    Ok(duo)
}

fn row(by: By, key: Key, auth: &str, esp: Esp) -> Result<()> {
    let pki = Pki::new("root", key)?;
    let mut setup = Setup::new(V4);
    setup.esp = esp;
    setup.certify(&pki, key, auth)?;
    let duo = runs(by, &setup)?;
    let log = duo.peer.log()?;
    let verified = |line: &str| {
        line.contains("authentication of 'gw.test' with ") && line.ends_with(" successful")
    };
    assert!(log.lines().any(verified), "{log}");
    duo.finish().map(drop)
}

macro_rules! matrix {
    ($($(#[drill($($class:tt)*)])? $name:ident: $by:expr, $key:expr, $auth:literal, $esp:expr;)*) => {$(
        #[drill$(($($class)*))?]
        fn $name() -> Result<()> {
            row($by, $key, $auth, $esp)
        }
    )*};
}

matrix! {
    rsa_by_peer: Peer, Key::Rsa, "pubkey", InUdp;
    #[drill(everything)]
    rsa_by_member: Member, Key::Rsa, "rsa-sha512", Plain;
    #[drill(everything)]
    rsa_pss_by_peer: Peer, Key::Rsa, "rsa/pss-sha256", Plain;
    rsa_pss_by_member: Member, Key::Rsa, "rsa/pss-sha384", InUdp;
    #[drill(everything)]
    ecdsa_p256_by_peer: Peer, Key::P256, "pubkey", Plain;
    #[drill(quick)]
    ecdsa_p256_by_member: Member, Key::P256, "pubkey", InUdp;
    ecdsa_p384_by_peer: Peer, Key::P384, "ecdsa", InUdp;
    ecdsa_p521_by_member: Member, Key::P521, "ecdsa", Plain;
    #[drill(everything)]
    ed25519_by_peer: Peer, Key::Ed25519, "pubkey", InUdp;
    ed25519_by_member: Member, Key::Ed25519, "ed25519", Plain;
}

/// Certificates arrive in IKE fragments on a path that has an MTU of 1280 bytes and drops IP
/// fragments.
#[drill]
fn certificates_go_in_fragments() -> Result<()> {
    for by in [Peer, Member] {
        let pki = Pki::new("root", Key::Rsa)?;
        let mut setup = Setup::new(V4);
        (setup.esp, setup.mtu) = (InUdp, 1280);
        setup.certify(&pki, Key::Rsa, "pubkey")?;
        let duo = Duo::start(&setup)?;
        drop_ip_fragments(&duo.lab)?;
        match by {
            Peer => duo.peer.initiate(C1, C1)?,
            Member => duo.member.initiate(C1, C1)?,
        }
        duo.agree(1)?;
        both_families(&duo)?;
        let found = duo.finish()?;
        let of = |n, kind| found.fragments_of(&V4.outer(n), Exchange::Auth, kind);
        let (asks, answers) = if by == Peer { (1, 2) } else { (2, 1) };
        let sent = (of(asks, Kind::Request), of(answers, Kind::Response));
        assert!(sent.0 >= 2 && sent.1 >= 2, "{sent:?}");
        assert_eq!(found.fragments, 0);
    }
    Ok(())
}

#[drill]
fn raw_public_keys() -> Result<()> {
    for (by, key, esp) in [
        (Peer, Key::P256, InUdp),
        (Member, Key::Rsa, InUdp),
        (Peer, Key::Ed25519, Plain),
        (Member, Key::P384, Plain),
    ] {
        let pki = Pki::new("nobody", Key::P256)?;
        let mut setup = Setup::new(V4);
        setup.esp = esp;
        setup.exchange_keys(&pki, key)?;
        let duo = runs(by, &setup)?;
        let log = duo.peer.log()?;
        assert!(
            log.contains("authentication of 'gw.test' with ")
                && !log.contains("received end entity cert"),
            "{log}"
        );
        duo.finish()?;
    }
    Ok(())
}

#[drill]
fn a_raw_public_key_that_nobody_knows() -> Result<()> {
    let pki = Pki::new("nobody", Key::P256)?;
    let mut setup = Setup::new(V4);
    setup.exchange_keys(&pki, Key::P256)?;
    setup.gateway.remote_auth = Auth::RawKey(pki.issue("other.test", Key::P256)?);
    let duo = Duo::start(&setup)?;
    is_refused(
        &duo,
        "the AUTH payload does not verify with the peer's public key",
    )?;
    has_nothing(&Spis::of(&duo.member.sas()?).child)?;
    duo.finish().map(drop)
}

#[drill]
fn ecdsa_by_the_older_method() -> Result<()> {
    by_the_older_method(Key::P256, "with ECDSA-256 signature successful")
}

/// strongSwan signs and verifies with SHA-1 then, as Windows does.
#[drill]
fn rsa_by_the_older_method() -> Result<()> {
    by_the_older_method(Key::Rsa, "with RSA signature successful")
}

fn by_the_older_method(key: Key, success: &str) -> Result<()> {
    for by in [Peer, Member] {
        let pki = Pki::new("root", Key::P256)?;
        let mut setup = Setup::new(V4);
        setup.certify(&pki, key, "pubkey")?;
        // strongSwan neither announces nor uses RFC 7427.
        setup.charon = vec!["signature_authentication = no".to_owned()];
        let duo = runs(by, &setup)?;
        let log = duo.peer.log()?;
        assert!(log.contains(success), "{log}");
        duo.finish()?;
    }
    Ok(())
}

#[drill]
fn a_certificate_of_the_peer_and_a_key_of_ours() -> Result<()> {
    mixed(Peer, |c, peer, _| c.local_auth = Auth::pubkey(peer))
}

#[drill]
fn a_key_of_the_peer_and_a_certificate_of_ours() -> Result<()> {
    mixed(Member, |c, _, member| c.remote_auth = Auth::pubkey(member))
}

fn mixed(by: By, change: impl Fn(&mut Connection, Certificate, Certificate)) -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let mut setup = Setup::new(V4);
    let peer = pki.issue("peer1.test", Key::P256)?;
    let member = pki.issue("gw.test", Key::P256)?;
    change(&mut setup.peer, peer, member);
    setup.gateway = setup.peer.mirrored();
    runs(by, &setup)?.finish().map(drop)
}

#[drill]
fn distinguished_names_as_identities() -> Result<()> {
    for by in [Peer, Member] {
        let pki = Pki::new("root", Key::P256)?;
        let mut setup = Setup::new(V4);
        setup.certify(&pki, Key::P256, "pubkey")?;
        let names = ["C=CH, O=Drill, CN=peer1.test", "C=CH, O=Drill, CN=gw.test"];
        setup.peer.local_id = names[0].to_owned();
        setup.peer.remote_id = names[1].to_owned();
        setup.gateway = setup.peer.mirrored();
        // The certificates encode these names with different string types than the configured text
        // would get.
        setup.gateway.remote_id = "C=CH, O=Drill, CN=*".to_owned();
        setup.gateway.local_id = names[1].to_owned();
        runs(by, &setup)?.finish()?;
    }
    Ok(())
}

/// The peer with this certificate is refused, and the log says why; another with a key is served.
fn certificate_is_refused(
    certificate: Certificate,
    trusted: Certificate,
    cause: &str,
) -> Result<()> {
    let good = Connection::peer(1, V4);
    let mut three = Connection::peer(3, V4);
    three.local_auth = Auth::pubkey(certificate);
    let mut gateway = three.mirrored();
    gateway.remote_auth = Auth::pubkey(trusted);
    let crowd = Crowd::start(&[(good.clone(), good.mirrored()), (three, gateway)], &[])?;
    crowd.peers[0].initiate("c1", "c1")?;
    let before = crowd.member.log()?.len();
    refused(crowd.peers[1].initiate_within("c3", 10))?;
    told(&crowd, before, "AUTHENTICATION_FAILED", cause)?;
    assert_eq!(Spis::of(&crowd.member.sas()?).child.len(), 1);
    crowd.finish()
}

#[drill]
fn a_certificate_of_another_authority() -> Result<()> {
    let ours = Pki::new("ours", Key::P256)?;
    let theirs = Pki::new("theirs", Key::P256)?;
    let own = theirs.issue("peer3.test", Key::P256)?;
    let trusted = ours.issue("peer3.test", Key::P256)?;
    certificate_is_refused(
        own,
        trusted,
        "the certificate of peer3.test is not accepted: the certificate was not issued by a trusted CA",
    )
}

#[drill]
fn an_expired_certificate() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let own = pki.issue_expired("peer3.test", Key::P256)?;
    certificate_is_refused(
        own.clone(),
        own,
        "the certificate of peer3.test is not accepted: the certificate or an issuer has expired",
    )
}

#[drill]
fn a_certificate_of_somebody_else() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let own = pki.issue_with("mallory.test", Key::P256, |_| {})?;
    // strongSwan would not send an identity that its certificate does not have, so the member wants
    // another one.
    let good = Connection::peer(1, V4);
    let mut three = Connection::peer(3, V4);
    three.local_id = "mallory.test".to_owned();
    three.local_auth = Auth::pubkey(own.clone());
    let mut gateway = three.mirrored();
    gateway.remote_id = "peer3.test".to_owned();
    let crowd = Crowd::start(&[(good.clone(), good.mirrored()), (three, gateway)], &[])?;
    let before = crowd.member.log()?.len();
    refused(crowd.peers[1].initiate_within("c3", 10))?;
    told(&crowd, before, "AUTHENTICATION_FAILED", "mallory.test")?;
    crowd.finish()
}

#[drill]
fn a_member_does_not_trust_a_responder_of_another_authority() -> Result<()> {
    let ours = Pki::new("ours", Key::P256)?;
    let theirs = Pki::new("theirs", Key::P256)?;
    let mut setup = Setup::new(V4);
    setup.certify(&theirs, Key::P256, "pubkey")?;
    setup.gateway.remote_auth = Auth::pubkey(ours.issue("peer1.test", Key::P256)?);
    let duo = Duo::start(&setup)?;
    refused(duo.member.initiate(C1, C1))?;
    let why = "of peer1.test is not accepted: the certificate was not issued by a trusted CA";
    until(secs(20), why, || Ok(duo.member.log()?.contains(why)))?;
    until(secs(20), "nothing is left", || {
        Ok(Spis::of(&duo.member.sas()?) == Spis::default())
    })?;
    duo.finish().map(drop)
}

/// Sets up a peer whose certificate the member checks under this revocation policy. `uris` are the
/// CRL locations.
pub(crate) fn judged(pki: &Pki, peer: Certificate, policy: &str, uris: &[String]) -> Result<Duo> {
    let mut setup = Setup::new(V4);
    setup.peer.local_auth = Auth::pubkey(peer);
    setup.peer.remote_auth = Auth::pubkey(pki.issue("gw.test", Key::P256)?);
    setup.gateway = setup.peer.mirrored();
    setup.gateway.revocation = Some((policy.to_owned(), uris.to_vec()));
    Duo::start(&setup)
}

/// The peer is refused, and the log says why.
pub(crate) fn is_refused(duo: &Duo, cause: &str) -> Result<()> {
    is_not_served(duo, 10, cause)?;
    until(secs(20), "the peer is told", || {
        Ok(duo.peer.logged("AUTHENTICATION_FAILED")? > 0)
    })
}

/// Checks the case where revocation status is unavailable: the peer gets no response, so that it
/// retries.
pub(crate) fn is_unanswered(duo: &Duo) -> Result<()> {
    is_not_served(duo, 5, "the revocation status is unknown")?;
    let told = duo.peer.logged("AUTHENTICATION_FAILED")?;
    anyhow::ensure!(told == 0, "the peer was refused");
    Ok(())
}

fn is_not_served(duo: &Duo, seconds: u32, cause: &str) -> Result<()> {
    refused(duo.peer.initiate_within(C1, seconds))?;
    // A cause is logged once, which may have been at an earlier try.
    let tells = |line: &str| line.contains("event=\"negotiation-failed\"") && line.contains(cause);
    until(secs(20), cause, || Ok(duo.member.log()?.lines().any(tells)))
}

#[drill]
fn a_certificate_that_is_revoked_later() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let peer = pki.issue("peer1.test", Key::P256)?;
    let files = pki
        .revoke(&[])?
        .map(|file| format!("file:{}", file.display()));
    let duo = judged(&pki, peer.clone(), "strict", &files)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    duo.peer.terminate(C1)?;
    pki.revoke(&[&peer])?;
    // The file is looked at again after ten seconds.
    until(secs(60), "the list is read again", || {
        let refused = duo.peer.initiate_within(C1, 10).is_err();
        if !refused {
            duo.peer.terminate(C1)?;
        }
        Ok(refused)
    })?;
    is_refused(&duo, "the certificate or an issuer was revoked")?;
    duo.finish().map(drop)
}

#[drill]
fn a_strict_member_wants_to_know() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let duo = judged(&pki, pki.issue("peer1.test", Key::P256)?, "strict", &[])?;
    is_unanswered(&duo)?;
    duo.finish().map(drop)
}

#[drill(idle)]
fn a_list_that_the_certificate_names_is_fetched() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let peer = pki.issue_with("peer1.test", Key::P256, |p| {
        let uris = vec!["http://127.0.0.1:8080/between.crl".to_owned()];
        p.crl_distribution_points = vec![CrlDistributionPoint { uris }];
    })?;
    let [_, list] = pki.revoke(&[&peer])?;
    let duo = judged(&pki, peer, "ifuri", &[])?;
    // No server is listening yet.
    is_unanswered(&duo)?;
    let listener = duo
        .lab
        .on("gw", || Ok(TcpListener::bind("127.0.0.1:8080")?))?;
    std::thread::spawn(move || serve(&listener, &list));
    // A failure is remembered for half a minute.
    until(secs(120), "it is revoked", || {
        std::thread::sleep(secs(2));
        duo.peer.initiate_within(C1, 10).ok();
        Ok(duo
            .member
            .log()?
            .contains("the certificate or an issuer was revoked"))
    })?;
    has_nothing(&Spis::of(&duo.member.sas()?).child)?;
    duo.finish().map(drop)
}

/// Answers one HTTP request.
fn serve(listener: &TcpListener, file: &Path) {
    let Ok((mut stream, _)) = listener.accept() else {
        return;
    };
    let _ = stream.read(&mut [0; 4096]);
    let body = &std::fs::read(file).unwrap_or_default()[..];
    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
    let _ = stream.write_all(&[head.as_bytes(), body].concat());
}

/// A post-quantum pre-shared key (RFC 8784) on these sides, each of which may require it.
fn quantum(by: By, peer: Option<bool>, member: Option<bool>, esp: Esp) -> Result<Duo> {
    let mut setup = Setup::new(V4);
    setup.esp = esp;
    setup.peer.ppk = peer;
    setup.gateway.ppk = member;
    runs(by, &setup)
}

#[drill]
fn a_post_quantum_key_on_both_sides() -> Result<()> {
    for (by, esp) in [(Peer, InUdp), (Member, Plain)] {
        let duo = quantum(by, Some(true), Some(true), esp)?;
        let first = duo.agree(1)?;
        duo.peer.rekey_ike(C1)?;
        duo.agree_on(1, |now| now.ike.is_disjoint(&first.ike))?;
        both_families(&duo)?;
        let log = duo.peer.log()?;
        assert!(log.contains("PPK"), "{log}");
        duo.finish()?;
    }
    Ok(())
}

#[drill]
fn a_post_quantum_key_that_is_not_required() -> Result<()> {
    quantum(Peer, Some(false), None, InUdp)?.finish()?;
    quantum(Member, None, Some(false), InUdp)?
        .finish()
        .map(drop)
}

/// The places of the files that are [published](publish): the root's CRL, and the other one.
pub(crate) const PUBLISHED: [&str; 2] = ["http://127.0.0.1:8080/", "http://127.0.0.1:8081/"];

/// Serves CRL files on a host, as they are at each request. A cluster takes none from a path.
pub(crate) fn publish(lab: &Lab, host: &str, files: &[PathBuf]) -> Result<()> {
    for (port, file) in (8080..).zip(files.to_vec()) {
        let listener = lab.on(host, move || Ok(TcpListener::bind(("127.0.0.1", port))?))?;
        std::thread::spawn(move || {
            loop {
                serve(&listener, &file);
            }
        });
    }
    Ok(())
}
