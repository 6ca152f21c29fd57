//! Two members, with and without an arbiter. All settings are the defaults.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Conditions, Trio};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::invariant::refused;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::process::{output, run};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, millis, secs, until};
use std::fs;

const G: &str = "g1";

/// Shows that the cluster commits.
fn rekey(trio: &mut Trio, before: &Spis) -> Result<Spis> {
    trio.keeps(G, before)?;
    trio.peer.rekey_child(C1)?;
    trio.agree_on(G, 1, |now| now.child != before.child)
}

fn logs(member: &Member, text: &str) -> Result<()> {
    until(secs(30), text, || Ok(member.log()?.contains(text)))
}

/// Whether `evergate check` accepts a member's files, and what it says.
fn check(member: &Member) -> Result<(bool, String)> {
    let file = member.dir().join("evergate.toml");
    let done = output(&[&binary()?, "check", file.to_str().context("path")?], &[])?;
    Ok((done.status.success(), String::from_utf8(done.stdout)?))
}

/// Starts two members, and prepares an arbiter that can join them.
fn pair() -> Result<Trio> {
    let mut trio = Trio::with_defaults()?;
    trio.make_arbiter(false)?;
    let crl = trio.lab.dir().join("pki/ca/ca.crl");
    for member in &mut trio.members[..2] {
        member.reconfigure("[cluster]\n", &format!("[cluster]\ncrl = {crl:?}\n"))?;
        member.spawn(&[])?;
    }
    trio.all_serve()?;
    trio.active(G)?;
    Ok(trio)
}

