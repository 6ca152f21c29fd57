//! The way to the peers fails while the process and its cluster are well.

use anyhow::ensure;
use evergate_cluster_tests::capture::Capture;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio, host};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::{Family::V4, Lab};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::outage;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until, wire};
use std::{thread::sleep, time::Duration};

const G: &str = "g1";

fn start() -> Result<Trio> {
    Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |_| {})
}

/// Changes the switch port of a member's outer link.
fn port(trio: &Trio, n: usize, change: &str) -> Result<()> {
    trio.lab
        .ip("inet", &format!("link set p{} {change}", 11 + n))
}

/// Waits until another member serves and traffic passes, and returns that member.
fn moves_from(trio: &mut Trio, ill: usize) -> Result<usize> {
    until(secs(60), "another member serves", || {
        Ok(trio.active(G)? != ill)
    })?;
    let flow = trio.traffic(V4, 10)?;
    flow.runs(20, secs(30))?;
    flow.stop().has_no_duplicate()?;
    trio.active(G)
}

fn doctor_says(trio: &Trio, text: &str) -> Result<()> {
    until(secs(30), text, || {
        let told = trio.members[0].ctl(&["doctor"]);
        let told = told.unwrap_or_else(|e| e.to_string());
        ensure!(told.contains(text), "{told}");
        Ok(true)
    })
}

#[drill]
fn a_member_without_carrier_gives_way_unless_nobody_has_one() -> Result<()> {
    let mut trio = start()?;
    let spis = trio.up(G)?;
    let first = trio.active(G)?;
    port(&trio, first, "down")?;
    let second = moves_from(&mut trio, first)?;
    doctor_says(&trio, "up0 has no link")?;
    let back = trio.members[second].ctl(&["move", G, &format!("m{}", first + 1)]);
    ensure!(back.is_err_and(|e| e.to_string().contains("does not work")));

    let third = MEMBERS - first - second;
    for n in [third, second] {
        port(&trio, n, "down")?;
        until(secs(30), "the member notices", || {
            Ok(trio.members[n].log()?.contains("up0 has no link"))
        })?;
    }
    ensure!(
        trio.active(G)? == second,
        "it moved although nobody is better off"
    );
    outage::is_reported(&trio.members[first], || outage::is_answered(&trio.lab))?;
    port(&trio, first, "up")?;
    ensure!(moves_from(&mut trio, second)? == first);
    for n in [second, third] {
        port(&trio, n, "up")?;
    }
    outage::is_cleared(&trio.members[first], || outage::is_answered(&trio.lab))?;
    trio.keeps(G, &spis)?;
    trio.finish().map(drop)
}

#[drill]
fn a_silent_next_hop_and_a_missing_route_cost_the_gateway() -> Result<()> {
    let mut trio = start()?;
    let spis = trio.up(G)?;
    let first = trio.active(G)?;
    // As in a wrong VLAN: the carrier stays.
    port(&trio, first, "nomaster")?;
    let second = moves_from(&mut trio, first)?;
    doctor_says(&trio, "the next hop 192.0.2.1 does not answer")?;
    trio.lab
        .ip(&host(second), "route add unreachable 192.0.2.1")?;
    ensure!(moves_from(&mut trio, second)? == MEMBERS - first - second);
    doctor_says(&trio, "there is no route to the peer 192.0.2.1")?;
    trio.keeps(G, &spis)?;
    trio.finish().map(drop)
}

#[drill]
fn an_inner_port_that_passes_nothing_costs_the_gateway() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    for n in 0..MEMBERS {
        trio.configure_member(n, "inner_probes = ['10.10.2.10']")?;
    }
    trio.serve_metrics()?;
    trio.start_members(&[])?;
    let spis = trio.up(G)?;
    let first = trio.active(G)?;
    trio.lab.ip("gw", &format!("link set ip{first} nomaster"))?;
    moves_from(&mut trio, first)?;
    doctor_says(&trio, "the next hop 10.10.2.10 does not answer")?;
    trio.has_metric(first, "uplink_faults", 1.0..=1.0)?;
    trio.keeps(G, &spis)?;
    trio.finish().map(drop)
}

