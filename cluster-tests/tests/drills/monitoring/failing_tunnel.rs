//! A configured tunnel does not come up, and an operator wants to know why.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio};
use evergate_cluster_tests::connection::{Connection, SECRET};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::invariant::refused;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::outage;
use evergate_cluster_tests::process::output;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, raw, secs, until};
use serde_json::Value;
use std::fs;

/// Waits until what `read` returns has all these texts.
fn shows(read: impl Fn() -> Result<String>, texts: &[&str]) -> Result<()> {
    until(secs(90), "the operator is told", || {
        let said = read()?;
        ensure!(
            texts.iter().all(|t| said.contains(t)),
            "not {texts:?}: {said}"
        );
        Ok(true)
    })
}

/// The first child of the first connection.
fn child(member: &Member) -> Result<Value> {
    let mut all: Value = serde_json::from_str(&member.ctl(&["connections", "--json"])?)?;
    Ok(all[0]["children"][0].take())
}

#[drill]
fn any_member_tells_that_it_is_wanted_why_it_fails_and_when_it_is_tried_again() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |_| {})?;
    let right = Connection::peer(1, V4);
    let mut wrong = right.clone();
    let mut starting = right.mirrored();
    wrong.secret = "not the key that the gateway has".into();
    trio.peer.load(&[wrong])?;
    starting.actions = "start_action = 'start'".into();
    let file = trio.lab.dir().join("policy.toml");
    fs::write(&file, starting.toml())?;
    let owner = trio.active("g1")?;
    let (owner, other) = (&trio.members[owner], &trio.members[(owner + 1) % MEMBERS]);
    other.ctl(&["config", "apply", file.to_str().context("path")?])?;

    outage::is_reported(other, || outage::is_answered(&trio.lab))?;
    until(secs(90), "it has been tried three times", || {
        let attempts = &child(other)?["attempts"];
        Ok(attempts["count"].as_u64() >= Some(3) && attempts["next_ms"].is_u64())
    })?;
    let why = "the peer answered AUTHENTICATION_FAILED; ours: local.id gw.test remote.id peer1.test secret c1; advice: ";
    shows(
        || other.ctl(&["connections"]),
        &["  down  ", "  yes  ", " s (no. ", why],
    )?;
    shows(|| other.ctl(&["doctor"]), &["should be up", why])?;
    for event in ["initiating", "negotiation-failed", "ike-closed"] {
        let log = owner.log()?;
        ensure!(
            log.matches(&format!("event={event:?}")).count() == 1,
            "{event}: {log}"
        );
    }
    let policy = other.ctl(&["config", "show"])?;
    let has_all = [
        "[connections.c1]\n",
        "start_action = \"start\"\n",
        "[secrets.c1]\n",
    ];
    ensure!(
        has_all.iter().all(|t| policy.contains(t)) && !policy.contains(SECRET),
        "{policy}"
    );
    ensure!(
        other
            .ctl(&["config", "show", "1", "--defaults"])?
            .contains("start_action = \"none\"\n")
    );

    trio.peer.load(&[right])?;
    until(
        secs(120),
        "it is up, and its failures are forgotten",
        || {
            let said = other.ctl(&["connections"])?;
            Ok(child(other)?["state"] == "TUNNEL_STATE_UP" && !said.contains("failed"))
        },
    )?;
    outage::is_cleared(other, || outage::is_answered(&trio.lab))?;
    ensure!(child(other)?["wanted"] == true);
    other.terminate(C1)?;
    until(secs(30), "it is not wanted any more", || {
        Ok(child(other)?["wanted"] == false)
    })?;
    trio.finish().map(drop)
}

#[drill]
fn the_mistakes_of_a_peer_that_initiates_are_named() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.peer.secret = "not the key that the gateway has".into();
    let mut duo = Duo::start(&setup)?;
    refused(duo.peer.initiate_within(C1, 20))?;
    let why = "its pre-shared key differs from secret \"c1\"";
    shows(|| duo.member.log(), &[why])?;
    shows(|| duo.member.ctl(&["connections"]), &[why])?;
    shows(
        || duo.member.ctl(&["doctor"]),
        &["connection \"c1\" is down", why],
    )?;

    // The header of the first message of IKEv1's Main Mode (RFC 2408 §3.1).
    let mut header = [0; 28];
    (header[0], header[17], header[18], header[27]) = (7, 0x10, 2, 28);
    let socket = raw::socket(&duo.lab, "peer1", "192.0.2.1:0")?;
    until(secs(30), "IKEv1 is noticed three times", || {
        socket.send_to(&header, "192.0.2.2:500")?;
        Ok(duo.member.status()?["ike_drops"]["version"].as_u64() >= Some(3))
    })?;
    shows(
        || duo.member.ctl(&["connections"]),
        &["speaks IKEv1", "switch the peer to IKEv2"],
    )?;
    ensure!(duo.member.log()?.matches("speaks IKEv1").count() == 1);

    let mut elsewhere = Connection::peer(1, V4);
    duo.lab.ip("peer1", "addr add 192.0.2.77/24 dev up0")?;
    elsewhere.local = "192.0.2.77".into();
    duo.peer.load(&[elsewhere])?;
    let ours = "ours=\"c1: local_addrs 192.0.2.2/32 remote_addrs 192.0.2.1/32\"";
    until(secs(60), "the log has both pairs of addresses", || {
        refused(duo.peer.initiate_within(C1, 5))?;
        let log = duo.member.log()?;
        Ok(log.contains("between 192.0.2.2 and 192.0.2.77") && log.contains(ours))
    })?;

    // A closed IKE SA stays for a while, to answer retransmissions.
    duo.peer.load(&[Connection::peer(1, V4)])?;
    duo.peer.initiate(C1, C1)?;
    duo.peer.terminate(C1)?;
    duo.peer.initiate(C1, C1)?;
    ensure!(!duo.member.ctl(&["doctor"])?.contains("is down"));
    duo.member.kill9()?;
    duo.member.start_again(&[])?;
    shows(|| duo.member.log(), &["resumed 1 IKE SAs with 1 Child SAs"])?;
    duo.lab.passed();
    Ok(())
}

#[drill]
fn the_error_that_ends_a_member_is_json_like_the_rest_of_its_log() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let program = binary()?;
    let file = directory.path().join("evergate.toml");
    let path = file.to_str().context("path")?;
    // One error comes before the log has started, and the other after.
    for (text, cause) in [("[pools.a]\n[pools.b]\n", "addrs"), ("", "[member]")] {
        fs::write(&file, text)?;
        let ended = output(
            &[&program, "run", "--log-format", "json", "--config", path],
            &[],
        )?;
        let log = String::from_utf8(ended.stderr)?;
        let lines = log.lines().map(serde_json::from_str::<Value>);
        let lines: Vec<Value> = lines
            .collect::<serde_json::Result<_>>()
            .context(log.clone())?;
        let last = lines.last().context("nothing is logged")?;
        let is_told = last["level"] == "ERROR" && last["message"].to_string().contains(cause);
        ensure!(is_told && !ended.status.success(), "{log}");
    }
    Ok(())
}
