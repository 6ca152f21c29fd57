//! A cluster grows, shrinks and is repaired while a peer's tunnel is up.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Pace, Trio};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::invariant;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use std::{fs, thread, time::Duration};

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

#[test]
fn one_member_grows_to_three_and_the_first_dies() -> Result<()> {
    let mut trio = Trio::start_with_one(Pace::Patient, Esp::InUdp, 3)?;
    let up = trio.up(G)?;
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(10))?;
    grow(&mut trio, 1..3)?;
    flow.runs(50, secs(10))?;
    flow.stop().is_lossless()?;

    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(10))?;
    trio.members[0].kill9()?;
    let successor = trio.active(G)?;
    flow.runs(50, secs(10))?;
    flow.stop().has_no_duplicate()?;
    trio.keeps(G, &up)?;

    // Two of three are left: only the dead member may be removed.
    refused(
        &trio,
        successor,
        &["member", "remove", "m2"],
        "only 1 answer",
    )?;
    trio.members[successor].ctl(&["member", "remove", "m1"])?;
    trio.has_voters(1, &["m2", "m3"])?;
    // Its stored state still lists it as a member, but the others have removed it.
    trio.members[0].spawn(&[])?;
    ends_with(&mut trio, 0, "was removed from the cluster")?;
    ensure!(trio.active(G)? == successor);
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(10))?;
    flow.stop().is_lossless()?;
    trio.finish().map(drop)
}

#[test]
fn a_member_is_replaced_and_no_packet_is_lost() -> Result<()> {
    let mut trio = Trio::start_with_one(Pace::Patient, Esp::InUdp, 4)?;
    grow(&mut trio, 1..3)?;
    trio.up(G)?;
    let old = trio.active(G)?;
    ensure!(old == 0, "who was there first has the gateway");
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(10))?;
    trio.join(3, 1, &["replace", "m1", "m4", &address(3)])?;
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

#[test]
fn a_token_that_is_no_good_lets_nobody_in() -> Result<()> {
    let mut trio = Trio::start_with_one(Pace::Patient, Esp::InUdp, 3)?;
    let token = |trio: &Trio, arguments: &[&str]| -> Result<String> {
        let said = trio.members[0].ctl(&[&["member"], arguments].concat())?;
        Ok(said.lines().next().context("no token")?.to_owned())
    };
    let comes = |trio: &mut Trio, n: usize, token: &str, why: &str| -> Result<()> {
        trio.give_token(n, token)?;
        trio.members[n].spawn(&[])?;
        ends_with(trio, n, why)
    };
    let of_m2 = token(&trio, &["add", "m2", &address(1)])?;
    comes(&mut trio, 2, &of_m2, "there is no token for member m3")?;
    let late = token(&trio, &["add", "m3", &address(2), "--valid-for", "1s"])?;
    thread::sleep(Duration::from_millis(1500));
    comes(&mut trio, 2, &late, "the token for member m3 has expired")?;
    let withdrawn = token(&trio, &["add", "m3", &address(2)])?;
    trio.members[0].ctl(&["member", "remove", "m3"])?;
    comes(&mut trio, 2, &withdrawn, "there is no token for member m3")?;

    trio.give_token(1, &of_m2)?;
    trio.members[1].start_again(&[])?;
    trio.has_voters(0, &["m1", "m2"])?;
    refused(
        &trio,
        1,
        &["member", "add", "m2", "10.77.0.19:4510"],
        "is a member already",
    )?;
    trio.members[0].ctl(&["member", "remove", "m2"])?;
    trio.has_voters(0, &["m1"])?;
    // Its stored state is no longer read, and its token is spent.
    trio.members[1].stop()?;
    fs::remove_dir_all(trio.members[1].dir().join("state"))?;
    trio.members[1].spawn(&[])?;
    ends_with(&mut trio, 1, "there is no token for member m2")?;
    trio.has_voters(0, &["m1"])?;
    refused(&trio, 0, &["member", "remove", "m1"], "is the only voter")?;
    trio.finish().map(drop)
}

#[test]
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
        Ok(trio.member(0, "m2")?["stage"] == "in")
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

#[test]
fn who_is_new_takes_the_policy_and_a_file_changes_only_what_it_speaks_of() -> Result<()> {
    let mut trio = Trio::start_with_one(Pace::Patient, Esp::InUdp, 2)?;
    let before = trio.up(G)?;
    let flow = trio.traffic(V4, 5)?;
    // The new member's file contains no policy.
    let path = trio.members[1].dir().join("evergate.toml");
    let text = fs::read_to_string(&path)?;
    let (own, policy) = text.split_once("[connections").context("no connections")?;
    fs::write(&path, own)?;
    grow(&mut trio, 1..2)?;
    flow.runs(50, secs(10))?;
    // The file that the operator applies contains no virtual gateways.
    let path = trio.members[0].dir().join("policy.toml");
    let changed = format!("[retransmit]\ntries = 5\n[connections{policy}");
    fs::write(&path, changed)?;
    let path = path.to_str().context("path")?;
    let said = trio.members[0].ctl(&["config", "apply", path])?;
    ensure!(said.contains("applied"), "{said}");
    // A gateway with a tunnel is not removed as a side effect.
    fs::write(
        path,
        "[gateways.other]\nouter = [\"192.0.2.9/24\"]\n[connections]\n",
    )?;
    let said = trio.members[0].ctl(&["config", "apply", path, "--dry-run"])?;
    ensure!(
        said.contains("adds gateway \"other\"") && said.contains("nothing was done"),
        "{said}"
    );
    let refused = trio.members[0].ctl(&["config", "apply", path]);
    let refused = refused.err().context("a tunnel was removed")?.to_string();
    let used = format!("gateway \"{G}\" (1 IKE SAs)");
    ensure!(refused.contains(&used), "{refused}");
    flow.runs(100, secs(10))?;
    flow.stop().is_lossless()?;
    trio.keeps(G, &before)?;
    trio.peer.rekey_child(C1)?;
    trio.agree_on(G, 1, |now| now.child.is_disjoint(&before.child))?;
    trio.finish().map(drop)
}
