//! The service is judged and not the SA, and only evidence clears an outage.

use super::{DROP_ESP, Site, cluster::G, has, words};
use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Trio};
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::outage::{Story, is_answered, is_cleared, is_reported};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, lab::Lab, member::Member, secs, until};
use std::time::Instant;

fn says(member: &Member, command: &str, part: &str) -> Result<()> {
    until(secs(60), part, || {
        has(&member.diagnosis(&words(command))?.0, part).map(|()| true)
    })
}

/// Checks that an outage is reported without a gap, for longer than it takes to clear one.
fn stays_reported(member: &Member, passes: impl Fn() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while began.elapsed() < secs(10) {
        ensure!(!passes()?, "the fault has ended");
        let story = Story::of(member)?;
        Invariant::Verdicts.kept(story.is_red(), format_args!("{story:?}"))?;
    }
    Ok(())
}

/// A cluster with a site that is known to answer probes.
fn cluster_with_site() -> Result<Trio> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    for member in &trio.members {
        member.reconfigure("[connections.c1]\n", "[connections.c1]\nalways_up = true\n")?;
    }
    trio.start_members(&[])?;
    until(secs(60), "the site is up", || is_answered(&trio.lab))?;
    says(&trio.members[0], "--json connections", "answers probes")?;
    Ok(trio)
}

#[drill(idle)]
fn neither_a_move_nor_a_takeover_clears_an_outage() -> Result<()> {
    let mut trio = cluster_with_site()?;
    trio.lab.exec("peer1", &["sh", "-c", DROP_ESP])?;
    let first = trio.active(G)?;
    is_reported(&trio.members[first], || is_answered(&trio.lab))?;
    says(&trio.members[first], "events", "alert-raised")?;
    let second = (first + 1) % MEMBERS;
    trio.move_to(second, G, second)?;
    stays_reported(&trio.members[first], || is_answered(&trio.lab))?;
    trio.members[second].kill9()?;
    trio.active(G)?;
    stays_reported(&trio.members[first], || is_answered(&trio.lab))?;
    trio.start_again(second)?;
    trio.lab.exec("peer1", &["nft", "delete table ip path"])?;
    is_cleared(&trio.members[first], || is_answered(&trio.lab))?;
    trio.finish().map(drop)
}

#[drill(idle, everything)]
fn after_a_restart_of_all_members_a_site_is_still_known_to_answer() -> Result<()> {
    let mut trio = cluster_with_site()?;
    trio.members.iter_mut().try_for_each(Member::kill9)?;
    trio.lab.exec("peer1", &["sh", "-c", DROP_ESP])?;
    trio.members.iter_mut().try_for_each(|m| m.spawn(&[]))?;
    trio.all_serve()?;
    trio.active(G)?;
    let story = is_reported(&trio.members[0], || is_answered(&trio.lab))?;
    has(&story.doctor, "the path drops ESP")?;
    trio.finish().map(drop)
}

#[drill(idle)]
fn a_site_is_unconfirmed_until_esp_arrives() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    lab.exec(&host, &["sh", "-c", DROP_ESP])?;
    let member = Member::start_with(&lab, "gw", &[], &[], &[])?;
    let file = member.ctl(&words(
        "site add branch --peer 192.0.2.1 --remote-net 10.10.1.0/24 --local-net 10.10.2.0/24",
    ))?;
    let branch = StrongSwan::shipped(&lab, &host, Esp::InUdp, &file)?;
    says(&member, "doctor", "(tunnels: 1 unconfirmed)")?;
    says(&member, "doctor", "connection \"branch\" is unconfirmed")?;
    lab.exec(&host, &["nft", "delete table ip path"])?;
    until(secs(60), "the site is confirmed", || {
        Ok(is_answered(&lab)? && !member.ctl(&["doctor"])?.contains("unconfirmed"))
    })?;
    drop((branch, member));
    lab.passed();
    Ok(())
}

#[drill(idle)]
fn a_site_that_loses_one_of_its_networks_has_an_outage() -> Result<()> {
    let mut site = Site::start()?;
    let works = |site: &Site| site.services.branch[1].works(&site.lab);
    let load = |site: &Site, file: &str| {
        site.branch.load_text(file)?;
        // strongSwan may have ended the IKE SA itself.
        let _ = site.member.ctl(&words("terminate --connection branch"));
        until(secs(60), "the other network is back", || site.works())
    };
    load(&site, &site.file.replace(",fd00:10:1::/64", ""))?;
    let story = is_reported(&site.member, || works(&site))?;
    has(
        &story.doctor,
        "no Child SA carries the network fd00:10:1::/64",
    )?;
    says(&site.member, "events", "alert-raised")?;
    site.member.stop()?;
    site.member.start_again(&[])?;
    stays_reported(&site.member, || works(&site))?;
    load(&site, &site.file)?;
    is_cleared(&site.member, || works(&site))?;
    site.finish()
}

#[drill(idle)]
fn the_errors_of_our_own_host_are_no_traffic() -> Result<()> {
    let site = Site::start()?;
    until(secs(90), "the tunnel is one-way", || {
        let ping = "ping -c1 -W4 -I 10.10.1.1 10.10.2.99 || true";
        has(&site.shell("peer1", ping)?, "Unreachable")?;
        let said = site.member.ctl(&["doctor"])?;
        has(&said, "received, nothing went back").map(|()| true)
    })?;
    site.finish()
}

#[drill(idle)]
fn a_rekey_by_the_peer_is_no_end_and_a_wrong_key_stays_the_cause() -> Result<()> {
    let site = Site::start()?;
    let member = &site.member;
    site.branch.rekey_child("net")?;
    until(secs(30), "the old Child SA is gone", || {
        Ok(member.log()?.contains("Child SA closed"))
    })?;
    site.branch
        .load_text(&site.file.replace("secret = \"", "secret = \"wrong"))?;
    member.ctl(&words("terminate --connection branch"))?;
    says(member, "events", "ike-down")?;
    let events = member.ctl(&["events"])?;
    ensure!(events.matches("child-down").count() == 1, "{events}");

    let refusals = || site.branch.logged("MAC mismatched");
    is_reported(member, || site.works())?;
    let before = refusals()?;
    until(secs(60), "our own calls fail", || {
        Ok(refusals()? > before + 1)
    })?;
    for command in ["doctor", "alerts", "connections branch"] {
        has(
            &member.diagnosis(&words(command))?.0,
            "its pre-shared key differs",
        )?;
    }
    site.finish()
}
