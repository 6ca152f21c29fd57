//! Logins by EAP in a cluster: members die in the middle of them, and failures and users are the
//! same for all.

use crate::people::eap::{has_traffic, is_refused, session};
use anyhow::{anyhow, ensure};
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio};
use evergate_cluster_tests::connection::{Auth, Connection};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::eap::{Eap, USER};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::pki::{Certificate, Key, Pki};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, secs, until};
use serde_json::Value;
use std::time::Instant;

const G: &str = "g1";

/// Makes a connection that of a client which logs in like this, and gets an address.
fn client(c: &mut Connection, eap: &Eap, gateway: &Certificate) {
    c.local_auth = Auth::Eap(eap.clone());
    c.remote_auth = Auth::pubkey(gateway.clone());
    c.local_ts.clear();
    c.vips = vec!["0.0.0.0".to_owned()];
    c.pools = vec!["people".to_owned()];
    c.tables = "[pools.people]\naddrs = '10.99.0.0/24'\n".to_owned();
    c.limits = "block_threshold = 0".to_owned();
}

/// A cluster, and the connection of a client that can switch between both methods.
fn start(pki: &Pki, esp: Esp) -> Result<(Trio, impl Fn(&Eap) -> Connection)> {
    let gateway = pki.issue("gw.test", Key::P256)?;
    let either = Eap {
        served_by: "eap-dynamic",
        certificate: Some(pki.issue("anybody", Key::P256)?),
        ..Eap::password()
    };
    let change = |c: &mut Connection| client(c, &either, &gateway);
    let trio = Trio::start(Pace::Patient, esp, &[Gateway::usual()], change)?;
    let connection = move |eap: &Eap| {
        let mut connection = Connection::peer(1, V4);
        client(&mut connection, eap, &gateway);
        connection
    };
    Ok((trio, connection))
}

/// Logs in while the active member dies between the commit of its nth response and sending it.
/// Returns whether the successor had the method start over.
fn logs_in_over_a_death(trio: &mut Trio, dying: usize, nth: u32) -> Result<bool> {
    let point = format!("after-commit:IKE_AUTH:{nth}");
    trio.members[dying].start_again(&[("EVERGATE_FAILPOINT", &point)])?;
    trio.move_to(dying, G, dying)?;
    let restarts = |trio: &Trio| trio.peer.logged("server requested EAP_IDENTITY");
    let attempts = trio.peer.logged("initiating IKE_SA")?;
    let asked = restarts(trio)?;
    let Trio { peer, members, .. } = trio;
    std::thread::scope(|scope| {
        let login = scope.spawn(|| peer.initiate(C1, C1));
        members[dying].wait_for_failpoint()?;
        login
            .join()
            .map_err(|_| anyhow!("the login has panicked"))?
    })?;
    trio.agree(G, 1)?;
    has_traffic(&trio.lab, &trio.peer)?;
    let now = trio.peer.logged("initiating IKE_SA")?;
    ensure!(now == attempts + 1, "the client needed another IKE SA");
    trio.peer.terminate(C1)?;
    Ok(restarts(trio)? > asked + 1)
}

/// Kills a member at these responses of a login by password, and of one by certificate.
fn takeovers(esp: Esp, by_password: &[u32], by_certificate: &[(u32, bool)]) -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let (mut trio, connection) = start(&pki, esp)?;
    let dying = (trio.active(G)? + 1) % trio.members.len();
    trio.members[dying].stop()?;
    trio.peer.load(&[connection(&Eap::password())])?;
    for nth in by_password {
        ensure!(!logs_in_over_a_death(&mut trio, dying, *nth)?, "at {nth}");
    }
    trio.peer
        .load(&[connection(&Eap::tls(USER, pki.issue(USER, Key::P256)?))])?;
    for (nth, starts_over) in by_certificate {
        let started_over = logs_in_over_a_death(&mut trio, dying, *nth)?;
        ensure!(started_over == *starts_over, "at {nth}");
    }
    trio.finish().map(drop)
}

/// The responses are: identity, challenge, success request, EAP-Success, AUTH. With a certificate,
/// the start of TLS and the server's first flight follow the challenge, which the client declines.
#[drill(long)]
fn a_login_outlives_the_member_in_each_phase() -> Result<()> {
    takeovers(Esp::InUdp, &[1, 2, 3, 4, 5], &[(3, false), (4, true)])
}

#[drill(everything)]
fn a_login_of_strongswan_6_outlives_the_member() -> Result<()> {
    takeovers(Esp::Plain, &[2, 3], &[(4, true)])
}

#[drill]
fn failures_and_users_are_the_same_at_every_member() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let (mut trio, connection) = start(&pki, Esp::InUdp)?;
    let first = trio.active(G)?;
    let second = (first + 1) % 3;
    let third = (first + 2) % 3;
    let password = "a guess".to_owned();
    trio.peer.load(&[connection(&Eap {
        password,
        ..Eap::password()
    })])?;
    // A slow machine earns further attempts meanwhile.
    let mut allowed = Instant::now();
    until(secs(120), "the guesses are slowed down", || {
        let asked = Instant::now();
        let blocked = trio.members[first].ctl(&["blocked", "--json"])?;
        if let Some(wait) =
            serde_json::from_str::<Value>(&blocked)?["logins"][0]["wait_ms"].as_u64()
        {
            allowed = asked + millis(wait);
            return Ok(true);
        }
        is_refused(&trio.peer, &trio.members[first], "the password is wrong").map(|()| false)
    })?;

    // Even the right password has to wait, also at another member, until an operator ends that.
    trio.move_to(first, G, second)?;
    trio.peer.load(&[connection(&Eap::password())])?;
    let Trio { peer, members, .. } = &trio;
    std::thread::scope(|scope| {
        let login = scope.spawn(|| peer.initiate(C1, C1));
        until(secs(30), "the login waits, or its time has come", || {
            Ok(members[second].log()?.contains("login_throttled") || Instant::now() > allowed)
        })?;
        members[third].ctl(&["unblock", "--user", USER])?;
        login
            .join()
            .map_err(|_| anyhow!("the login has panicked"))?
    })?;
    let blocked = members[third].ctl(&["blocked", "--json"])?;
    ensure!(!blocked.contains(USER), "{blocked}");
    ensure!(session(&members[second])?["user"] == USER);

    // The user is disabled while the member that has the tunnel is dead.
    trio.members[second].kill9()?;
    let file = trio.lab.dir().join("disabled.toml");
    std::fs::write(&file, format!("[users.{USER}]\ndisabled = true\n"))?;
    let file = file.display().to_string();
    until(secs(60), "the user is disabled", || {
        trio.members[third]
            .ctl(&["config", "apply", &file])
            .map(|_| true)
    })?;
    until(secs(60), "the user is disconnected", || {
        let is_over = Spis::of(&trio.peer.sas()?).ike.is_empty();
        Ok(is_over && session(&trio.members[third]).is_err())
    })?;
    trio.finish().map(drop)
}
