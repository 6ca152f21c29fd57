//! A member whose disk is full, cannot be written, or is lost.

use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::{DISK, Member, RESTARTED};
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};

const G: &str = "g1";

/// The disk of each member: enough for its log, and soon full.
const SMALL: [(&str, &str); 1] = [(DISK, "size=16m,mode=0700")];

const READ_ONLY: [(&str, &str); 1] = [(DISK, "size=16m,mode=0700,ro")];

fn start() -> Result<Trio> {
    Trio::start_with(
        Pace::Patient,
        Esp::InUdp,
        &[Gateway::usual()],
        |_| {},
        &SMALL,
    )
}

#[drill]
fn a_member_whose_disk_is_full_serves_no_more_and_joins_again_with_another() -> Result<()> {
    let mut trio = start()?;
    trio.members
        .iter_mut()
        .try_for_each(Member::write_log_with_traffic)?;
    let up = trio.up(G)?;
    let flow = trio.traffic(V4, 5)?;
    flow.runs(20, secs(10))?;
    let full = trio.active(G)?;
    trio.members[full].fill_disk()?;
    let asked = (full + 1) % MEMBERS;
    until(secs(30), "another member takes over", || {
        Ok((0..MEMBERS).any(|n| n != full && trio.serves(n, G).is_ok_and(|serves| serves)))
    })?;
    flow.runs(100, secs(20))?;
    // The member reports the cause, and the others report it as unresponsive.
    let says = |n: usize, parts: [String; 2]| {
        until(secs(20), "the doctor says what is wrong", || {
            let text = trio.members[n].ctl(&["doctor"])?;
            ensure!(parts.iter().all(|part| text.contains(part)), "{text}");
            Ok(true)
        })
    };
    let name = format!("m{}", full + 1);
    says(
        full,
        [
            format!("{name}: failure: the member has stopped serving"),
            "No space left".to_owned(),
        ],
    )?;
    says(
        asked,
        [
            format!("{name}: quorum: the member does not answer"),
            "one more failure loses the quorum".to_owned(),
        ],
    )?;
    Invariant::Owner.kept(!trio.serves(full, G)?, "both serve")?;
    // It rejoins with a new, empty disk.
    trio.members[full].kill9()?;
    trio.members[full].start_again(&SMALL)?;
    trio.active(G)?;
    trio.peer.rekey_child(C1)?;
    trio.agree(G, 1)?.ike_only().are_still(&up.ike_only())?;
    trio.is_well(asked)?;
    trio.has_voters(asked, &["m1", "m2", "m3"])?;
    // It counts towards the majority: the cluster survives losing another member.
    trio.members[asked].kill9()?;
    trio.active(G)?;
    flow.runs(100, secs(20))?;
    flow.stop().has_no_duplicate()?;
    trio.finish().map(drop)
}

#[drill(timed)]
fn members_whose_disks_were_full_for_a_moment_come_back_by_themselves() -> Result<()> {
    let env = [SMALL[0], (RESTARTED, "")];
    let mut trio = Trio::with_defaults()?;
    trio.start_members(&env)?;
    trio.members
        .iter_mut()
        .try_for_each(Member::write_log_with_traffic)?;
    let up = trio.up(G)?;
    let flow = trio.traffic(V4, 5)?;
    for full in 0..2 {
        trio.members[full].fill_disk()?;
        until(secs(60), "the member waits for room", || {
            Ok(trio.members[full].log()?.contains("disk-awaited"))
        })?;
        let said = trio.members[full].ctl(&["doctor"])?;
        ensure!(
            said.contains("No space left") && !said.contains("not answer"),
            "{said}"
        );
        trio.has_metric(full, "healthy", ..1.0)?;
        trio.members[full].free_disk()?;
        trio.is_well(2)?;
        flow.runs(100, secs(20))?;
    }
    trio.keeps(G, &up)?;
    flow.stop().has_no_duplicate()?;
    trio.members.iter_mut().try_for_each(Member::stop)?;
    trio.finish().map(drop)
}

#[drill]
fn a_disk_that_cannot_be_written_is_said_at_the_start() -> Result<()> {
    let mut trio = start()?;
    let active = trio.active(G)?;
    let other = (active + 1) % MEMBERS;
    trio.members[other].kill9()?;
    trio.members[other].spawn(&READ_ONLY)?;
    until(secs(20), "the member ends", || {
        Ok(trio.members[other].process()?.ended()?.is_some())
    })?;
    let log = trio.members[other].log()?;
    ensure!(
        log.contains("/state") && log.contains("Read-only file system"),
        "{log}"
    );
    // A disk without room is waited for.
    trio.members[other].spawn(&[(DISK, "size=4k,mode=0700")])?;
    trio.doctor_says(
        other,
        &["disk: the member has not started", "waiting for free space"],
    )?;
    let pid = trio.members[other].process()?.pid().to_string();
    let state = trio.members[other]
        .dir()
        .join("state")
        .display()
        .to_string();
    run(&[
        "nsenter",
        "-m",
        "-t",
        &pid,
        "mount",
        "-o",
        "remount,size=16m",
        &state,
    ])?;
    trio.all_serve()?;
    trio.up(G)?;
    trio.finish().map(drop)
}
