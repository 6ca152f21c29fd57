//! People log in by EAP: strongSwan as client and as gateway.

use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::{Auth, PROPOSALS};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::eap::{Eap, PASSWORD, USER};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Family::V4, Lab, PROTECTED};
use evergate_cluster_tests::logins::{PADDED, Stored, open_to_script, script};
use evergate_cluster_tests::member::{Member, bench_binary};
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::process::output;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::{
    Esp::{self, InUdp, Plain},
    StrongSwan,
};
use evergate_cluster_tests::{Result, millis, patience, secs, until};
use serde_json::Value;
use std::time::Instant;

/// strongSwan stays with TLS 1.2 unless it is told otherwise.
const TLS_13: &str = "tls {\n version_min = 1.3\n version_max = 1.3\n }";

/// The only established SA of a member, as `ctl sas` shows it.
pub(crate) fn session(member: &Member) -> Result<Value> {
    let all: Vec<Value> = serde_json::from_str(&member.ctl(&["sas", "--json"])?)?;
    let mut logins = all.into_iter().filter(|sa| sa["user"] != "");
    logins.next().context("nobody is logged in")
}

/// Checks that packets pass from the client's latest virtual address.
pub(crate) fn has_traffic(lab: &Lab, client: &StrongSwan) -> Result<()> {
    let address = client.virtual_addresses()?.pop().context("no address")?;
    let flow = Flow::start(
        lab,
        ("peer1", &address),
        ("host", PROTECTED[0]),
        millis(5),
        200,
    )?;
    flow.runs(10, secs(20))?;
    flow.stop().has_no_duplicate()
}

fn by_certificate(pki: &Pki, key: Key) -> Result<Eap> {
    Ok(Eap::tls(USER, pki.issue(USER, key)?))
}

/// Logs strongSwan in, which then has logged `said`.
fn logs_in(mut setup: Setup, esp: Esp, said: &str) -> Result<()> {
    setup.esp = esp;
    let rounds = setup.gateway.remote_rounds.iter_mut().map(|(auth, _)| auth);
    for auth in rounds.chain([&mut setup.gateway.remote_auth]) {
        if let Auth::Eap(eap) = auth {
            eap.wanted = "groups = ['staff']".to_owned();
        }
    }
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    has_traffic(&duo.lab, &duo.peer)?;
    let sa = session(&duo.member)?;
    ensure!(sa["remote_id"] == USER && sa["user"] == USER, "{sa}");
    ensure!(sa["groups"][0] == "staff", "{sa}");
    ensure!(
        duo.peer.logged(said)? > 0,
        "not {said:?}: {}",
        duo.peer.log()?
    );
    ensure!(!duo.member.log()?.contains(PASSWORD));
    duo.finish().map(drop)
}

#[drill(quick)]
fn strongswan_logs_in_with_a_password() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    for (esp, prf) in [(InUdp, "prfaesxcbc"), (Plain, "prfsha384")] {
        let mut setup = Eap::password().setup(&pki)?.both(|c| {
            // With XCBC the padding of the MSK matters.
            c.proposals = vec![format!("aes128gcm16-{prf}-x25519")];
            c.ppk = Some(true);
        });
        let user = "EXAMPLE\\Carol".to_owned();
        setup.peer.local_auth = Auth::Eap(Eap {
            user,
            ..Eap::password()
        });
        logs_in(setup, esp, "EAP-MS-CHAPv2 succeeded")?;
    }
    Ok(())
}

#[drill]
fn strongswan_logs_in_with_a_certificate() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    // The gateway offers a password first.
    let choosing = Eap {
        served_by: "eap-dynamic",
        ..by_certificate(&pki, Key::Rsa)?
    };
    logs_in(choosing.setup(&pki)?, InUdp, "EAP/RES/NAK")?;
    // A chain of 9 kB, more than three RSA-4096 certificates have, fits what a login may write.
    let names = (0..130).filter_map(|n| Pki::dns(&format!("{n:056}.test")));
    let long = pki.issue_with(USER, Key::P256, |p| p.subject_alt_names.extend(names))?;
    let eap = Eap::tls(USER, long);
    logs_in(eap.clone().setup(&pki)?, Plain, "negotiated TLS 1.2")?;
    let mut setup = eap.setup(&pki)?;
    setup.charon = vec![TLS_13.to_owned()];
    logs_in(setup, Plain, "negotiated TLS 1.3")
}

/// Makes the gateway of a setup authenticate by EAP-TLS alone.
fn eap_only(setup: &mut Setup) -> Result<()> {
    let own = setup
        .gateway
        .local_auth
        .certificate()
        .context("no certificate")?;
    let eap = Auth::Eap(Eap {
        is_listed: false,
        ..Eap::tls("gw.test", own.clone())
    });
    (setup.gateway.local_auth, setup.peer.remote_auth) = (eap.clone(), eap);
    Ok(())
}

#[drill]
fn strongswan_logs_in_without_a_signature_of_the_gateway() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    for esp in [InUdp, Plain] {
        let mut setup = by_certificate(&pki, Key::P256)?.setup(&pki)?;
        eap_only(&mut setup)?;
        logs_in(setup, esp, "[ IDr EAP/REQ/ID ]")?;
    }
    Ok(())
}

