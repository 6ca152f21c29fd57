//! Gateways that share one address.

use crate::harness::{
    Cluster, Cut, Member, Result, Setup, Traffic, heal, millis, pass, scenario, secs, until,
};
use anyhow::{Context, ensure};
use evergate_proto::admin::IkePhase;

/// Three members with one sibling each.
fn siblings() -> Setup {
    Setup {
        gateways: 3,
        is_shared: true,
        ..Setup::default()
    }
}

/// Starts the founders, and waits until each has one gateway.
fn start_siblings(cluster: &Cluster) -> Result<()> {
    cluster.start_founders()?;
    for &member in &cluster.members {
        until(secs(30), "each member has one gateway", || {
            let gateways = member.status()?.gateways;
            ensure!(gateways.iter().filter(|g| g.active).count() == 1);
            Ok(())
        })?;
    }
    Ok(())
}

/// Waits until the peer's IKE SA is at this member.
fn reaches(member: Member) -> Result<()> {
    until(secs(10), "the SA is where its packets arrive", || {
        let mut sas = member.sas()?.into_iter();
        let sa = sas.find(|sa| sa.phase() == IkePhase::Established);
        let owner = sa.context("no IKE SA is established")?.member;
        ensure!(owner == member.name(), "it is at {owner}");
        Ok(())
    })
}

/// The peer uses each new Child SA a second late, so its detour has lasted for two seconds only
/// when the next rekey has begun. The SA cannot move during a rekey.
#[test]
fn an_sa_follows_its_packets_although_it_is_rekeyed_every_three_seconds() -> Result<()> {
    scenario(siblings(), |cluster| {
        for member in &cluster.members {
            member.reconfigure("rekey_time = '3600000ms'", "rekey_time = '2800ms'")?;
        }
        start_siblings(cluster)?;
        let [m1, m2, _] = cluster.hosts();
        m1.attract_packets();
        cluster.peer.start()?;
        reaches(m1)?;
        let traffic = Traffic::start()?;
        // The first Child SA is older than the detour, so the routers change just before a rekey.
        traffic.runs(600)?;
        m2.attract_packets();
        reaches(m2)?;
        traffic.lost_nothing()
    })
}

/// The former owner cannot tell a lost answer from a lost majority, so it goes on sending. That is
/// the exception to invariant 2. It must repeat no sequence number, and end with the cut.
#[test]
fn an_owner_that_misses_the_outcome_of_a_move_gives_the_sa_up_when_it_learns() -> Result<()> {
    scenario(siblings(), |cluster| {
        // The lease must outlast the time for which a move holds packets.
        for member in &cluster.members {
            member.reconfigure("[cluster]\n", "[cluster]\nlease = '5s'\n")?;
        }
        start_siblings(cluster)?;
        let leader = cluster.leader()?;
        let [former, _] = cluster.others(leader);
        former.attract_packets();
        cluster.peer.start()?;
        reaches(former)?;
        let tunnel = cluster.tunnel()?;
        let traffic = Traffic::start()?;
        leader.attract_packets();
        // The move is due after 2 s, and its proposal still gets through a cut that has just begun.
        pass(millis(1950));
        cluster.cut(former, Cut::Deaf);
        reaches(leader)?;
        traffic.runs(10)?;
        let before = former.last_sent();
        former.attract_packets();
        until(secs(1), "the former owner sends", || {
            ensure!(former.last_sent() > before);
            Ok(())
        })?;
        heal();
        former.logs("sas-moved", secs(0))?;
        let traffic = Traffic::start()?;
        traffic.runs(100)?;
        traffic.lost_nothing()?;
        cluster.keeps(&tunnel)
    })
}

/// The routers keep sending to a follower that is cut off from the leader alone. The SA begins at
/// that follower, or at the leader.
fn survives_a_cut_from_the_leader(begins_at_leader: bool) -> Result<()> {
    scenario(siblings(), |cluster| {
        start_siblings(cluster)?;
        let leader = cluster.leader()?;
        let [follower, third] = cluster.others(leader);
        let first = if begins_at_leader { leader } else { follower };
        first.attract_packets();
        cluster.peer.start()?;
        reaches(first)?;
        let tunnel = cluster.tunnel()?;
        let traffic = Traffic::start()?;
        follower.attract_packets();
        follower.cut_towards(*leader);
        leader.cut_towards(*follower);
        traffic.runs(1000)?;
        traffic.paused_less_than(secs(4))?;
        let traffic = Traffic::start()?;
        cluster.rekey(cluster.peer, &tunnel)?;
        traffic.runs(1000)?;
        ensure!(cluster.leader()? == third);
        traffic.lost_nothing()
    })
}

#[test]
fn an_owner_that_is_cut_from_the_leader_alone_still_takes_packets() -> Result<()> {
    survives_a_cut_from_the_leader(false)
}

#[test]
fn a_member_that_is_cut_from_the_leader_alone_still_relays_to_it() -> Result<()> {
    survives_a_cut_from_the_leader(true)
}

#[test]
fn the_election_after_a_partial_cut_hardly_interrupts_the_leaders_peers() -> Result<()> {
    scenario(siblings(), |cluster| {
        start_siblings(cluster)?;
        let leader = cluster.leader()?;
        let [follower, third] = cluster.others(leader);
        leader.attract_packets();
        cluster.peer.start()?;
        reaches(leader)?;
        let traffic = Traffic::start()?;
        leader.cut_towards(*follower);
        third.logs("leader-unheard", secs(0))?;
        traffic.runs(1000)?;
        ensure!(cluster.leader()? == third);
        traffic.paused_less_than(millis(200))
    })
}
