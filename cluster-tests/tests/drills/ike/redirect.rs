//! Redirects (RFC 5685) of strongSwan and of a member, between gateways and between sites.

use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio};
use evergate_cluster_tests::connection::{Connection, Plane};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Family::{V4, V6};
use evergate_cluster_tests::lab::{Lab, inside};
use evergate_cluster_tests::member::{HOSTS, Member};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use serde_json::{Value, json};

/// The gateway that the peer knows, and the other one.
const KNOWN: &str = "g1";
const OTHER: &str = "g2";

/// A connection for other identities, beside which addresses do not tell where a peer belongs.
const OTHERS: &str = "[connections.others]\nremote.id = '*.example'\n";

fn ctl(member: &Member, line: &str) -> Result<Value> {
    let words: Vec<&str> = line.split(' ').chain(["--json"]).collect();
    Ok(serde_json::from_str(&member.ctl(&words)?)?)
}

/// Lets every gateway serve the peer, with these keys in its connection and these further tables.
fn configure<P>(trio: &Trio<P>, keys: &str, more: &str) -> Result<()> {
    let mut connection = Connection::peer(1, V4).mirrored();
    connection.local = "%any".into();
    let keys = format!("\n{keys}\n");
    let file = trio.lab.dir().join("policy.toml");
    std::fs::write(&file, connection.toml().replacen('\n', &keys, 1) + more)?;
    let applied = ctl(
        &trio.members[0],
        &format!("config apply {}", file.display()),
    )?;
    all_show(trio, "policy_version", &applied["version"])
}

/// Waits until the status of every member has this value.
fn all_show<P>(trio: &Trio<P>, field: &str, value: &Value) -> Result<()> {
    let shows = |m: &Member| until(secs(30), field, || Ok(m.status()?[field] == *value));
    trio.members.iter().try_for_each(shows)
}

/// Waits until the peer has exactly one tunnel, to this gateway, and traffic passes through it.
fn is_at<P: Endpoint>(trio: &mut Trio<P>, gateway: &str) -> Result<Spis> {
    let spis = trio.agree_on(gateway, 1, |now| now.ike.len() == 1)?;
    let active = trio.active(gateway)?;
    let listed = ctl(&trio.members[active], "gateways")?;
    let mut all = listed.as_array().into_iter().flatten();
    ensure!(
        all.any(|g| g["name"] == gateway && g["children"] == 1),
        "{listed}"
    );
    // The user-space data plane relays answers from whichever member the host's route leads to.
    if Plane::usual() == Plane::Kernel {
        let back = format!("route replace {} via 10.10.2.{}", inside(1)[0], 11 + active);
        trio.lab.ip("host", &back)?;
    }
    trio.traffic(V4, 5)?.runs(10, secs(20))?;
    Ok(spis)
}

/// Checks that a command reports one peer, with this outcome.
fn reports(member: &Member, line: &str, outcome: &str) -> Result<()> {
    let report = ctl(member, line)?;
    ensure!(
        report[0]["outcome"] == format!("REDIRECT_OUTCOME_{}", outcome.to_uppercase())
            && report[1].is_null(),
        "{line}: {report}"
    );
    Ok(())
}

/// Ends the peer's tunnel, and lets it connect to the gateway that it knows.
fn reconnect<P: Endpoint>(trio: &Trio<P>) -> Result<()> {
    trio.peer.terminate(C1)?;
    trio.peer.initiate(C1, C1)
}

fn in_all_three_places<P: Endpoint>(trio: &mut Trio<P>) -> Result<()> {
    configure(trio, "", "")?;
    trio.up(KNOWN)?;
    let known = trio.active(KNOWN)?;
    let bystander = &trio.members[(known + 1) % MEMBERS];
    reports(bystander, "redirect --gateway g1 --share 50", "left")?;
    is_at(trio, OTHER)?;
    for more in ["", OTHERS] {
        configure(trio, "redirect = 'g2'\nredirect_in_auth = true", more)?;
        reconnect(trio)?;
        is_at(trio, OTHER)?;
    }
    let sent = &trio.members[known].status()?["redirects_sent"];
    ensure!(
        sent["init"].is_u64() && sent["auth"] == 1 && sent["established"] == 1,
        "{sent}"
    );
    Ok(())
}

#[drill]
fn strongswan_follows_in_all_three_places_and_stays_if_it_cannot() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::Plain, &Gateway::several(2), |_| {})?;
    in_all_three_places(&mut trio)?;
    let before = trio.agree(OTHER, 1)?;
    let member = &trio.members[0];
    reports(member, "redirect --id *.test --to 2001:db8::99", "skipped")?;
    reports(
        member,
        "redirect --id *.test --to 192.0.2.99 --wait 1",
        "stayed",
    )?;
    until(secs(30), "the peer tries", || {
        Ok(trio.peer.logged("to 192.0.2.99[")? > 0)
    })?;
    is_at(&mut trio, OTHER)?.are_still(&before)?;
    trio.finish().map(drop)
}

