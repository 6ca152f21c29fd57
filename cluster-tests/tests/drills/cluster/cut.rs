//! A member is stopped, or cut off from the cluster (in one or both directions) but not from the
//! peer, and then returns. Another member takes over its tunnel, and the former owner does not
//! interfere.

use crate::failover::takeover::start_on_fast_path;
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, OneWay, Pace, Trio, host};
use evergate_cluster_tests::flow::Report;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, patience, secs, until};
use nix::sys::signal::Signal;
use std::thread::sleep;
use std::time::Duration;

const PACE: Pace = Pace::Usual;

const G: &str = "g1";

/// The role of the member that serves the gateway.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Role {
    Any,
    Leads,
}

fn gap(report: &Report) -> Duration {
    report.forth.longest_outage.max(report.back.longest_outage)
}

fn start() -> Result<Trio> {
    Trio::start(PACE, Esp::InUdp, &[Gateway::usual()], |_| {})
}

/// Moves the gateway to a member with this role, and returns its number.
fn place(trio: &mut Trio, role: Role) -> Result<usize> {
    until(secs(20), &format!("the gateway's member {role:?}"), || {
        let leader = trio.leader()?;
        let active = trio.active(G)?;
        let to = match role {
            Role::Leads if active != leader => leader,
            _ => return Ok(true),
        };
        trio.members[leader].ctl(&["move", G, &format!("m{}", to + 1)])?;
        Ok(false)
    })?;
    trio.active(G)
}

/// Applies a fault to the active member under traffic, forcing a takeover, then undoes it. The
/// former owner must not interfere, and its return must cause no disruption.
fn set_aside(
    mut trio: Trio,
    role: Role,
    aside: impl Fn(&mut Trio, usize) -> Result<()>,
    back: impl Fn(&mut Trio, usize) -> Result<()>,
) -> Result<()> {
    let spis = trio.up(G)?;
    let established = now();
    let active = place(&mut trio, role)?;
    let flow = trio.traffic(V4, 2)?;
    flow.runs(100, secs(10))?;
    aside(&mut trio, active)?;
    // It may keep serving until its lease expires.
    until(secs(10), "another member has the gateway", || {
        for n in (0..MEMBERS).filter(|n| *n != active) {
            if trio.serves(n, G)? {
                return Ok(true);
            }
        }
        Ok(false)
    })?;
    flow.runs(300, secs(10))?;
    let first = flow.stop();
    first.has_no_duplicate()?;
    eprintln!("m{} aside ({role:?}): gap {:?}", active + 1, gap(&first));
    let taken = now();
    let flow = trio.traffic(V4, 2)?;
    flow.runs(300, secs(10))?;
    back(&mut trio, active)?;
    sleep(secs(2) * patience());
    let second = flow.stop();
    trio.has_one_owner_since(taken)?;
    trio.lost_nothing(&second)?;
    let flow = trio.traffic(V4, 2)?;
    flow.runs(300, secs(10))?;
    trio.lost_nothing(&flow.stop())?;
    assert_ne!(trio.active(G)?, active);
    trio.keeps(G, &spis)?;
    let found = trio.finish()?;
    found.nobody_authenticated_after(established)?;
    assert!(gap(&first) < PACE.longest_gap(), "{:?}", gap(&first));
    Ok(())
}

/// Suspends the active member and resumes it once another has its gateway.
fn stop_and_go_on(trio: Trio) -> Result<()> {
    let signal = |signal: Signal| move |trio: &mut Trio, n: usize| trio.signal(n, signal);
    set_aside(
        trio,
        Role::Any,
        signal(Signal::SIGSTOP),
        signal(Signal::SIGCONT),
    )
}

#[drill(timed)]
fn a_member_that_was_stopped_and_goes_on_says_nothing_any_more() -> Result<()> {
    stop_and_go_on(start()?)
}

/// AF_XDP bypasses the dead-man switch.
#[drill(timed)]
fn a_member_on_the_fast_path_that_was_stopped_says_nothing_either() -> Result<()> {
    stop_and_go_on(start_on_fast_path(Esp::Plain)?)
}

/// Most nftables files start with `flush ruleset`, and the dead-man switch consists of nftables
/// rules.
#[drill(timed)]
fn a_member_whose_rules_are_flushed_says_nothing_when_it_is_stopped() -> Result<()> {
    let flush = |trio: &Trio, n: usize| {
        let command = ["nft", "flush", "ruleset"];
        trio.lab.exec(&host(n), &command).map(drop)
    };
    set_aside(
        start()?,
        Role::Any,
        |trio, n| {
            flush(trio, n)?;
            // If other programs can remove the switch, it is recreated.
            until(secs(10), "the switch is there", || {
                let tables = trio.lab.exec(&host(n), &["nft", "list", "tables"])?;
                Ok(tables.lines().filter(|l| l.ends_with(" evergate")).count() == 3)
            })?;
            trio.signal(n, Signal::SIGSTOP)
        },
        |trio, n| trio.signal(n, Signal::SIGCONT),
    )
}

#[drill(quick, timed)]
fn a_member_that_is_cut_off_from_the_others_falls_silent() -> Result<()> {
    set_aside(
        start()?,
        Role::Any,
        |trio, n| trio.cut(n, true),
        |trio, n| trio.cut(n, false),
    )
}

fn one_way(role: Role, way: OneWay) -> Result<()> {
    set_aside(
        start()?,
        role,
        |trio, n| trio.cut_one_way(n, Some(way)),
        |trio, n| trio.cut_one_way(n, None),
    )
}

#[drill(timed)]
fn a_leader_that_hears_nothing_loses_its_gateway() -> Result<()> {
    one_way(Role::Leads, OneWay::Deaf)
}
