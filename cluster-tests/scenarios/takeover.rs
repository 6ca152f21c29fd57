//! Takeovers by members that have lost their disk, have another time, or are far apart.

use crate::harness::{
    Cluster, G, Member, Result, Setup, TAKEOVER, Traffic, millis, pass, scenario, secs,
};
use anyhow::{Context, ensure};

#[test]
fn a_member_whose_disk_was_wiped_joins_again_and_takes_over() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let wiped = cluster.owner(G)?;
        wiped.kill_with_fencer();
        wiped.wipe();
        cluster.owner(G)?;
        wiped.start()?;
        let traffic = Traffic::start()?;
        cluster.move_to(G, wiped)?;
        traffic.runs(100)?;
        cluster.keeps(&tunnel)
    })
}

/// The SAs of the peer live for a few hours.
#[test]
fn a_clock_that_is_a_day_ahead_ends_no_tunnel() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let owner = cluster.owner(G)?;
        // The successor has another time than the former owner, also when that returns.
        for other in cluster.others::<2>(owner) {
            other.kill_with_fencer();
            other.set_clock_ahead(secs(86_400));
            cluster.start_again(other)?;
        }
        owner.doctor_says(&["clock: the member's clock is 86"])?;
        cluster.move_to(G, owner)?;
        let traffic = Traffic::start()?;
        owner.kill_with_fencer();
        traffic.runs(300)?;
        cluster.keeps(&tunnel)?;
        cluster.start_again(owner)?;
        cluster.move_to(G, owner)?;
        traffic.runs(100)?;
        cluster.keeps(&tunnel)
    })
}

#[test]
fn a_distant_third_member_decides_between_two_near_ones() -> Result<()> {
    let round_trip = millis(80);
    let setup = Setup {
        round_trip,
        ..Setup::default()
    };
    scenario(setup, |cluster| {
        let tunnel = cluster.start()?;
        let [m1, _, distant] = cluster.hosts();
        m1.doctor_says(&["a round trip to m3 at 10.77.0.3:4510 takes 8"])?;
        // The owner is a near member, and the leader if one of those leads.
        let leader = cluster.leader()?;
        let owner = if leader == distant { m1 } else { leader };
        cluster.move_to(G, owner)?;
        let traffic = Traffic::start()?;
        owner.power_off();
        traffic.runs(100)?;
        traffic.paused_less_than(TAKEOVER + round_trip * 10)?;
        cluster.rekey(cluster.peer, &tunnel).map(drop)
    })
}

/// Waits for a leader, and reads its term from its log.
fn leader_and_term(cluster: &Cluster) -> Result<(Member, u64)> {
    let leader = cluster.leader()?;
    pass(secs(1));
    let log = leader.log();
    let (_, rest) = log
        .rsplit_once("\"leader-elected\" term=")
        .context("no election is logged")?;
    let term = rest.split_whitespace().next().unwrap_or_default();
    Ok((leader, term.parse()?))
}

/// The survivors wake up after their turns, and ask for pre-votes at about the same time. The one
/// that yields must do so until the other's request for its vote can arrive.
#[test]
fn two_distant_survivors_do_not_split_their_votes() -> Result<()> {
    let setup = Setup {
        round_trip: millis(200),
        ..Setup::default()
    };
    scenario(setup, |cluster| {
        cluster.start_founders()?;
        for round in 0..8 {
            let (leader, term) = leader_and_term(cluster)?;
            leader.kill_with_fencer();
            pass(millis(500));
            let [first, second] = cluster.others(leader);
            first.pause(millis(1000));
            second.pause(millis(930) + millis(20) * round);
            let elections = leader_and_term(cluster)?.1 - term;
            ensure!(elections == 1, "{elections} elections in round {round}");
            cluster.start_again(leader)?;
        }
        Ok(())
    })
}
