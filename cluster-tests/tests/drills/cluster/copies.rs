//! Members that were restored from a snapshot of their disk, or cloned.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use std::fs;

const G: &str = "g1";
const ALL: [&str; MEMBERS] = ["m1", "m2", "m3"];

fn start() -> Result<Trio> {
    let mut trio = Trio::with_defaults()?;
    trio.start_members(&[])?;
    Ok(trio)
}

/// Replaces one directory of a member that does not run by a copy of another.
fn copy(member: &Member, from: &str, to: &str) -> Result<()> {
    let directory = member.dir().to_str().context("path")?;
    let script = r#"cd "$1" && rm -rf "$3" && cp -a "$2" "$3""#;
    run(&["sh", "-c", script, "-", directory, from, to]).map(drop)
}

/// Waits until the doctor says this, and the leader's metric names a copy of member `n`.
fn is_named(trio: &Trio, leader: usize, n: usize, kind: &str, text: &str) -> Result<()> {
    trio.doctor_says(leader, &[text])?;
    let series = format!(r#"member_copy{{member="{}",kind="{kind}"}}"#, ALL[n]);
    trio.has_metric(leader, &series, 1.0..)
}

/// Kills the leader, and checks that the other two go on.
fn the_others_are_a_majority(trio: &mut Trio, besides: usize) -> Result<()> {
    trio.has_voters(besides, &ALL)?;
    trio.members[(besides + 1) % MEMBERS].kill9()?;
    let before = trio.agree(G, 1)?;
    trio.peer.rekey_child(C1)?;
    trio.agree_on(G, 1, |now| now.child != before.child)
        .map(drop)
}

#[drill(timed)]
fn a_follower_with_an_old_disk_is_named_and_rejoins_as_a_new_node() -> Result<()> {
    let mut trio = start()?;
    let leader = trio.leader()?;
    let restored = (leader + 1) % MEMBERS;
    trio.members[restored].kill9()?;
    copy(&trio.members[restored], "state", "snapshot")?;
    trio.start_again(restored)?;
    trio.up(G)?;
    trio.has_caught_up(restored)?;
    trio.members[restored].kill9()?;
    copy(&trio.members[restored], "snapshot", "state")?;
    trio.members[restored].spawn(&[])?;
    trio.members[restored].wait_for_end()?;
    let log = trio.members[restored].log()?;
    ensure!(log.contains("its disk was restored from a copy"), "{log}");
    ensure!(trio.members[leader].log()?.contains("member-rolled-back"));
    let text = format!("the disk of {} was restored", ALL[restored]);
    is_named(&trio, leader, restored, "restored", &text)?;
    trio.start_again(restored)?;
    ensure!(trio.members[leader].log()?.contains("member-rejoins"));
    trio.is_well(leader)?;
    the_others_are_a_majority(&mut trio, restored)?;
    trio.finish().map(drop)
}

/// Nobody is left who could notice, so sequence numbers and epochs are used again.
#[drill(idle, long)]
fn a_cluster_that_is_rolled_back_as_a_whole_repeats_no_iv() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |_| {})?;
    trio.up(G)?;
    for (from, to) in [("state", "snapshot"), ("snapshot", "state")] {
        for member in &mut trio.members {
            member.kill9()?;
        }
        for member in &mut trio.members {
            copy(member, from, to)?;
            member.spawn(&[])?;
        }
        trio.all_serve()?;
        let active = trio.active(G)?;
        // The peer takes the packets for replays the second time.
        let pings = ["ping", "-c50", "-i0.01", "-W1", "10.10.1.1"];
        drop(trio.lab.exec("host", &pings));
        drop(trio.members[active].rekey_child(C1));
    }
    let Trio {
        peer,
        members,
        capture,
        mut lab,
    } = trio;
    drop((peer, members));
    let findings = capture.check(&[])?;
    ensure!(!findings.sequence_reuse.is_empty(), "nothing was repeated");
    let repeated = &findings.iv_reuse;
    Invariant::Ivs.kept(repeated.is_empty(), format_args!("{repeated:?}"))?;
    lab.passed();
    Ok(())
}

#[drill(timed)]
fn an_empty_clone_takes_no_vote_while_its_member_runs_or_is_away() -> Result<()> {
    let mut trio = start()?;
    trio.up(G)?;
    let leader = trio.leader()?;
    let original = (leader + 1) % MEMBERS;
    let directory = trio.members[original].dir().to_owned();
    let own = directory.to_str().context("path")?;
    let text = fs::read_to_string(directory.join("evergate.toml"))?.replace(own, "{dir}");
    let listen = format!("listen = \"10.77.0.{}:4510\"", 11 + original);
    let text = text.replace(&listen, "listen = \"10.77.0.99:4510\"");
    trio.lab.ip("gw", "addr add 10.77.0.99/24 dev raft")?;
    let mut clone = Member::with_config(&trio.lab, "gw", &text)?;
    fs::copy(
        directory.join("cluster.key"),
        clone.dir().join("cluster.key"),
    )?;
    // A member that starts after the others have founded the cluster has joined in this way too.
    let rejoins = |trio: &Trio| -> Result<usize> {
        let log = trio.members[leader].log()?;
        Ok(log.matches("member-rejoins").count())
    };
    let before = rejoins(&trio)?;
    clone.spawn(&[])?;
    until(secs(30), "the clone is turned away", || {
        Ok(clone
            .log()?
            .contains("is this process a copy of that member?"))
    })?;
    let text = format!("a clone of {} asks to join", ALL[original]);
    is_named(&trio, leader, original, "clone", &text)?;
    ensure!(rejoins(&trio)? == before);
    // The clone logs each member's answer once, however often it asks.
    let count = |member: &Member, event| member.log().map(|log| log.matches(event).count());
    until(secs(30), "the clone has asked again", || {
        Ok(count(&trio.members[leader], "join-refused")? >= 10)
    })?;
    ensure!(count(&clone, "is this process a copy")? < 10);

    trio.members[original].stop()?;
    until(secs(30), "the clone is taken for the member", || {
        Ok(rejoins(&trio)? > before)
    })?;
    trio.start_again(original)?;
    // The clone still asks, and all three votes count.
    trio.doctor_says(leader, &[&text, "no single failure"])?;
    the_others_are_a_majority(&mut trio, original)?;
    drop(clone);
    trio.finish().map(drop)
}
