//! The administration API of one member: credentials of another CA, floods, and what it lists.

use crate::people::addresses::{Crowd, flow_of, pools, roaming};
use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::{Family::V4, GATEWAY, Lab};
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::pki::{Certificate, Key, Pki};
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::remote::{Operator, PORT, events};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, millis, secs, until};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::collections::VecDeque;
use std::fs;
use std::net::{SocketAddr, TcpStream};

fn json(member: &Member, arguments: &[&str]) -> Result<Value> {
    let text = member.ctl(&[arguments, &["--json"]].concat())?;
    Ok(serde_json::from_str(&text)?)
}

/// A member with a tunnel, whose API trusts a company's CA. Readers are below ops.test.
struct LeaderView {
    crowd: Crowd,
    pki: Pki,
    anybody: Operator,
}

impl LeaderView {
    fn start() -> Result<Self> {
        let pki = Pki::new("Company", Key::P256)?;
        let own = pki.issue("gw.test", Key::P256)?;
        let [_, crl] = pki.revoke(&[])?;
        let peer = Connection::peer(1, V4);
        let mut gateway = peer.mirrored();
        gateway.admin = format!(
            "listen = '0.0.0.0:{PORT}'\nca = {:?}\ncert = {:?}\nkey = {:?}\ncrl = {crl:?}\nreaders = ['*.ops.test']",
            own.root, own.chain, own.key
        );
        let crowd = Crowd::start(&[(peer, gateway)], &[])?;
        crowd.peers[0].initiate(C1, C1)?;
        let server = format!("gw.test=127.0.0.1:{PORT}");
        let anybody = Operator::on(&crowd.lab, "gw", &server, &own.root)?;
        Ok(Self {
            crowd,
            pki,
            anybody,
        })
    }

    fn holder(&self, certificate: &Certificate) -> Operator {
        self.anybody.certified(&certificate.chain, &certificate.key)
    }

    fn bearer(&self, name: &str, valid_for: &str) -> Result<Operator> {
        let create = [
            "token",
            "create",
            name,
            "--role",
            "operator",
            "--valid-for",
            valid_for,
        ];
        let token = self.crowd.member.ctl(&create)?;
        self.anybody
            .bearing(&token, self.crowd.lab.dir().join(name))
    }

    /// Fails unless `withdraw` ends a stream that is being read, with these words.
    fn ends_stream(
        &self,
        reader: &Operator,
        withdraw: impl Fn() -> Result<()>,
        words: &str,
    ) -> Result<()> {
        let file = self.crowd.lab.dir().join(format!("stream-{words}"));
        let mut stream =
            reader.start(&["events", "-f", "--after", "0", "--timeout", "5"], &file)?;
        until(secs(30), "it reads", || {
            Ok(fs::read_to_string(&file)?.contains("ike-up"))
        })?;
        withdraw()?;
        until(secs(60), "its stream ends", || {
            Ok(stream.ended()?.is_some())
        })?;
        let said = fs::read_to_string(&file)?;
        ensure!(said.contains(words), "{said}");
        Ok(())
    }
}

#[drill]
fn wrong_and_withdrawn_credentials_are_refused() -> Result<()> {
    let office = LeaderView::start()?;
    let pki = &office.pki;
    let member = &office.crowd.member;
    office
        .anybody
        .is_told(&["status"], "certificate or a bearer token is needed")?;
    let other = Pki::new("Other", Key::P256)?;
    for (certificate, words) in [
        (other.issue("eve.ops.test", Key::P256)?, "UnknownCA"),
        (
            pki.issue_expired("old.ops.test", Key::P256)?,
            "CertificateExpired",
        ),
        (pki.issue("sales.test", Key::P256)?, "has no role"),
    ] {
        office.holder(&certificate).is_told(&["status"], words)?;
    }
    let alice = pki.issue("alice.ops.test", Key::P256)?;
    ensure!(office.holder(&alice).json(&["whoami"])?["role"] == "ROLE_READER");
    let revoke = || {
        pki.revoke(&[&alice])?;
        member.ctl(&["reload"]).map(drop)
    };
    office.ends_stream(&office.holder(&alice), revoke, "CertificateRevoked")?;

    let brief = office.bearer("brief", "1s")?;
    let robot = office.bearer("robot", "1h")?;
    until(secs(30), "the token expires", || {
        brief.is_told(&["status"], "has expired").map(|()| true)
    })?;
    ensure!(robot.json(&["whoami"])?["name"] == "token robot");
    ensure!(json(member, &["token", "list"])?[1]["role"] == "ROLE_OPERATOR");
    let revoke = || member.ctl(&["token", "revoke", "robot"]).map(drop);
    office.ends_stream(&robot, revoke, "was revoked")?;
    let token = fs::read_to_string(office.crowd.lab.dir().join("robot"))?;
    let written = member.log()? + &member.ctl(&["audit"])?;
    ensure!(written.contains("name=robot") && !written.contains(token.trim()));
    office.crowd.finish()
}