#[drill(timed)]
fn two_members_and_a_distant_arbiter_survive_the_death_of_each() -> Result<()> {
    let conditions = Conditions {
        round_trip: millis(100),
        third_alone: true,
        arbiter: true,
        ..Conditions::default()
    };
    let mut cluster = conditions.start()?;
    let trio = &mut cluster.trio;
    let pid = trio.members[2].process()?.pid();
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    ensure!(status.contains("CapPrm:\t0000000000000000"), "{status}");
    let said = trio.members[0].ctl(&["doctor"])?;
    ensure!(
        !said.contains("not answer") && !said.contains("are no majority"),
        "{said}"
    );
    let mut sas = trio.up(G)?;
    let flow = trio.traffic(V4, 10)?;
    for _ in 0..2 {
        let owner = trio.active(G)?;
        trio.members[owner].kill9()?;
        sas = rekey(trio, &sas)?;
        flow.runs(20, secs(10))?;
        trio.start_again(owner)?;
        trio.has_caught_up(owner)?;
    }
    let gap = flow.stop().forth.longest_outage;
    ensure!(gap <= conditions.longest_gap() * 2, "a gap of {gap:?}");

    let flow = trio.traffic(V4, 10)?;
    trio.members[2].kill9()?;
    trio.doctor_says(
        0,
        &["m3: quorum: the member does not answer", "are no majority"],
    )?;
    trio.has_metric(0, r#"path_up{member="m3""#, ..1.0)?;
    trio.lost_nothing(&flow.stop())?;
    rekey(trio, &sas)?;
    cluster.trio.finish().map(drop)
}

#[drill(timed)]
fn two_members_survive_a_planned_stop_of_either() -> Result<()> {
    let mut trio = pair()?;
    let (is_good, said) = check(&trio.members[0])?;
    ensure!(is_good && said.contains("but not a crash"), "{said}");
    let mut sas = trio.up(G)?;
    let owner = trio.active(G)?;
    // The owner, which leads by then, stops as soon as the standby has returned.
    for n in [1 - owner, owner] {
        let flow = trio.traffic(V4, 10)?;
        flow.runs(20, secs(10))?;
        trio.members[n].stop()?;
        flow.runs(100, secs(10))?;
        trio.lost_nothing(&flow.stop())?;
        ensure!(trio.member(1 - n, &format!("m{}", n + 1))?["stage"] == "MEMBER_STAGE_STOPPED");
        sas = rekey(&mut trio, &sas)?;
        trio.start_again(n)?;
    }
    trio.has_voters(0, &["m1", "m2"])?;

    // The last member has nobody to hand its gateway to, and has the only disk that votes.
    let last = trio.active(G)?;
    let before = trio.members[last].log()?.len();
    trio.members[1 - last].stop()?;
    trio.members[last].stop()?;
    ensure!(!trio.members[last].log()?[before..].contains("handing-over"));
    fs::remove_dir_all(trio.members[last].dir().join("state"))?;
    trio.members[..2]
        .iter_mut()
        .try_for_each(|m| m.spawn(&[]))?;
    for member in &trio.members[..2] {
        logs(member, "run `evergate recover` on one that has its state")?;
    }
    trio.members[..2].iter_mut().try_for_each(Member::stop)?;
    trio.members[1 - last].offline(&["recover", "--the-others-are-gone"])?;
    trio.start_again(1 - last)?;
    trio.active(G)?;
    trio.finish().map(drop)
}

/// Checks that `check` and `run` give this reason for refusing a changed configuration.
fn is_refused(member: &Member, (old, new): (&str, &str), why: &str) -> Result<()> {
    member.reconfigure(old, new)?;
    let (is_good, said) = check(member)?;
    ensure!(!is_good && said.contains(why), "{said}");
    let said = member
        .offline(&["run"])
        .err()
        .context("it ran")?
        .to_string();
    ensure!(
        said.contains(why) && !said.contains("the state in"),
        "{said}"
    );
    member.reconfigure(new, old)
}

fn rotate_cluster_key(trio: &Trio) -> Result<()> {
    let [first, second] = [0, 1].map(|n| trio.members[n].dir().join("cluster.key"));
    let backup = trio.lab.dir().join("backup").display().to_string();
    let rotate = |seconds| trio.members[0].ctl(&["keys", "rotate", "--timeout", seconds, &backup]);
    until(secs(30), "the operator is asked for a key", || {
        let said = rotate("1").err().context("the key file is read-only")?;
        Ok(said.to_string().contains("run `evergate keygen --rotate`"))
    })?;
    run(&[
        &binary()?,
        "keygen",
        "--rotate",
        first.to_str().context("path")?,
    ])?;
    fs::copy(first, second)?;
    rotate("60").map(drop)
}

#[drill(timed)]
fn an_arbiter_joins_with_the_right_certificate_and_holds_up_no_rotation() -> Result<()> {
    let mut trio = pair()?;
    let up = trio.up(G)?;
    let other = trio.lab.dir().join("pki/other");
    let other = other.to_str().context("path")?;
    run(&[&binary()?, "pki", "init", other])?;
    run(&[&binary()?, "pki", "issue", "--name", "m3", other])?;
    is_refused(&trio.members[2], ("/ca/m3.", "/other/m3."), "--arbiter")?;
    is_refused(
        &trio.members[2],
        ("/ca/ca.pem", "/other/ca.pem"),
        "does not verify",
    )?;

    let token = trio.members[0].ctl(&["member", "add", "m3", "10.77.0.13:4510"])?;
    trio.give_token(2, &token)?;
    trio.members[2].spawn(&[])?;
    trio.has_voters(0, &["m1", "m2", "m3"])?;
    ensure!(trio.members[0].ctl(&["members"])?.contains(" arbiter "));
    rotate_cluster_key(&trio)?;
    let (is_good, said) = check(&trio.members[2])?;
    ensure!(is_good && said.contains("the state in"), "{said}");
    trio.members[2].offline(&["await-restart", "--timeout", "60"])?;
    let owner = trio.active(G)?;
    trio.members[owner].kill9()?;
    let waited = trio.members[2].offline(&["await-restart", "--timeout", "2"]);
    let said = refused(waited)?.to_string();
    ensure!(said.contains("no majority without m3"), "{said}");
    rekey(&mut trio, &up)?;

    trio.pki(&["revoke", "--name", "m3"])?;
    logs(&trio.members[2], "refuses this member's certificate")?;
    trio.members[2].stop()?;
    trio.finish().map(drop)
}