#[drill]
fn without_a_probe_the_paths_between_members_show_a_dead_or_flapping_port() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    trio.add_second_path()?;
    trio.start_members(&[])?;
    let spis = trio.up(G)?;
    let first = trio.active(G)?;
    trio.lab.ip("gw", &format!("link set ip{first} nomaster"))?;
    let second = moves_from(&mut trio, first)?;
    doctor_says(&trio, "no other member answers on in0")?;

    until(secs(60), "the flapping member gives way", || {
        for (change, millis) in [("down", 600), ("up", 400)] {
            port(&trio, second, change)?;
            sleep(Duration::from_millis(millis));
        }
        Ok(trio.active(G)? != second)
    })?;
    ensure!(
        trio.members[second]
            .log()?
            .contains("again and again, up0 has no link")
    );
    ensure!(moves_from(&mut trio, second)? == MEMBERS - first - second);
    trio.keeps(G, &spis)?;
    trio.finish().map(drop)
}

#[drill(idle, everything)]
fn a_fault_of_all_ports_moves_nothing_and_is_an_outage() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    trio.add_second_path()?;
    trio.start_members(&[])?;
    trio.up(G)?;
    let owner = trio.active(G)?;
    let asked = &trio.members[owner];
    let works = || outage::is_answered(&trio.lab);
    outage::is_cleared(asked, works)?;
    let takeovers = || -> Result<usize> {
        let logs: Result<String> = trio.members.iter().map(Member::log).collect();
        Ok(logs?.matches("gateway-taken").count())
    };
    let before = takeovers()?;
    for n in 0..MEMBERS {
        trio.lab.ip("gw", &format!("link set ip{n} nomaster"))?;
    }
    let story = outage::is_reported(asked, works)?;
    ensure!(
        story
            .alerts
            .to_string()
            .contains("no other member answers on in0")
    );
    until(secs(60), "the alert names the flapping link", || {
        for (change, millis) in [("down", 600), ("up", 400)].repeat(10) {
            (0..MEMBERS).try_for_each(|n| port(&trio, n, change))?;
            sleep(Duration::from_millis(millis));
        }
        Ok(asked.ctl(&["alerts"])?.contains("up0 has no link"))
    })?;
    ensure!(
        takeovers()? == before,
        "it moved although nobody is better off"
    );
    trio.finish().map(drop)
}

#[drill]
fn the_second_provider_is_tried_when_the_first_is_dead() -> Result<()> {
    let providers = ["192.0.2.2", "192.0.2.22"];
    let mut setup = Setup::new(V4).both(|c| c.mobike = true);
    (setup.gateway.local, setup.peer.remote) = (providers.join(","), providers.join(","));
    setup.gateway.dpd = 1;
    setup.gateway.retransmit = "timeout = \"700ms\"\nbase = 1.2\ntries = 20".into();
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    lab.ip("gw", "addr add 192.0.2.22/24 dev up0")?;
    let capture = Capture::start(&lab)?;
    let member = Member::start(&lab, "gw", std::slice::from_ref(&setup.gateway), &[])?;
    let duo = Duo::with(lab, capture, member, &setup)?;
    wire::cut(&duo.lab, providers[0], true)?;
    duo.member.initiate(C1, C1)?;
    let spis = duo.agree(1)?;
    for dead in providers {
        wire::cut(&duo.lab, dead, true)?;
        let flow = duo.traffic(V4, 20)?;
        flow.runs(20, secs(60))?;
        flow.stop().has_no_duplicate()?;
    }
    // With both alive, the tunnel follows a change of the routes.
    wire::cut(&duo.lab, providers[1], false)?;
    duo.lab
        .ip("gw", "route add 192.0.2.1 dev up0 src 192.0.2.22")?;
    until(secs(30), "the tunnel moves", || {
        Ok(duo.member.ctl(&["sas", "--json"])?.contains("192.0.2.22:"))
    })?;
    // strongSwan in user space rekeys its Child SA after each move.
    ensure!(duo.agree(1)?.ike == spis.ike, "the IKE SA is another");
    duo.finish().map(drop)
}