#[drill]
fn ctl_shows_its_token_to_no_server_with_the_certificate_of_an_arbiter() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let program = binary()?;
    let ca = lab.dir().join("ca");
    let directory = ca.display().to_string();
    run(&[&program, "pki", "init", &directory])?;
    run(&[
        &program,
        "pki",
        "issue",
        "--arbiter",
        "--name",
        "m1",
        &directory,
    ])?;
    let mut gateway = Connection::peer(1, V4).mirrored();
    gateway.admin = format!(
        "listen = '127.0.0.1:{PORT}'\nca = '{directory}/ca.pem'\n\
         cert = '{directory}/m1.pem'\nkey = '{directory}/m1.key'"
    );
    let mut server = Member::start(&lab, "gw", &[gateway], &[])?;
    let token = server.ctl(&["token", "create", "robot", "--role", "reader"])?;
    let address = format!("m1=127.0.0.1:{PORT}");
    Operator::on(&lab, "gw", &address, &ca.join("ca.pem"))?
        .bearing(&token, lab.dir().join("token"))?
        .is_told(&["status"], "an arbiter's, which has no API")?;
    server.stop()?;
    lab.passed();
    Ok(())
}

#[drill]
fn a_standalone_member_follows_its_file_and_no_restart_undoes_a_rollback() -> Result<()> {
    let mut duo = Duo::start(&Setup::new(V4))?;
    let member = &mut duo.member;
    let file = member.dir().join("evergate.toml");
    let path = file.to_str().context("path")?;
    let first = fs::read_to_string(&file)?;
    let write = |n: u8| {
        fs::write(
            &file,
            format!("{first}[pools.p{n}]\naddrs = '10.99.{n}.0/24'"),
        )
    };
    let pool =
        |member: &Member| Ok::<_, anyhow::Error>(json(member, &["pools"])?[0]["name"].clone());
    write(1)?;
    ensure!(
        member
            .ctl(&["reload"])?
            .contains("applied policy version 2")
    );
    write(2)?;
    member.process()?.signal(Signal::SIGHUP)?;
    until(secs(30), "SIGHUP applies it", || Ok(pool(member)? == "p2"))?;
    write(3)?;
    member.ctl(&["config", "apply", path])?;
    member.ctl(&["config", "rollback"])?;
    // A call is entered before its change, and its result with the next batch.
    until(secs(30), "the result is in the audit log", || {
        Ok(member.ctl(&["audit"])?.contains("version 5: "))
    })?;
    member.kill9()?;
    member.start_again(&[])?;
    ensure!(pool(member)? == "p2");
    fs::write(&file, format!("{first}[conections]"))?;
    ensure!(member.ctl(&["reload"]).is_err() && pool(member)? == "p2");
    fs::write(&file, &first)?;
    member.ctl(&["reload"])?;
    ensure!(pool(member)?.is_null());
    let audit = member.ctl(&["audit"])?;
    for version in 1..=6 {
        ensure!(audit.contains(&format!("version {version}: ")), "{audit}");
    }
    duo.finish().map(drop)
}

#[drill]
fn ten_thousand_silent_clients_cost_neither_tunnels_nor_operators() -> Result<()> {
    /// Connections that the attacker keeps open; it stays below the usual limit of descriptors.
    const HELD: usize = 500;
    let mut office = LeaderView::start()?;
    let reader = office.holder(&office.pki.issue("alice.ops.test", Key::P256)?);
    reader.ctl(&["status"])?;
    let before = office.crowd.member.process()?.resident_kib()?;
    let flow = flow_of(&office.crowd.lab, 1, V4)?;
    let address = SocketAddr::new(V4.outer(GATEWAY).parse()?, PORT);
    let held = office.crowd.lab.on("peer1", || {
        let mut held = VecDeque::new();
        for _ in 0..10_000 {
            // While the backlog is full, the kernel does not answer.
            held.extend(TcpStream::connect_timeout(&address, millis(5)));
            held.drain(..held.len().saturating_sub(HELD));
        }
        Ok(held)
    })?;
    ensure!(held.len() == HELD, "only {} connected", held.len());
    until(secs(30), "the operator is served", || {
        reader.ctl(&["status"]).map(|_| true)
    })?;
    let process = office.crowd.member.process()?;
    let descriptors = fs::read_dir(format!("/proc/{}/fd", process.pid()))?.count();
    let grown = process.resident_kib()?.saturating_sub(before);
    ensure!(
        descriptors < HELD / 2 && grown < 16 << 10,
        "{descriptors} open, {grown} KiB more"
    );
    ensure!(office.crowd.member.log()?.matches("api-refused").count() < 1000);
    flow.runs(20, secs(20))?;
    flow.stop().is_lossless()?;
    office.crowd.finish()
}

