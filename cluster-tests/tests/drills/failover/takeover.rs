//! A member is killed or shuts down, and another takes over its tunnels: same SPIs, no
//! reauthentication, and no IV reuse (which every drill checks).

use anyhow::ensure;
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio, place};
use evergate_cluster_tests::connection::Plane;
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::flow::{Direction, Report};
use evergate_cluster_tests::lab::Family::{self, V4, V6};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, patience, secs};
use std::time::Duration;

const PACE: Pace = Pace::Usual;

const G: &str = "g1";

#[derive(Clone, Copy, PartialEq, Debug)]
enum By {
    Peer,
    Member,
}

fn start(esp: Esp) -> Result<Trio> {
    Trio::start(PACE, esp, &[Gateway::usual()], |_| {})
}

/// Members that use the fast path on both sides, and serve metrics.
pub(crate) fn start_on_fast_path(esp: Esp) -> Result<Trio> {
    let mut trio = Trio::unstarted_at(PACE, esp, Gateway::usual(), |connection| {
        connection.plane = Plane::Userspace;
    })?;
    trio.configure_all(
        "dataplane",
        "fast_path = ['up0']\nfast_path_inner = ['in0']",
    )?;
    trio.configure_all("cluster", "conntrack_sync = false")?;
    trio.serve_metrics()?;
    trio.start_members(&[])?;
    Ok(trio)
}

fn up(trio: &mut Trio, by: By) -> Result<Spis> {
    match by {
        By::Peer => trio.up(G),
        By::Member => {
            let active = trio.active(G)?;
            trio.members[active].initiate(C1, C1)?;
            trio.agree(G, 1)
        }
    }
}

fn gap(report: &Report) -> Duration {
    report.forth.longest_outage.max(report.back.longest_outage)
}

/// Kills the active member `rounds` times under traffic, and starts it again each time.
fn kills(
    mut trio: Trio,
    by: By,
    rounds: usize,
    before: impl Fn(&mut Trio) -> Result<()>,
) -> Result<()> {
    let spis = up(&mut trio, by)?;
    let established = now();
    let mut gaps = Vec::new();
    for round in 0..rounds {
        before(&mut trio)?;
        let active = trio.active(G)?;
        let led = trio.leader()? == active;
        let flow = trio.traffic(V4, 2)?;
        flow.runs(100, secs(10))?;
        trio.members[active].kill9()?;
        flow.runs(300, secs(10))?;
        let report = flow.stop();
        report.has_no_duplicate()?;
        let gap = gap(&report);
        eprintln!(
            "round {round}: m{} killed (leader: {led}), gap {gap:?}, lost {} and {}",
            active + 1,
            report.forth.lost,
            report.back.lost
        );
        gaps.push(gap);
        trio.keeps(G, &spis)?;
        trio.start_again(active)?;
        trio.has_caught_up(active)?;
    }
    // The successor can do all that its predecessors could.
    trio.peer.rekey_child(C1)?;
    trio.agree_on(G, 1, |now| now.child.is_disjoint(&spis.child))?;
    let active = trio.active(G)?;
    trio.members[active].rekey_ike(C1)?;
    assert!(trio.agree(G, 1)?.ike.is_disjoint(&spis.ike));
    let found = trio.finish()?;
    found.nobody_authenticated_after(established)?;
    gaps.sort();
    eprintln!("gaps: {gaps:?}");
    assert!(gaps.iter().all(|gap| *gap < PACE.longest_gap()), "{gaps:?}");
    Ok(())
}

#[drill(timed)]
fn the_tunnel_outlives_the_active_member_ten_times() -> Result<()> {
    kills(start(Esp::InUdp)?, By::Peer, 10, |_| Ok(()))
}

#[drill(timed)]
fn the_tunnel_outlives_its_member_on_the_fast_path_too() -> Result<()> {
    kills(start_on_fast_path(Esp::InUdp)?, By::Peer, 4, |trio| {
        let active = trio.active(G)?;
        let flow = trio.traffic(V4, 2)?;
        for (interface, side) in [("up0", "outer"), ("in0", "inner")] {
            for direction in ["in", "out"] {
                let labels =
                    format!("interface={interface:?},side={side:?},direction={direction:?}");
                trio.has_metric(
                    active,
                    &format!("fast_path_packets_total{{{labels}}}"),
                    50.0..,
                )?;
            }
        }
        flow.stop().has_no_duplicate()
    })
}

#[drill(timed)]
fn the_tunnel_outlives_the_leader_as_initiator() -> Result<()> {
    kills(start(Esp::Plain)?, By::Member, 4, |trio| {
        place(&mut trio.members, G, true).map(drop)
    })
}

#[drill(timed)]
fn tunnels_outlive_all_members() -> Result<()> {
    let mut trio = start(Esp::InUdp)?;
    let spis = trio.up(G)?;
    let established = now();
    let flow = trio.traffic(V6, 4)?;
    flow.runs(50, secs(10))?;
    for member in &mut trio.members {
        member.kill9()?;
    }
    for member in &mut trio.members {
        member.spawn(&[])?;
    }
    trio.all_serve()?;
    flow.runs(100, secs(20))?;
    flow.stop().has_no_duplicate()?;
    trio.keeps(G, &spis)?;
    trio.finish()?.nobody_authenticated_after(established)?;
    Ok(())
}

/// Limit on a handover's traffic gap. Only half of the handovers must meet it, because gaps include
/// machine stalls.
const HANDOVER: Duration = millis(100);

