//! Rekeys from either side under traffic: not one datagram is lost, and none arrives twice.

use anyhow::ensure;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::{V4, V6};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::wire::{Exchange, Kind, Loss, lose};
use evergate_cluster_tests::{Result, log, patience, secs, until};
use std::time::{Duration, Instant};

const MINUTE: Duration = secs(60);
const PAUSE: Duration = secs(2);

/// Minimum number of rekeys. The drill runs longer if the machine cannot do them in a minute.
const REKEYS: u32 = 25;

/// Calls `rekey` every two seconds for a minute under traffic.
fn minute(esp: Esp, rekey: impl Fn(&Duo) -> Result<()>) -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.esp = esp;
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let mut spis = duo.agree(1)?;
    let mut rekeys = 0;
    let flows = [duo.traffic(V4, 4)?, duo.traffic(V6, 4)?];
    flows[0].runs(10, secs(20))?;
    let start = Instant::now();
    let mut next = Instant::now();
    while start.elapsed() < MINUTE || rekeys < REKEYS / patience() {
        ensure!(
            start.elapsed() < 5 * MINUTE,
            "only {rekeys} rekeys in five minutes"
        );
        rekey(&duo)?;
        spis = duo.agree_on(1, |now| *now != spis)?;
        rekeys += 1;
        next += PAUSE;
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    duo.agree(1)?;
    for flow in flows {
        flow.stop().is_lossless()?;
    }
    duo.finish()?;
    Ok(())
}

#[drill(everything, long)]
fn child_sa_by_the_peer_for_a_minute() -> Result<()> {
    minute(Esp::InUdp, |duo| duo.peer.rekey_child(C1))
}

#[drill(everything, long)]
fn child_sa_by_the_member_for_a_minute() -> Result<()> {
    minute(Esp::Plain, |duo| duo.member.rekey_child(C1))
}

#[drill(everything, long)]
fn ike_sa_by_the_peer_for_a_minute() -> Result<()> {
    minute(Esp::Plain, |duo| duo.peer.rekey_ike(C1))
}

#[drill(everything, long)]
fn ike_sa_by_the_member_for_a_minute() -> Result<()> {
    minute(Esp::InUdp, |duo| duo.member.rekey_ike(C1))
}

/// In the second half, the peer rekeys a Child SA whose predecessor the member has yet to delete.
#[drill(quick)]
fn each_side_rekeys_each_sa() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.esp = Esp::Plain;
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let mut spis = duo.agree(1)?;
    let flow = duo.traffic(V4, 4)?;
    let sides: [&dyn Endpoint; 2] = [&duo.member, &duo.peer];
    for side in sides {
        flow.runs(50, secs(20))?;
        side.rekey_ike(C1)?;
        spis = duo.agree_on(1, |now| now.ike.is_disjoint(&spis.ike))?;
    }
    for side in sides {
        flow.runs(20, secs(20))?;
        side.rekey_child(C1)?;
        spis = duo.agree_on(1, |now| now.child.is_disjoint(&spis.child))?;
    }
    flow.runs(50, secs(20))?;
    flow.stop().is_lossless()?;
    duo.finish().map(drop)
}

/// strongSwan 6.1 drops the Child SA in the middle without a Delete, if it rekeys that SA before it
/// has got the Delete for the first. No packet of the peer shows the member which SA to use.
#[drill]
fn the_peers_rekey_overtakes_the_delete_after_ours() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.esp = Esp::Plain;
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    let deletes = Loss {
        from: &V4.outer(2),
        exchange: Exchange::Informational,
        kind: Kind::Request,
        count: 1,
    };
    lose(&duo.lab, &[deletes])?;
    duo.member.rekey_child(C1)?;
    let middle = duo.spis()?;
    duo.peer.rekey_child(C1)?;
    duo.agree_on(1, |now| now.child.is_disjoint(&middle.child))?;
    let flow = duo.traffic(V4, 4)?;
    flow.runs(20, secs(20))?;
    flow.stop().is_lossless()?;
    duo.finish().map(drop)
}

/// If a rekey overtook the Delete after the one before, strongSwan 6.1 would stop sending.
#[drill]
fn the_member_is_told_to_rekey_without_a_pause() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.esp = Esp::Plain;
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    let flow = duo.traffic(V4, 4)?;
    for _ in 0..4 {
        flow.runs(20, secs(20))?;
        duo.member.rekey_child(C1)?;
    }
    flow.runs(500, secs(20))?;
    flow.stop().is_lossless()?;
    duo.finish().map(drop)
}

#[drill(everything)]
fn both_sides_rekey_by_the_same_clock() -> Result<()> {
    // Equal lifetimes make the exchanges cross (RFC 7296 §2.8.1, §2.8.2).
    let setup = Setup::new(V4).both(|c| (c.rekey, c.child_rekey) = (5, 3));
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let first = duo.agree(1)?;
    let flow = duo.traffic(V4, 4)?;
    std::thread::sleep(secs(25));
    flow.stop().is_lossless()?;
    // A rekey may be in progress at any time.
    until(secs(30), "one IKE SA and one Child SA, and others", || {
        let last = duo.spis()?;
        let others = first.ike.is_disjoint(&last.ike) && first.child.is_disjoint(&last.child);
        let one = (last.ike.len(), last.child.len()) == (1, 1);
        ensure!(others && one, "{first:x?}, then {last:x?}");
        Ok(true)
    })?;
    duo.finish()?;
    Ok(())
}

#[drill]
fn both_sides_rekey_at_once() -> Result<()> {
    let duo = Duo::start(&Setup::new(V4))?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    let flow = duo.traffic(V4, 4)?;
    for round in 0..8 {
        std::thread::scope(|scope| {
            let duo = &duo;
            let ike = round % 2 == 0;
            // A refused collision is an answer too; what counts is the outcome.
            let peer = scope.spawn(move || match ike {
                true => duo.peer.rekey_ike(C1),
                false => duo.peer.rekey_child(C1),
            });
            let _ = match ike {
                true => duo.member.rekey_ike(C1),
                false => duo.member.rekey_child(C1),
            };
            let _ = peer.join();
        });
        std::thread::sleep(secs(1));
        duo.agree(1)?;
    }
    flow.stop().is_lossless()?;
    log::has_no_warning(&duo.member.log()?)?;
    duo.finish()?;
    Ok(())
}

#[drill]
fn ike_sa_by_the_number_of_packets() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.together_packets = (600, 0);
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let first = duo.agree(1)?;
    let flow = duo.traffic(V4, 5)?;
    let mut seen = first.ike.clone();
    until(secs(90), "three rekeys", || {
        seen.extend(duo.spis()?.ike);
        Ok(seen.len() >= 4)
    })?;
    flow.stop().is_lossless()?;
    let last = duo.agree(1)?;
    assert_eq!(last.child, first.child);
    duo.finish()?;
    Ok(())
}

#[drill]
fn child_sa_by_the_number_of_packets() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.child_rekey_packets = 300;
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let first = duo.agree(1)?;
    let flow = duo.traffic(V4, 5)?;
    let mut seen = first.child.clone();
    until(secs(90), "three rekeys", || {
        seen.extend(duo.spis()?.child);
        Ok(seen.len() >= 4)
    })?;
    flow.stop().is_lossless()?;
    let last = duo.agree(1)?;
    assert_eq!(last.ike, first.ike);
    duo.finish()?;
    Ok(())
}