#[drill]
fn connections_leases_and_certificates_are_listed() -> Result<()> {
    let pki = Pki::new("Company", Key::P256)?;
    let mut setup = Setup::new(V4);
    setup.peer = roaming(1, &["0.0.0.0"]).0;
    setup.certify(&pki, Key::P256, "pubkey")?;
    setup.gateway.vips.clear();
    setup.gateway.pools = vec!["v4".into()];
    setup.pools = pools("10.99.0.5-10.99.0.5", "fd00:99::/112");
    let duo = Duo::start(&setup)?;
    let ask = |arguments: &[&str]| json(&duo.member, arguments);
    ensure!(ask(&["connections"])?[0]["children"][0]["state"] == "TUNNEL_STATE_DOWN");
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    let connection = &ask(&["connections", C1])?[0];
    ensure!(
        connection["ike_sas"] == 1 && connection["children"][0]["state"] == "TUNNEL_STATE_UP",
        "{connection}"
    );
    let all = ask(&["pools"])?;
    ensure!(
        all[0]["leased"] == 1 && all[0]["size"] == "1" && all[1]["leased"] == 0,
        "{all}"
    );
    ensure!(ask(&["leases", "--identity", "*.test"])?[0]["address"] == "10.99.0.5");
    ensure!(ask(&["sas", "--address", "10.99.0.0/24"])?[0]["remote_id"] == "peer1.test");
    for none in [
        ["leases", "--pool", "v6"],
        ["leases", "--after", "10.99.0.5"],
        ["sas", "--identity", "*.example"],
        ["sas", "--address", "10.99.0.6"],
    ] {
        ensure!(ask(&none)?[0].is_null(), "{none:?}");
    }
    let all = ask(&["certificates"])?;
    let own = all
        .as_array()
        .into_iter()
        .flatten()
        .find(|c| c["names"][0] == "gw.test");
    ensure!(own.context("no certificate")?["used_by"][0] == "connection c1, local");
    ensure!(duo.member.ctl(&["algorithms"])?.contains("mlkem768"));
    until(secs(60), "the full pool raises an alert", || {
        Ok(ask(&["alerts"])?[0]["name"] == "pool-scarce")
    })?;
    duo.peer.terminate(C1)?;
    until(secs(60), "the alert is cleared", || {
        Ok(duo
            .member
            .ctl(&["events", "--kind", "alert"])?
            .contains("alert-cleared"))
    })?;
    let told = events(&duo.member.ctl(&["events", "--kind", "ike", "--json"])?);
    let [up, down] = &told[..] else {
        anyhow::bail!("{told:?}");
    };
    ensure!(
        up["peer_vips"][0] == "10.99.0.5" && up["remote_id"] == "peer1.test",
        "{up}"
    );
    ensure!(
        down["reason"] == "deleted-by-peer" && down["ike"] == up["ike"],
        "{down}"
    );
    ensure!(down["remote_id"] == "peer1.test", "{down}");
    duo.finish().map(drop)
}

#[drill]
fn a_refused_peer_is_reported_and_can_be_unblocked() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.peer.secret = "another secret than the gateway has".into();
    setup.gateway.limits = "block_threshold = 1\nhalf_open_timeout = '600s'".into();
    let duo = Duo::start(&setup)?;
    ensure!(duo.peer.initiate_within(C1, 20).is_err());
    until(secs(30), "the refusal is reported", || {
        let failure = &json(&duo.member, &["connections"])?[0]["last_failure"];
        Ok(failure["kind"] == "authentication-refused" && failure["remote_id"] == "")
    })?;
    let blocked = || Ok::<_, anyhow::Error>(json(&duo.member, &["blocked"])?["sources"][0].clone());
    let source = V4.outer(1);
    ensure!(
        blocked()?["network"] == format!("{source}/32"),
        "{}",
        blocked()?
    );
    ensure!(json(&duo.member, &["unblock", "203.0.113.0/24"])?["count"] == 0);
    ensure!(json(&duo.member, &["unblock", &source])?["count"] == 1);
    until(secs(30), "it is free", || Ok(blocked()?.is_null()))?;
    duo.finish().map(drop)
}