/// Checks that handovers lost and duplicated nothing, and returns the longest gap. The kernel
/// cannot hold ESP back, so it may drop packets that arrive between two owners, but no others.
fn lost_nothing(trio: &Trio, handovers: usize, what: &str, report: &Report) -> Result<Duration> {
    let count = |way: &Direction| (way.sent, way.lost, way.reordered);
    eprintln!(
        "{what}: longest gap {:?}; sent, lost, out of order: {:?} and {:?}",
        gap(report),
        count(&report.forth),
        count(&report.back)
    );
    match Plane::usual() {
        Plane::Userspace => trio.lost_nothing(report)?,
        Plane::Kernel => {
            report.has_no_duplicate()?;
            report.lost_at_most(handovers, HANDOVER * patience())?;
        }
    }
    ensure!(
        gap(report) < PACE.longest_gap(),
        "{what}: a gap of {:?}",
        gap(report)
    );
    Ok(gap(report))
}

/// Under load: each member is drained in turn.
fn drains(mut trio: Trio, family: Family) -> Result<()> {
    let spis = trio.up(G)?;
    let established = now();
    let mut gaps = Vec::new();
    for _ in 0..MEMBERS {
        let flow = trio.traffic(family, 1)?;
        flow.runs(200, secs(10))?;
        let active = trio.active(G)?;
        let name = format!("m{}", active + 1);
        trio.members[active].ctl(&["drain", &name])?;
        assert_ne!(trio.active(G)?, active);
        // Outlast the peer's whole window.
        flow.runs(1200, secs(20))?;
        gaps.push(lost_nothing(
            &trio,
            1,
            &format!("{name} drained"),
            &flow.stop(),
        )?);
        trio.members[active].ctl(&["drain", &name, "--undo"])?;
    }
    gaps.sort();
    ensure!(
        gaps[MEMBERS / 2] < HANDOVER * patience(),
        "the gaps: {gaps:?}"
    );
    trio.keeps(G, &spis)?;
    trio.finish()?.nobody_authenticated_after(established)?;
    Ok(())
}

#[drill(quick, timed)]
fn a_drained_member_loses_no_packet() -> Result<()> {
    drains(start(Esp::InUdp)?, V4)
}

#[drill(everything, timed)]
fn a_drained_member_loses_no_plain_esp_either() -> Result<()> {
    drains(start(Esp::Plain)?, V6)
}

#[drill(timed)]
fn a_drained_member_loses_nothing_on_the_fast_path() -> Result<()> {
    drains(start_on_fast_path(Esp::Plain)?, V4)
}

/// The gateway moves faster than neighbour and relay entries expire.
#[drill(everything, timed)]
fn a_gateway_that_moves_again_and_again_loses_no_packet() -> Result<()> {
    let mut trio = start(Esp::InUdp)?;
    let spis = trio.up(G)?;
    let established = now();
    let flow = trio.traffic(V4, 1)?;
    flow.runs(200, secs(10))?;
    let first = trio.active(G)?;
    let before = now();
    for round in 1..=20 {
        let to = (first + round) % MEMBERS;
        trio.move_to(first, G, to)?;
        assert_eq!(trio.active(G)?, to);
    }
    flow.runs(1200, secs(20))?;
    lost_nothing(&trio, 20, "20 moves", &flow.stop())?;
    trio.keeps(G, &spis)?;
    // The current owner always answered the peer, and in the end only one member does.
    let taken = now();
    let flow = trio.traffic(V4, 4)?;
    flow.runs(100, secs(10))?;
    flow.stop().is_lossless()?;
    trio.has_one_owner_since(taken)?;
    assert_eq!(trio.speakers(before)?.len(), MEMBERS);
    trio.finish()?.nobody_authenticated_after(established)?;
    Ok(())
}

/// The peer rekeys all the time while the gateway moves: IKE goes on as well.
#[drill(timed)]
fn rekeys_go_on_while_a_gateway_moves() -> Result<()> {
    let mut trio = start(Esp::InUdp)?;
    let (_, established) = (trio.up(G)?, now());
    let flow = trio.traffic(V4, 2)?;
    for _ in 0..4 {
        let to = (trio.active(G)? + 1) % MEMBERS;
        let trio = &trio;
        std::thread::scope(|scope| -> Result<()> {
            let moving = scope.spawn(|| trio.move_to(to, G, to));
            for _ in 0..3 {
                trio.peer.rekey_child(C1)?;
            }
            moving.join().expect("it does not panic")?;
            Ok(())
        })?;
        flow.runs(100, secs(10))?;
    }
    flow.runs(500, secs(10))?;
    lost_nothing(&trio, 4, "four moves", &flow.stop())?;
    trio.agree(G, 1)?;
    trio.finish()?.nobody_authenticated_after(established)?;
    Ok(())
}

#[drill(timed)]
fn a_clean_stop_hands_over_at_once() -> Result<()> {
    let mut trio = start(Esp::InUdp)?;
    let spis = trio.up(G)?;
    let established = now();
    let flow = trio.traffic(V4, 2)?;
    flow.runs(100, secs(10))?;
    let active = trio.active(G)?;
    trio.members[active].stop()?;
    flow.runs(500, secs(10))?;
    lost_nothing(&trio, 1, "stopped", &flow.stop())?;
    trio.keeps(G, &spis)?;
    trio.finish()?.nobody_authenticated_after(established)?;
    Ok(())
}
