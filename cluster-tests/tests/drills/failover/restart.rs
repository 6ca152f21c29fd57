//! `kill -9` and restart of the member: same SPIs, no reauthentication, traffic resumes, and no IV
//! reuse (which every drill checks). `exchanges.rs` kills a member at each point of each
//! exchange.

use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::lab::Family::{V4, V6};
use evergate_cluster_tests::raw::Random;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, patience, secs, until};
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Debug)]
enum By {
    Peer,
    Member,
}

fn initiate(duo: &Duo, by: By) -> Result<()> {
    match by {
        By::Peer => duo.peer.initiate(C1, C1),
        By::Member => duo.member.initiate(C1, C1),
    }
}

/// Milliseconds between datagrams.
const INTERVAL: u64 = 4;

/// Five kills in a row under traffic.
fn five_kills(by: By, esp: Esp) -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.esp = esp;
    let mut duo = Duo::start(&setup)?;
    initiate(&duo, by)?;
    let spis = duo.agree(1)?;
    let established = now();
    let flows = [duo.traffic(V4, INTERVAL)?, duo.traffic(V6, INTERVAL)?];
    let mut down = Duration::ZERO;
    for pause in [0, 50, 300, 700, 1100] {
        for flow in &flows {
            flow.runs(50, secs(20))?;
        }
        let killed = flows[0].elapsed();
        duo.member.kill9()?;
        std::thread::sleep(millis(pause));
        duo.member.start_again(&[])?;
        duo.keeps(&spis)?;
        for flow in &flows {
            flow.runs(1, secs(20))?;
        }
        down += flows[0].elapsed() - killed;
    }
    for flow in &flows {
        flow.runs(200, secs(20))?;
    }
    // Datagrams sent during the downtime, plus those in flight at each kill.
    let missing = down.as_millis() / u128::from(INTERVAL * u64::from(patience())) + 5 * 50;
    let end = flows[0].elapsed();
    for flow in flows {
        let report = flow.stop();
        report.has_no_duplicate()?;
        // Loss is confined to the restarts.
        for way in [report.forth, report.back] {
            let late = way
                .lost_at
                .iter()
                .filter(|&&at| at + millis(500) > end)
                .count();
            let elsewhere = way.dropped_at_ends;
            assert!(
                late as u64 <= elsewhere,
                "still losing: {:?}, and {elsewhere} dropped at the ends",
                way.lost_at.last()
            );
            assert!(
                u128::from(way.lost) <= missing + u128::from(elsewhere),
                "{} of {} lost, and {elsewhere} dropped at the ends; the member was down for {down:?}",
                way.lost,
                way.sent
            );
        }
    }
    // The successor can do all that its predecessor could.
    duo.peer.rekey_child(C1)?;
    until(secs(60), "the peer's rekey", || {
        Ok(duo.spis()?.child.is_disjoint(&spis.child))
    })?;
    duo.agree(1)?;
    duo.member.rekey_ike(C1)?;
    assert!(duo.agree(1)?.ike.is_disjoint(&spis.ike));
    let found = duo.finish()?;
    found.nobody_authenticated_after(established)?;
    Ok(())
}

#[drill(everything)]
fn five_kills_under_traffic_as_responder_in_udp() -> Result<()> {
    five_kills(By::Peer, Esp::InUdp)
}

#[drill]
fn five_kills_under_traffic_as_initiator_plain() -> Result<()> {
    five_kills(By::Member, Esp::Plain)
}

#[drill(quick, finds("reservation", Invariant::Ivs))]
fn a_clean_stop_leaves_the_tunnels_to_the_next_start() -> Result<()> {
    let mut duo = Duo::start(&Setup::new(V6))?;
    initiate(&duo, By::Peer)?;
    let spis = duo.agree(1)?;
    let established = now();
    let flow = duo.traffic(V4, 4)?;
    flow.runs(20, secs(20))?;
    duo.member.stop()?;
    duo.member.start_again(&[])?;
    duo.keeps(&spis)?;
    flow.runs(100, secs(10))?;
    flow.stop().has_no_duplicate()?;
    duo.finish()?.nobody_authenticated_after(established)?;
    Ok(())
}

#[drill]
fn a_half_open_sa_that_is_lost_costs_the_peer_another_attempt() -> Result<()> {
    // IKE_AUTH comes at once, before the half-open SA is committed.
    let point = [("EVERGATE_FAILPOINT", "request-arrived:IKE_AUTH:1")];
    let mut duo = Duo::start_with(&Setup::new(V4), &point)?;
    let first = duo.peer.initiate_within(C1, 3);
    duo.member.wait_for_failpoint()?;
    duo.member.start_again(&[])?;
    if first.is_err() {
        duo.peer.terminate(C1).ok();
        duo.peer.initiate(C1, C1)?;
    }
    assert_eq!(duo.agree(1)?.ike.len(), 1);
    let flow = duo.traffic(V4, 5)?;
    flow.runs(50, secs(10))?;
    flow.stop().is_lossless()?;
    duo.finish()?;
    Ok(())
}

#[drill]
fn killed_at_any_moment_of_rekeys() -> Result<()> {
    let mut duo = Duo::start(&Setup::new(V4))?;
    initiate(&duo, By::Peer)?;
    duo.agree(1)?;
    let established = now();
    let flow = duo.traffic(V4, 5)?;
    let mut random = Random(6);
    for round in 0..12 {
        flow.runs(20, secs(10))?;
        let rekey: &(dyn Fn(&Duo) -> Result<()> + Sync) = match round % 4 {
            0 => &|duo| duo.peer.rekey_child(C1),
            1 => &|duo| duo.member.rekey_child(C1),
            2 => &|duo| duo.peer.rekey_ike(C1),
            _ => &|duo| duo.member.rekey_ike(C1),
        };
        let process = duo.member.process()?.pid();
        std::thread::scope(|scope| -> Result<()> {
            let duo = &duo;
            let driver = scope.spawn(move || rekey(duo));
            // swanctl and ctl need some ten milliseconds to start.
            std::thread::sleep(millis(10 + random.next_u64() % 60));
            let pid = nix::unistd::Pid::from_raw(i32::try_from(process)?);
            nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL)?;
            let _cut_off = driver.join();
            Ok(())
        })?;
        duo.member.start_again(&[])?;
        let spis = duo.agree(1)?;
        assert_eq!(spis.ike.len(), 1, "round {round}: {spis:x?}");
    }
    flow.runs(100, secs(10))?;
    flow.stop().has_no_duplicate()?;
    let found = duo.finish()?;
    found.nobody_authenticated_after(established)?;
    Ok(())
}