#[drill]
fn a_machine_shows_its_certificate_and_then_its_user_logs_in() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let mut setup = Eap::password().setup(&pki)?;
    let machine = Auth::pubkey(pki.issue("peer1.test", Key::P256)?);
    let user = vec![(Auth::Eap(Eap::password()), USER.to_owned())];
    (setup.peer.local_auth, setup.peer.local_rounds) = (machine.clone(), user.clone());
    (setup.gateway.remote_auth, setup.gateway.remote_rounds) = (machine, user);
    logs_in(setup, InUdp, "N(AUTH_FOLLOWS)")
}

#[drill]
fn a_member_logs_in_to_strongswan() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let certificate = by_certificate(&pki, Key::P256)?;
    for (eap, esp, charon, alone) in [
        (Eap::password(), InUdp, "", false),
        (certificate.clone(), InUdp, "", true),
        (certificate, Plain, TLS_13, false),
    ] {
        // Here `gateway` is the member, and the client.
        let mut setup = Setup::new(V4);
        (setup.gateway.local_id, setup.gateway.remote_id) = (USER.into(), "gw.test".into());
        eap.log_in(&mut setup.gateway, &pki)?;
        setup.peer = setup.gateway.mirrored();
        if alone {
            std::mem::swap(&mut setup.peer, &mut setup.gateway);
            eap_only(&mut setup)?;
            std::mem::swap(&mut setup.peer, &mut setup.gateway);
        }
        (setup.esp, setup.charon) = (esp, vec![charon.to_owned()]);
        let duo = Duo::start(&setup)?;
        duo.member.initiate(C1, C1)?;
        duo.agree(1)?;
        ensure!(duo.peer.logged("succeeded, MSK established")? == 1);
        let flow = duo.traffic(V4, 5)?;
        flow.runs(10, secs(20))?;
        flow.stop().has_no_duplicate()?;
        duo.finish()?;
    }
    Ok(())
}

/// Has strongSwan try a login, which gets EAP-Failure for a reason that only the member's log has.
pub(crate) fn is_refused(client: &StrongSwan, member: &Member, why: &str) -> Result<()> {
    let before = client.logged("received EAP_FAILURE")?;
    ensure!(client.initiate(C1, C1).is_err());
    until(secs(30), why, || {
        Ok(client.logged("received EAP_FAILURE")? > before && member.log()?.contains(why))
    })
}

#[drill]
fn a_certificate_that_is_revoked_or_of_somebody_else_does_not_log_in() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let revoked = pki.issue(USER, Key::P256)?;
    let crls = pki
        .revoke(&[&revoked])?
        .map(|path| format!("file://{}", path.display()));
    let mut setup = Eap::tls(USER, revoked).setup(&pki)?;
    setup.gateway.revocation = Some(("relaxed".to_owned(), crls.to_vec()));
    if let Auth::Eap(eap) = &mut setup.gateway.remote_auth {
        eap.wanted = "groups = ['staff']".to_owned();
    }
    let duo = Duo::start(&setup)?;
    is_refused(&duo.peer, &duo.member, "was revoked")?;
    setup.peer.local_auth = Auth::Eap(Eap::tls("dave", pki.issue("dave", Key::P256)?));
    duo.peer.load(std::slice::from_ref(&setup.peer))?;
    is_refused(&duo.peer, &duo.member, "no connection admits the user")?;
    ensure!(session(&duo.member).is_err());
    duo.finish().map(drop)
}

#[drill]
fn guesses_at_once_get_no_more_answers_than_one_after_another() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let mut setup = Eap::password().setup(&pki)?;
    setup.gateway.remote_id = USER.to_owned();
    setup.gateway.limits = "block_threshold = 0".to_owned();
    let duo = Duo::start(&setup)?;
    let gateway = setup
        .gateway
        .local_auth
        .certificate()
        .context("no certificate")?;
    let namespace = duo.lab.namespace("peer1");
    let program = bench_binary()?;
    let line = format!(
        "ip netns exec {namespace} {program} handshake --against {} --proposal {} --vip --json \
         --id-template {USER} --password guess --cacert {} --count 30 --concurrency 30 --timeout {}",
        setup.gateway.local,
        PROPOSALS.0,
        gateway.root.display(),
        8 * patience(),
    );
    let began = Instant::now();
    let said = output(&line.split_whitespace().collect::<Vec<_>>(), &[])?;
    let report: Value = serde_json::from_slice(&said.stdout)?;
    let answered = report["failures"]["login"].as_u64().unwrap_or(0);
    let allowed = 5 + began.elapsed().as_secs() / 30;
    ensure!((1..=allowed).contains(&answered), "{report}");
    duo.finish().map(drop)
}

#[drill]
fn a_login_that_never_authenticates_has_little_written() -> Result<()> {
    let pki = Pki::new("root", Key::Rsa)?;
    let mut setup = Setup::new(V4);
    open_to_script(&mut setup.peer, &pki)?;
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let member = Member::start(&lab, "gw", &[setup.peer.mirrored()], &[])?;
    for way in PADDED {
        let before = Stored::of(&member)?;
        let said = script(&lab, &["padded", way])?;
        let bytes = Stored::of(&member)?.changed_since(&before);
        ensure!(said.ends_with("exchanges"), "{way}: {said}");
        eprintln!("{way}: {bytes} bytes in {said}");
        // The store writes each byte of the log about three times, more or less as its pages fill.
        ensure!((2000..=64_000).contains(&bytes), "{way}: {bytes}, {said}");
    }
    lab.passed();
    Ok(())
}
