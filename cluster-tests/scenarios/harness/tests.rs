//! Tests of the harness itself.

use super::{Cluster, G, Result, Setup, TAKEOVER, Traffic, millis, play, scenario};
use anyhow::{Context, ensure};

#[test]
fn a_scenario_played_twice_is_the_same_to_the_last_line() -> Result<()> {
    let story = |cluster: &Cluster| {
        let tunnel = cluster.start()?;
        cluster.owner(G)?.kill();
        cluster.rekey(cluster.peer, &tunnel)?;
        cluster.leader()?.doctor().map(drop)
    };
    let first = play(Setup::default(), &story)?;
    assert_eq!(first, play(Setup::default(), &story)?);
    Ok(())
}

#[test]
fn a_story_that_fails_fails_its_test() -> Result<()> {
    let played = scenario(Setup::default(), |cluster| {
        cluster.members[0].status().map(drop)
    });
    let error = played.err().context("it has passed")?.to_string();
    ensure!(error.contains("the API of m1 gives no answer"), "{error}");
    Ok(())
}

#[test]
fn losses_gaps_and_new_sas_are_noticed() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let [counted, timed, bounded] = [Traffic::start()?, Traffic::start()?, Traffic::start()?];
        cluster.owner(G)?.power_off();
        counted.runs(50)?;
        ensure!(counted.lost_nothing().is_err());
        ensure!(timed.paused_less_than(millis(100)).is_err());
        bounded.paused_less_than(TAKEOVER)?;
        cluster.rekey(cluster.peer, &tunnel)?;
        ensure!(cluster.keeps(&tunnel).is_err());
        Ok(())
    })
}