#[drill]
fn a_member_follows_in_all_three_places() -> Result<()> {
    let mut trio = Trio::start_against_member(Pace::Patient, &Gateway::several(2), |_| {})?;
    in_all_three_places(&mut trio)?;
    let followed = &trio.peer.status()?["redirects_followed"];
    ensure!(
        *followed == json!({ "init": 1, "auth": 1, "established": 1 }),
        "{followed}"
    );
    trio.finish().map(drop)
}

#[drill(quick)]
fn strongswan_5_9_follows_what_is_sent_by_default() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &Gateway::several(2), |_| {})?;
    configure(&trio, "redirect = 'g2'", OTHERS)?;
    trio.peer.initiate(C1, C1)?;
    let known = trio.active(KNOWN)?;
    until(secs(60), "the peer leaves", || {
        Ok(trio.members[known].log()?.contains("reason=\"redirected\""))
    })?;
    is_at(&mut trio, OTHER)?;
    configure(&trio, "redirect = 'g2'", "")?;
    reconnect(&trio)?;
    is_at(&mut trio, OTHER)?;
    trio.finish().map(drop)
}

/// Drains the peer's gateway, while the member that has `gateway` dies at `point`.
fn drained_during_a_takeover(gateway: &str, point: &str) -> Result<Trio> {
    let mut trio = Trio::start(Pace::Patient, Esp::Plain, &Gateway::several(2), |_| {})?;
    let busy = [trio.active(KNOWN)?, trio.active(OTHER)?];
    let dying = (0..MEMBERS).find(|n| !busy.contains(n)).unwrap_or_default();
    trio.members[dying].stop()?;
    trio.members[dying].start_again(&[("EVERGATE_FAILPOINT", point)])?;
    trio.move_to(dying, gateway, dying)?;
    configure(&trio, "", "")?;
    trio.up(KNOWN)?;
    reports(
        &trio.members[busy[0]],
        "drain --redirect --gateway g1 --wait 90",
        "left",
    )?;
    trio.members[dying].wait_for_failpoint()?;
    is_at(&mut trio, OTHER)?;
    Ok(trio)
}

#[drill]
fn the_old_gateway_dies_before_it_sends_the_redirect() -> Result<()> {
    let mut trio = drained_during_a_takeover(KNOWN, "after-commit:INFORMATIONAL:1")?;
    // Its successor knows of the drain.
    reconnect(&trio)?;
    is_at(&mut trio, OTHER)?;
    let successor = trio.active(KNOWN)?;
    let successor = &trio.members[successor];
    reports(successor, "redirect --gateway g2 --to g1", "skipped")?;
    ensure!(
        ctl(successor, "drain --redirect --gateway g2").is_err(),
        "nowhere to go"
    );
    ctl(successor, "drain --redirect --undo")?;
    reconnect(&trio)?;
    is_at(&mut trio, KNOWN)?;
    trio.finish().map(drop)
}

#[drill]
fn the_new_gateway_dies_before_it_answers() -> Result<()> {
    drained_during_a_takeover(OTHER, "after-commit:IKE_AUTH:1")?
        .finish()
        .map(drop)
}

#[drill]
fn a_site_is_emptied_and_its_always_on_client_does_not_come_back() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let client_host = lab.add_peer(1)?;
    let other_host = lab.add_peer(3)?;
    let mut connection = Connection::peer(1, V6);
    let mut served = [connection.mirrored()];
    let old = Member::start(&lab, "gw", &served, &[])?;
    served[0].local = V6.outer(3);
    let new = Member::start(&lab, &other_host, &served, &[])?;
    connection.actions = "start_action = 'start'\nclose_action = 'start'".into();
    let hosts = lab.dir().join("hosts").display().to_string();
    std::fs::write(&hosts, format!("{} other.evergate.test\n", V6.outer(3)))?;
    let env = [(HOSTS, hosts.as_str())];
    let mut client = Member::start_with(&lab, &client_host, &[connection], &[], &env)?;
    let has_only = |client: &Member, site: &Member| {
        until(secs(30), "the client has one tunnel, to this site", || {
            let all = client.sas()?;
            let there = Spis::of(&site.sas()?);
            Ok(all.len() == 1 && there.child.len() == 1 && Spis::of(&all) == there.mirrored())
        })
    };
    has_only(&client, &old)?;
    reports(&old, "drain --redirect --to other.evergate.test", "left")?;
    has_only(&client, &new)?;
    client.kill9()?;
    client.start_again(&env)?;
    client.rekey_child(C1)?;
    has_only(&client, &new)?;
    let status = old.status()?;
    ensure!(
        status["redirects_sent"] == json!({ "established": 1 }),
        "{status}"
    );
    // Once the tunnel ends, the client starts at its configured address again, and is sent on.
    new.terminate(C1)?;
    has_only(&client, &new)?;
    ensure!(old.status()?["redirects_sent"]["init"].is_u64() && old.sas()?.is_empty());
    drop((client, old, new));
    lab.passed();
    Ok(())
}
