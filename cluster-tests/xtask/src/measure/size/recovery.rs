//! The times of a takeover, a restart and a join on three members, with a tunnel for each site.

use super::{Args, PATIENCE, settle, sites, until_serving};
use crate::measure::{
    reported,
    results::{Line, Results, Target, Turn},
};
use anyhow::ensure;
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::member::WITH_FENCER;
use evergate_cluster_tests::{Result, until};
use std::{fs, time::Instant};

/// Echo requests of all sites together in a second, besides those of the closely watched ones.
const REQUESTS: u32 = 2000;

/// No time may grow faster than the number of sites.
pub(super) fn measure(args: &Args, results: &mut Results) -> Vec<Line> {
    let sizes = &args.sites;
    let cases = Vec::from_iter(sizes.iter().map(|size| format!("cluster, {size} sites")));
    results.rounds(args.rounds, &cases, |turn| round(sizes[turn.case], turn));
    let mut lines = results.lines(&cases[0], None);
    for (case, size) in cases.iter().zip(sizes).skip(1) {
        let target = Some(Target::AtMost(f64::from(*size) / f64::from(sizes[0])));
        let compared = results.lines(case, Some(&cases[0])).into_iter();
        lines.extend(compared.map(|line| Line { target, ..line }));
    }
    lines
}

fn round(size: u32, turn: &mut Turn<'_>) -> Result<()> {
    // The peers leave the members little CPU time for their leases.
    let mut crowd = Crowd::unstarted(Pace::Patient, 1, |peers| {
        // The crowd's own connection must take neither the sites' peers nor their networks.
        peers.local_id = "nobody.example".into();
        peers.local_ts = vec!["10.127.0.0/24".into()];
        peers.tables = sites::tables(size, 0..0);
    })?;
    // With a fencer, the gap after a kill does not include the lease.
    crowd.env = &[WITH_FENCER];
    let env = crowd.env;
    crowd.members.iter_mut().try_for_each(|m| m.spawn(env))?;
    crowd.members.iter().try_for_each(until_serving)?;
    let options = format!(
        "--interval {} --close 10 --half-open 0 --patience 100",
        (size * 1000 / REQUESTS).min(60_000)
    );
    let mut peers = crowd.traffic(size as usize, &Vec::from_iter(options.split(' ')))?;
    peers.say("pause")?;
    let pids = (0..MEMBERS).map(|n| crowd.pid(n));
    settle(&pids.collect::<Result<Vec<_>>>()?)?;
    let resumed = peers.ask("resume")?;
    ensure!(resumed["missing"] == 0, "before the takeover: {resumed}");

    let dead = crowd.active()?;
    let window = peers.ask(&format!("kill {}", crowd.pid(dead)?))?;
    ensure!(window["missing"] == 0 && window["deleted"] == 0, "{window}");
    turn.add(
        "takeover, longest gap, ms",
        reported(&window, "/close_gaps/worst_ms")?,
    )?;
    peers.say("pause")?;
    crowd.members[dead].wait_for_end()?;

    turn.add("restart, s", catch_up(&mut crowd, dead, size)?)?;
    crowd.members[dead].stop()?;
    fs::remove_dir_all(crowd.members[dead].dir().join("state"))?;
    turn.add(
        "join with an empty disk, s",
        catch_up(&mut crowd, dead, size)?,
    )?;
    crowd.lab.passed();
    Ok(())
}

/// Starts a member, and returns the seconds until it has all SAs.
fn catch_up(crowd: &mut Crowd, member: usize, sas: u32) -> Result<f64> {
    let began = Instant::now();
    crowd.members[member].spawn(crowd.env)?;
    until(PATIENCE, "the member has all SAs", || {
        Ok(crowd
            .sas(member)
            .is_ok_and(|(ike, _)| ike == u64::from(sas)))
    })?;
    Ok(began.elapsed().as_secs_f64())
}
