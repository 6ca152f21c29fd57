//! Tunnels that are up are judged again when the policy, a user or a CRL changes, and end with
//! their credentials.

use anyhow::ensure;
use evergate_cluster_tests::duo::{C1, Duo};
use evergate_cluster_tests::eap::{Eap, PASSWORD, USER};
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, secs, until};
use rcgen::CrlDistributionPoint;
use std::io::{Read, Write};
use std::net::TcpListener;

/// Applies the member's own file, and returns what `ctl` says.
fn apply(duo: &Duo, options: &[&str]) -> Result<String> {
    let file = duo.member.dir().join("evergate.toml").display().to_string();
    duo.member
        .ctl(&[&["config", "apply", &file], options].concat())
}

fn is_ended(duo: &Duo, reason: &str) -> Result<()> {
    until(secs(20), "the tunnel is gone", || {
        Ok(Spis::of(&duo.peer.sas()?).ike.is_empty())
    })?;
    let log = duo.member.log()?;
    let lines = Vec::from_iter(log.lines().filter(|l| l.contains("access-withdrawn")));
    ensure!(lines.len() == 1 && lines[0].contains(reason), "{log}");
    Ok(())
}

#[drill]
fn groups_that_are_added_to_a_connection_reach_its_sessions() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let duo = Duo::start(&Eap::password().setup(&pki)?)?;
    duo.peer.initiate(C1, C1)?;
    let before = duo.agree(1)?;
    let (any, staff) = ("eap_id = '%any'", "eap_id = '%any'\ngroups = ['staff']");
    duo.member.reconfigure(any, staff)?;
    // The pool names the user's group when the connection no longer does.
    let user = format!("[users.{USER:?}]");
    let group = "groups = [\"staff\"]";
    let pool = format!("[pools.staff]\naddrs = '10.77.0.0/24'\n{group}");
    let in_group = format!("{pool}\n{user}\n{group}");
    duo.member.reconfigure(&user, &in_group)?;
    let said = apply(&duo, &[])?;
    ensure!(
        said.contains("applied") && !said.contains("access"),
        "{said}"
    );
    until(secs(20), "the SA is judged", || {
        Ok(duo.member.log()?.contains("sas-rechecked"))
    })?;

    duo.member.reconfigure("['staff']", "['admins']")?;
    let reason = "the connection does not admit the user";
    let said = apply(&duo, &["--dry-run"])?;
    let line = format!("1 SA would lose access:\n  {USER}, connection \"{C1}\", IKE SA 0x");
    ensure!(said.contains(&line) && said.contains(reason), "{said}");
    duo.keeps(&before)?;
    let said = apply(&duo, &[])?;
    ensure!(
        said.contains("is being ended") && said.contains(reason),
        "{said}"
    );
    is_ended(&duo, reason)?;
    duo.finish().map(drop)
}

#[drill]
fn a_new_password_ends_the_tunnels_of_the_old_one() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let duo = Duo::start(&Eap::password().setup(&pki)?)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    duo.member
        .reconfigure(PASSWORD, "a password that has not leaked")?;
    let reason = "the user's password was changed";
    let said = apply(&duo, &[])?;
    ensure!(
        said.contains("is being ended") && said.contains(reason),
        "{said}"
    );
    is_ended(&duo, reason)?;
    duo.finish().map(drop)
}

#[drill]
fn a_crl_that_is_fetched_later_ends_the_tunnel() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let own = pki.issue_with(USER, Key::P256, |p| {
        let uris = vec!["http://127.0.0.1:8080/between.crl".to_owned()];
        p.crl_distribution_points = vec![CrlDistributionPoint { uris }];
    })?;
    let [_, list] = pki.revoke(&[])?;
    let duo = Duo::start(&Eap::tls(USER, own.clone()).setup(&pki)?)?;
    let bind = || Ok(TcpListener::bind("127.0.0.1:8080")?);
    let listener = duo.lab.on("gw", bind)?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let body = std::fs::read(&list).unwrap_or_default();
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            let _ = stream.read(&mut [0; 4096]);
            let _ = stream.write_all(&[head.as_bytes(), &body].concat());
        }
    });
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    pki.revoke(&[&own])?;
    duo.member.ctl(&["reload"])?;
    is_ended(&duo, "was revoked")?;
    duo.finish().map(drop)
}
