//! A cluster grows, shrinks and is repaired while a peer's tunnel is up.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Pace, Trio};
use evergate_cluster_tests::invariant;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};

const G: &str = "g1";

/// A member's address on the cluster network.
fn address(n: usize) -> String {
    format!("10.77.0.{}:4510", 11 + n)
}

/// Adds these members in order, each through the previous one.
fn grow(trio: &mut Trio, more: std::ops::Range<usize>) -> Result<()> {
    for n in more {
        let name = format!("m{}", n + 1);
        trio.join(n, n - 1, &["add", &name, &address(n)])?;
        let names: Vec<String> = (0..=n).map(|n| format!("m{}", n + 1)).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        trio.has_voters(0, &names)?;
    }
    Ok(())
}

/// Checks that an operator command is refused for this reason.
fn refused(trio: &Trio, n: usize, arguments: &[&str], why: &str) -> Result<()> {
    let error = invariant::refused(trio.members[n].ctl(arguments))?;
    ensure!(error.to_string().contains(why), "{error:#}");
    Ok(())
}

/// Waits until a member exits, and checks that it logged this reason.
fn ends_with(trio: &mut Trio, n: usize, why: &str) -> Result<()> {
    trio.members[n].wait_for_end()?;
    let log = trio.members[n].log()?;
    ensure!(log.contains(why), "{why:?} is not in {log}");
    Ok(())
}

#[drill]
fn a_member_is_replaced_and_no_packet_is_lost() -> Result<()> {
    let mut trio = Trio::start_with_one(Pace::Patient, Esp::InUdp, 4)?;
    grow(&mut trio, 1..3)?;
    trio.up(G)?;
    let old = trio.active(G)?;
    ensure!(old == 0, "who was there first has the gateway");
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(10))?;
    let replace = ["member", "replace", "m1", "m4", &address(3), "--json"];
    let said: serde_json::Value = serde_json::from_str(&trio.members[1].ctl(&replace)?)?;
    let warnings = said["warnings"].to_string();
    ensure!(
        warnings.contains("m1 still knows the cluster key"),
        "{said}"
    );
    ensure!(warnings.contains("the key of the users' CA"), "{said}");
    trio.give_token(3, said["token"].as_str().context("no token")?)?;
    trio.members[3].start_again(&[])?;
    trio.has_voters(1, &["m2", "m3", "m4"])?;
    flow.runs(50, secs(10))?;
    flow.stop().is_lossless()?;
    // It was notified, serves nothing, and is no longer usable.
    until(secs(10), "the member says that it was removed", || {
        Ok(trio.members[0]
            .log()?
            .contains("was removed from the cluster"))
    })?;
    ensure!(!trio.serves(0, G)?);
    refused(
        &trio,
        0,
        &["member", "add", "m9", "10.77.0.19:4510"],
        "no longer serves anything",
    )?;
    trio.members[0].stop()?;
    trio.members[0].spawn(&[])?;
    ends_with(&mut trio, 0, "cannot register this process")?;
    trio.has_voters(1, &["m2", "m3", "m4"])?;
    trio.finish().map(drop)
}

#[drill]
fn a_learner_serves_and_votes_once_it_is_promoted() -> Result<()> {
    let mut trio = Trio::start_with_one(Pace::Patient, Esp::InUdp, 2)?;
    let up = trio.up(G)?;
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(10))?;
    trio.join(1, 0, &["add", "m2", &address(1), "--learner"])?;
    trio.move_to(0, G, 1)?;
    ensure!(trio.active(G)? == 1);
    flow.runs(50, secs(10))?;
    // Membership changes happen one at a time.
    until(secs(30), "the learner has joined", || {
        Ok(trio.member(0, "m2")?["stage"] == "MEMBER_STAGE_UNSPECIFIED")
    })?;
    ensure!(trio.member(1, "m2")?["voter"] == false, "it votes already");

    let refused = trio.members[1].ctl(&["member", "promote", "m9"]);
    let refused = refused.err().context("an unauthenticated peer votes")?;
    ensure!(refused.to_string().contains("m9"), "{refused:#}");
    trio.members[1].ctl(&["member", "promote", "m2"])?;
    trio.has_voters(0, &["m1", "m2"])?;
    flow.runs(50, secs(10))?;
    flow.stop().is_lossless()?;
    trio.keeps(G, &up)?;
    trio.finish().map(drop)
}
